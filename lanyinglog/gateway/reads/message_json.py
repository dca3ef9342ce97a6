"""Encodes stored messages as JSON, in bounded memory.

A compressed run may expand to 64 MiB, and a log written by an earlier release may have a single message of that size,
whose JSON is up to six times as long. So the messages of a large run are decoded one at a time, and the JSON of an
oversized message is generated in parts while it is sent. A slow client holds only the compressed run and 3 MiB of the
message. Decompressed runs are kept in one cache (`session.open_runs`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

import trio

from lanyinglog.format.batch import BATCH_BYTES_MAX, DECODED_BYTES_MAX, Message, decode_run, decoded_size
from lanyinglog.format.json_lines import Value, to_line, to_parts
from lanyinglog.format.per_log import MAIN, in_log
from lanyinglog.session.open_runs import INLINE_BYTES_MAX, open_run

WHOLE_BYTES_MAX = BATCH_BYTES_MAX
"""A message of up to this size is decoded in one piece."""
DECODERS = trio.CapacityLimiter(2)
"""Threads that decode runs. Each may hold a run that the cache has dropped."""

Json = bytes | Iterator[bytes]
"""JSON text, or an iterator over the parts of an oversized message. Advancing the iterator blocks."""


class Oversized(NamedTuple):
    """The key and payload of a message that is too large to be decoded in one piece."""

    key: Value | None
    payload: Value


def messages_in(
    run: bytes, *, first_seq: int, timestamp: int, skip: int = 0, log: str = MAIN
) -> Iterator[tuple[Message, Oversized | None]]:
    """The messages of ``run`` after the first ``skip``. An oversized one comes without its key and payload. `BadBatch`,
    before the first message, if the run can't be decoded."""
    if decoded_size(run) <= INLINE_BYTES_MAX:
        yield from (
            (message, None) for message in decode_run(run, first_seq=first_seq, timestamp=timestamp, log=log)[skip:]
        )
        return
    opened, kind = open_run(run), in_log(Message, log)
    for index in range(skip, opened.count):
        about, headers = (first_seq + index, timestamp + index, opened.topic), opened.headers(index)
        if opened.size(index, index + 1) <= WHOLE_BYTES_MAX:
            yield kind(*about, opened.key(index), headers, bytes(opened.payload_view(index))), None
        else:
            key = None if opened.key_view(index) is None else partial(_key, run, index)
            yield kind(*about, None, headers, b""), Oversized(key, partial(_payload, run, index))


def _payload(run: bytes, index: int) -> memoryview:
    return open_run(run).payload_view(index)


def _key(run: bytes, index: int) -> memoryview:
    key = open_run(run).key_view(index)
    assert key is not None
    return key


def json_of(message: Message, oversized: Oversized | None, start: bytes = b"{") -> Json:
    """``message`` as a JSON object on one line, without a newline. It begins with ``start``, which may add members."""
    if oversized is not None:
        return to_parts(message, *oversized, start=start)
    return start + to_line(message)[1:-1]


def size_of(text: Json) -> int:
    """The length of ``text``. An oversized message counts as large enough to fill any response."""
    return len(text) if isinstance(text, bytes) else DECODED_BYTES_MAX


def with_commas(texts: Iterable[Json]) -> list[Json]:
    """``texts`` as the elements of an array, one on each line."""
    return [piece for text in texts for piece in (b",\n", text)][1:]
