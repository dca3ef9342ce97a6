"""An exchange between a client and a node as a hex dump with notes. The real encoder makes the bytes."""

from __future__ import annotations

import json
import textwrap
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import NamedTuple

from generators.markup import paragraphs
from lanyinglog.errors import ShuttingDown
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.results import Item
from lanyinglog.wire import replies, requests
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import CLIENT_MESSAGES, to_frame

Layout = Sequence[tuple[int, str]]
"""The bytes and the note of each field. ``{}`` in a note stands for the field as a number."""
_HEAD: Layout = (
    (4, "length: {} bytes follow"),
    (1, "kind {}"),
    (1, "flags"),
    (2, "length of the header: {}"),
    (4, "request id {}"),
    (4, "CRC32C of bytes 0 to 11 and the header"),
)
_BATCH: Layout = (
    (1, "batch: version {}"),
    (1, "flags"),
    (2, "{} run"),
    (16, "producer id"),
    (8, "batch number {}"),
    (4, "{} messages"),
    (4, "CRC32C of the 32 bytes before and of each run's CRC32C field"),
)
_ITEM: Layout = ((8, "item: first seq {}"), (8, "timestamp of its first message"), (4, "{} bytes of the published run"))
_RUN: Layout = (
    (4, "run: {} bytes follow"),
    (4, "CRC32C of the rest of the run"),
    (1, "kind {}"),
    (1, "codec {}, none"),
    (2, "topic: {} bytes"),
    (4, "{} messages"),
    (4, "{} bytes of body"),
    (9, "orders.eu"),
    (1, "columns: keys"),
    (8, "payloads of 7 and 2 bytes"),
    (8, "keys of 2 bytes and none"),
    (9, "17 lots, hi"),
    (2, "42"),
)


class Step(NamedTuple):
    request: int
    message: WireMessage
    body: Layout = ()


def example() -> str:
    return paragraphs("\n".join([_caption(step), "", "```text", *_dump(step), "```"]) for step in _steps())


def _caption(step: Step) -> str:
    return f"The {'client' if type(step.message) in CLIENT_MESSAGES else 'node'} sends `{step.message.NAME}`:"


def _steps() -> Iterator[Step]:
    run = b"".join(encode_in_parts("orders.eu", [b"17 lots", b"hi"], [b"42", None], None))
    features, timestamp, push_bytes = ("ask", "groups", "backup"), 1_795_471_240_012_254_802, 20 + len(run)
    yield Step(0, requests.Hello(client="example", features=features))
    yield Step(0, replies.Welcome(1, "n1", "orders", "127.0.0.1:7420", replies.ConnectionLimits(), features=features))
    yield Step(1, requests.Publish(encode_batch(bytes(range(16)), 1, [run])), (*_BATCH, *_RUN))
    yield Step(1, replies.Acked(1, 2, timestamp))
    yield Step(2, requests.Subscribe(("orders.>",), requests.Start(requests.Origin.FIRST), 1000, 1 << 20))
    yield Step(2, replies.Subscribed(1, 2))
    yield Step(2, replies.Push(0, 2, 2, (Item(1, timestamp, 2, memoryview(run)),), push_bytes), (*_ITEM, *_RUN))
    yield Step(2, requests.Credit(2, push_bytes))
    yield Step(3, requests.Ping())
    yield Step(3, replies.Pong())
    yield Step(2, requests.Unsubscribe())
    yield Step(2, replies.Unsubscribed())
    yield Step(0, replies.Error.of(ShuttingDown("the node is stopping")))


def _dump(step: Step) -> Iterator[str]:
    frame, start = to_frame(step.message, step.request), 0
    fields = step.message.header()
    header = (len(step.message.packed_header()), json.dumps(fields) if fields else "an empty map")
    for size, note in (*_HEAD, header, *step.body):
        end = start + size
        lines = [f"{at:4}  {frame[at : min(at + 16, end)].hex(' ')}" for at in range(start, end, 16)]
        notes = textwrap.wrap(note.replace("{}", str(int.from_bytes(frame[start:end], "little"))), 38)
        yield from (f"{line:55}{text}".rstrip() for line, text in zip_longest(lines, notes, fillvalue=""))
        start = end
    assert start == len(frame), f"the layout of {step.message.NAME} does not cover its frame"
