"""Mixed runs: messages of any topics in one run, which a leader builds for a worker.

Where topics alternate, each stored message is a run of its own, and the work for each run costs more than all the rest.
So the leader copies such messages into a mixed run, without decoding them.

A mixed run has the header of a run (`format.batch`), with kind 2 and an empty topic. Every reader of stored runs
demands kind 1, so no batch can have a mixed run. Only a worker that offers `wire.groups.Work.mixed` gets one.

All integers are little-endian. Layout of the decompressed body of N messages::

    0    8N   the timestamp of each message
    8N   16N  four lengths for each message: topic, payload, key (0xFFFFFFFF for none), header map (0 for none)
    24N  ..   those four values of the first message, then those of the second, and so on
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from io import BytesIO

import msgspec

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import (
    CODEC_AT,
    COLUMN_HEADERS,
    COLUMN_KEYS,
    DECODED_BYTES_MAX,
    KIND_AT,
    KIND_MIXED,
    KIND_RUN,
    MESSAGES_MAX,
    NO_KEY,
    RUN_HEADER,
    RUN_HEADER_BYTES,
    SINGLE_HEADS,
    crc32c,
    encode_single_run,
    is_intact,
    stored_headers,
    wrap_body,
)
from lanyinglog.format.compression import CODEC_NONE, decompress
from lanyinglog.format.decoded_run import DecodedRun

_LENGTHS = struct.Struct("<IIII")
_TIMESTAMP_BYTES = 8
_FIXED_BYTES = _TIMESTAMP_BYTES + _LENGTHS.size
"""What each message takes in a body, apart from its values."""

MessageFields = tuple[int, int, str, bytes | None, Mapping[str, str], bytes]
"""The fields of a `Message`. A worker makes a job of them, and has no use for the message itself."""


class PackedMessage(msgspec.Struct, frozen=True, gc=False):
    """A stored message whose lengths have been checked, and whose values have not been decoded."""

    seq: int
    timestamp: int
    size: int
    """At least the bytes that it takes in a mixed run, or as a run of its own."""
    lengths: bytes
    """Its four lengths, as a mixed run has them."""
    topic: bytes
    body: bytes
    """Ends with its payload, key and header map. It is ``run`` itself where possible, which saves memory."""
    payload_at: int
    codec: int
    """The codec of the run that it was stored in."""
    run: bytes | None
    """That run, unless it has other messages too."""

    def values(self) -> tuple[bytes, bytes | None, bytes]:
        """Its payload, key and packed headers."""
        _, payload_bytes, _, header_bytes = _LENGTHS.unpack(self.lengths)
        payload = self.body[self.payload_at : self.payload_at + payload_bytes]
        return payload, self.key(), self.body[len(self.body) - header_bytes :]

    def key(self) -> bytes | None:
        _, payload_bytes, key_bytes, _ = _LENGTHS.unpack(self.lengths)
        if key_bytes == NO_KEY:
            return None
        key_at = self.payload_at + payload_bytes
        return self.body[key_at : key_at + key_bytes]

    def as_run(self) -> bytes:
        """This message as an ordinary run. Invalid headers are left out, because they could stop an older worker."""
        header_bytes = _LENGTHS.unpack(self.lengths)[-1]
        is_valid = not header_bytes or bool(stored_headers(self.body[-header_bytes:]))
        if is_valid and self.run is not None:
            return self.run
        payload, key, headers = self.values()
        if not is_valid:
            headers = b""
        return b"".join(encode_single_run(self.topic.decode(), payload, key, headers))


# -------------------------------------------------------------------------------------------------- leader's side
def only_message_of(run: bytes, seq: int, timestamp: int) -> PackedMessage:
    """The message of a stored ``run`` that has only one. Raises `BadBatch` if the run is malformed.

    The caller has limited the run's `decoded_size`. This does what `messages_of` does, and exists for the same reason
    as `format.batch.encode_single_run`.
    """
    try:
        length, crc, kind, codec, topic_bytes, count, body_bytes = RUN_HEADER.unpack_from(run)
        if count != 1 or kind != KIND_RUN or length + 4 != len(run) or crc32c(run[8:]) != crc:
            raise BadBatch("a run fails its CRC32C, or is not one message")
        body, body_at = run, RUN_HEADER_BYTES + topic_bytes
        topic = run[RUN_HEADER_BYTES:body_at]
        size = body_at + body_bytes
        if codec != CODEC_NONE:
            body, body_at = decompress(codec, run[body_at:], body_bytes), 0
            size = max(size, len(run))
        columns = body[body_at]
        head = SINGLE_HEADS[columns]
        found = head.unpack_from(body, body_at)
    except (IndexError, struct.error):
        raise BadBatch("a run is cut off, or has unknown columns") from None
    payload_at = body_at + head.size
    end = payload_at + found[1]
    key_bytes, header_bytes = NO_KEY, 0
    if columns & COLUMN_KEYS and found[2] != NO_KEY:
        key_bytes = found[2]
        end += key_bytes
    if columns & COLUMN_HEADERS:
        header_bytes = found[-1]
        end += header_bytes
    if not end == body_at + body_bytes == len(body):
        raise BadBatch(f"a run's columns add up to {end - body_at} bytes, its body has {len(body) - body_at}")
    lengths = _LENGTHS.pack(topic_bytes, found[1], key_bytes, header_bytes)
    return PackedMessage(seq, timestamp, size, lengths, topic, body, payload_at, codec, run)


def messages_of(run: bytes, first_seq: int, timestamp: int) -> list[PackedMessage]:
    """The messages of a stored ``run``. Raises `BadBatch` if it is malformed."""
    opened = DecodedRun(run)
    topic = opened.topic.encode()
    messages = []
    for index in range(opened.count):
        payload, key, headers = opened.payload_view(index), opened.key(index), opened.packed_headers(index)
        key_bytes = NO_KEY
        if key is not None:
            key_bytes = len(key)
        body = b"".join((payload, key or b"", headers))
        message = PackedMessage(
            seq=first_seq + index,
            timestamp=timestamp + index,
            size=RUN_HEADER_BYTES + len(topic) + SINGLE_HEADS[-1].size + len(body),
            lengths=_LENGTHS.pack(len(topic), len(payload), key_bytes, len(headers)),
            topic=topic,
            body=body,
            payload_at=0,
            codec=run[CODEC_AT],
            run=None,
        )
        messages.append(message)
    return messages


def encode_mixed(messages: Sequence[PackedMessage]) -> bytes:
    """Encodes 1 to `MESSAGES_MAX` ``messages`` as a mixed run.

    It has the codec of the first message that was stored compressed, because its producer wanted to save traffic.
    """
    parts = [struct.pack(f"<{len(messages)}Q", *[message.timestamp for message in messages])]
    parts += [message.lengths for message in messages]
    parts += [message.topic + message.body[message.payload_at :] for message in messages]
    codecs = [message.codec for message in messages if message.codec != CODEC_NONE]
    codec = next(iter(codecs), CODEC_NONE)
    return b"".join(wrap_body("", len(messages), b"".join(parts), compression=codec, kind=KIND_MIXED))


# -------------------------------------------------------------------------------------------------- worker's side
def is_mixed(run: bytes) -> bool:
    return run[KIND_AT] == KIND_MIXED


def decode_mixed(run: bytes, seqs: Iterable[int]) -> Iterator[MessageFields]:
    """The messages of a mixed ``run``, which has one for each of ``seqs``. Raises `BadBatch` if it is malformed."""
    count, body = _unwrap(run)
    timestamps = struct.unpack_from(f"<{count}Q", body)
    lengths = list(struct.unpack_from(f"<{4 * count}I", body, _TIMESTAMP_BYTES * count))
    without_key = [index for index, length in enumerate(lengths[2::4]) if length == NO_KEY]
    for index in without_key:
        lengths[4 * index + 2] = 0
    if _FIXED_BYTES * count + sum(lengths) != len(body):
        raise BadBatch(f"the lengths of a mixed run do not add up to its {len(body)} bytes")
    reader = BytesIO(body)  # reading needs no offsets and no slice objects
    reader.seek(_FIXED_BYTES * count)
    values = list(map(reader.read, lengths))
    keys: list[bytes | None] = [*values[2::4]]
    for index in without_key:
        keys[index] = None
    headers = [stored_headers(packed) if packed else {} for packed in values[3::4]]
    return zip(seqs, timestamps, _decode_topics(values[0::4]), keys, headers, values[1::4], strict=True)


def _unwrap(run: bytes) -> tuple[int, bytes]:
    """The number of messages in a mixed ``run``, and its decompressed body."""
    if len(run) < RUN_HEADER_BYTES or not is_intact(run):
        raise BadBatch("a mixed run is cut off, or fails its CRC32C")
    _, _, kind, codec, topic_bytes, count, body_bytes = RUN_HEADER.unpack_from(run)
    if kind != KIND_MIXED or topic_bytes:
        raise BadBatch(f"a run of kind {kind} with a topic of {topic_bytes} bytes is not a mixed run")
    if not 1 <= count <= MESSAGES_MAX or not _FIXED_BYTES * count <= body_bytes <= DECODED_BYTES_MAX:
        raise BadBatch(f"a mixed run of {count} messages and {body_bytes} decoded bytes")
    return count, decompress(codec, run[RUN_HEADER_BYTES:], body_bytes)


def _decode_topics(names: Sequence[bytes]) -> list[str]:
    """Decodes topics. Their syntax was checked when they were published."""
    if not all(names):
        raise BadBatch("a message of a mixed run has no topic")
    try:
        return list(map(bytes.decode, names))
    except UnicodeDecodeError as error:
        raise BadBatch(f"a topic is not UTF-8: {error}") from error
