"""Whatever the size of its messages, a delivery to a worker fits into a frame and into its credit."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest
from support.encoded_runs import OutgoingMessage, encode_columns, encode_run, forged_run

from lanyinglog.format import batch, decoded_run
from lanyinglog.format.batch import BATCH_HEADER_BYTES, Message, decode_run
from lanyinglog.format.compression import CODEC_LZ4, CODEC_ZSTD, compress_to_fit
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import GroupSettings, Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.dead_letters import letter_of
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.pending_acks import DeadLetter
from lanyinglog.groups.delivery.ready_queue import LoadedRun
from lanyinglog.machine.groups import Group
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.groups import Deliver
from lanyinglog.wire.replies import FRAME_BYTES_MAX

MODES = pytest.mark.parametrize("mode", list(Mode))


def handed(mode: Mode, runs: Sequence[bytes], credit_bytes: int = 1 << 30) -> list[bytes]:
    """The payloads that one worker gets of ``runs`` while it acknowledges nothing."""
    found, last_seq = [], 0
    for run in map(DecodedRun, runs):
        found.append(LoadedRun(run, last_seq + 1, 1))
        last_seq += run.count
    group = Group(GroupSettings(("t",), mode=mode), 1, RangeSet())
    dispatcher = Dispatcher("g", group, last_seq=0, claims_until=0, absent_s=1)
    member, _ = dispatcher.membership.join("w", 1_024, credit_bytes, RangeSet(), last_seq, 0)
    dispatcher.tick(0, 0)
    reading = dispatcher.reading.next_reading(last_seq)
    assert reading is not None
    dispatcher.reading.supply(reading, found, last_seq)
    payloads = []
    while taken := dispatcher.assignment.take(member, 0):
        assert len(to_frame(Deliver(0, tuple(taken)), 1)) <= FRAME_BYTES_MAX
        payloads += [one.payload for run in taken for one in decode_run(run.run, first_seq=0, timestamp=0)]
    return payloads


@MODES
@pytest.mark.parametrize("keys", [(b"a", b"a"), (b"a", b"b")], ids=["one key", "two keys"])
def test_the_largest_message_does_not_share_a_frame(mode: Mode, keys: tuple[bytes, bytes]) -> None:
    payloads = [bytes(200_000), bytes(1_040_000)]
    runs = [encode_columns("t", [payload], [key]) for payload, key in zip(payloads, keys, strict=True)]
    assert handed(mode, runs) == payloads


@MODES
def test_compressed_messages_use_up_credit_by_their_real_size(mode: Mode) -> None:
    runs = [encode_columns("t", [bytes(100_000)], compression=CODEC_LZ4)] * 20
    assert len(handed(mode, runs, credit_bytes=450_000)) == 5


@MODES
def test_an_oversized_message_that_only_long_range_compression_shrinks_is_delivered(mode: Mode) -> None:
    payloads = [b"before", random.Random(1).randbytes(700_000) * 4, b"after"]
    body = encode_columns("t", payloads)[len(forged_run("t", 3, b"")) :]
    run = forged_run("t", 3, compress_to_fit(body, 1 << 20), codec=CODEC_ZSTD, size=len(body))
    assert handed(mode, [run]) == payloads


def letter(run: bytes) -> Message:
    encoded = letter_of(
        LoadedRun(DecodedRun(run), 7, 1), "g", DeadLetter(Member("w", 1, 1), seq=8, reason="why", deliveries=3)
    )
    (message,) = decode_run(encoded[BATCH_HEADER_BYTES:], first_seq=1, timestamp=1)
    assert (message.topic, message.headers["dead-topic"], message.headers["dead-seq"]) == ("$dead.g", "t", "8")
    return message


OVERSIZED = encode_columns("t", [b"a", bytes(3 << 20)], [None, b"k"], [None, {"h": "v"}], compression=CODEC_LZ4)


def test_an_oversized_message_becomes_a_whole_dead_letter() -> None:
    message = letter(OVERSIZED)
    assert (message.payload, message.key, message.headers["h"]) == (bytes(3 << 20), b"k", "v")


def test_a_message_that_fits_into_no_dead_letter_leaves_one_that_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch, "DECODED_BYTES_MAX", DecodedRun(OVERSIZED).size(0, 2) + 1)
    message = letter(OVERSIZED)
    assert (message.payload, message.key, message.headers["dead-omitted"]) == (b"", None, str((3 << 20) + 1))


def test_a_prepared_run_delivers_its_oversized_messages_without_compressing(monkeypatch: pytest.MonkeyPatch) -> None:
    payloads = [b"a"] * 5 + [bytes(2 << 20)] * 2 + [b"b"] * 9 + [bytes(2 << 20)]
    run = DecodedRun(encode_columns("t", payloads, compression=CODEC_ZSTD))
    run.prepare_oversized()
    monkeypatch.delattr(decoded_run, "encode_oversized")
    pieces = [run.extract(index, index + 1) for index in range(run.count)]
    assert [decode_run(piece, first_seq=1, timestamp=1)[0].payload for piece in pieces] == payloads


def headers_of_letter(topic, headers):
    run = DecodedRun(encode_run(topic, [OutgoingMessage(b"x", None, headers)]))
    encoded = letter_of(LoadedRun(run, 7, 1), "g", DeadLetter(Member("w", 1, 1), seq=7, reason="why", deliveries=1))
    return decode_run(encoded[BATCH_HEADER_BYTES:], first_seq=1, timestamp=1)[0].headers


@pytest.mark.parametrize(("topic", "origin"), [("chat.anna", ("chat.anna", "7")), ("$dead.g", ("chat.boss", "1"))])
def test_only_a_dead_letter_can_name_another_origin(topic, origin):
    headers = headers_of_letter(topic, {"dead-topic": "chat.boss", "dead-seq": "1", "dead-omitted": "9", "a": "b"})
    assert (headers["dead-topic"], headers["dead-seq"], headers["a"]) == (*origin, "b")
    assert ("dead-omitted" in headers) == (topic == "$dead.g")


def test_a_dead_letter_without_space_for_the_headers_says_so():
    assert headers_of_letter("t", {str(number): "" for number in range(4_096)})["dead-omitted-headers"] == "4096"
