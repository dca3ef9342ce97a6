"""Nodes that answer a client by a script, and the frames for such scripts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import trio
from msgspec import structs

from lanyinglog.errors import Outcome
from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.results import Item
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.groups import Deliver, DeliveredRun, Settle, Settled, Transact, Work, Working
from lanyinglog.wire.replies import (
    ConnectionLimits,
    Error,
    Pong,
    StatusReply,
    Subscribed,
    Welcome,
    encode_push,
)
from lanyinglog.wire.requests import Hello, Ping, Status, Subscribe
from support.encoded_runs import encode_columns

WELCOME = Welcome(1, "evil", "twin", None, ConnectionLimits())
TOO_OLD_WELCOME = structs.replace(WELCOME, features=tuple(name for name in WELCOME.features if name != "linearizable"))
FORBIDDEN = Error("forbidden", Outcome.DEFINITE, "that is not yours")
LEADS: dict[str, Any] = {"role": "leader", "last_seq": 3, "peers": {}, "leader_client": None}
Reply = Callable[[int, WireMessage], list[bytes]]
Handler = Callable[[trio.SocketStream], Awaitable[None]]


def says(first: bytes, *, then_close: bool = False) -> Handler:
    """A server that answers anything with ``first``."""

    async def serve(stream: trio.SocketStream) -> None:
        await stream.receive_some(65_536)
        await stream.send_all(first)
        while not then_close and await stream.receive_some(65_536):
            pass

    return serve


def node(answers: dict[type[WireMessage], Reply]) -> Handler:
    """A node that is right up to the welcome and its status, and then answers as it is told."""
    usual: dict[type[WireMessage], Reply] = {
        Hello: lambda request, message: [to_frame(WELCOME, 0)],
        Status: lambda request, message: [to_frame(StatusReply(LEADS), request)],
        Ping: lambda request, message: [to_frame(Pong(), request)],
    }
    replies = usual | answers

    async def serve(stream: trio.SocketStream) -> None:
        wire = Connection(ConnectionRole.NODE)
        while chunk := await stream.receive_some(65_536):
            for request, message in wire.receive(chunk):
                if isinstance(message, Hello):
                    wire.send(WELCOME, 0)
                for frame in replies.get(type(message), lambda request, message: [])(request, message):
                    await stream.send_all(frame)

    return serve


def item(first_seq: int, count: int, run: bytes | None = None) -> Item:
    encoded = encode_columns("t", [b"%d" % (first_seq + i) for i in range(count)]) if run is None else run
    return Item(first_seq, 1_000 + first_seq, count, memoryview(encoded))


def push(prev: int, through: int, *items: Item) -> Callable[[int], bytes]:
    return lambda request: encode_push(request, prev=prev, through=through, items=items)[0]


def subscription(*frames: Callable[[int], bytes], next_seq: int = 1) -> Handler:
    """A node whose subscriptions begin at ``next_seq`` and consist of ``frames``."""
    begun = [lambda request: to_frame(Subscribed(next_seq, 3), request), *frames]
    return node({Subscribe: lambda request, message: [frame(request) for frame in begun]})


def lost_then(reply: WireMessage) -> Reply:
    """Breaks the connection at the first request, and answers later ones with ``reply``."""
    attempts = count()

    def answer(request: int, message: WireMessage) -> list[bytes]:
        if next(attempts) == 0:
            raise trio.BrokenResourceError
        return [to_frame(reply, request)]

    return answer


def forbids_transaction(*, loses_reply: bool, forbids_group: bool) -> Handler:
    """A leader with one job, whose transaction it forbids. With ``loses_reply``, it first breaks off an attempt.

    With ``forbids_group``, the worker may not join again.
    """
    joins = count()

    def let_in(request: int, message: WireMessage) -> list[bytes]:
        working = to_frame(Working(GroupSettings(("t",)).as_dict(), "an era", 30_000, 0), request)
        if next(joins) == 0:
            job = DeliveredRun([(1, 2)], 1, 0, 1, encode_columns("t", [b"x"]))
            return [working, to_frame(Deliver(0, (job,)), request)]
        return [to_frame(FORBIDDEN, request) if forbids_group else working]

    return node(
        {
            Work: let_in,
            Settle: lambda request, message: [to_frame(Settled(message.number, 0), request)],
            Transact: lost_then(FORBIDDEN) if loses_reply else lambda request, _: [to_frame(FORBIDDEN, request)],
        }
    )


FORBIDDEN_TRANSACTIONS = {
    "at once": ({"loses_reply": False, "forbids_group": False}, Outcome.DEFINITE),
    "when it is repeated": ({"loses_reply": True, "forbids_group": False}, Outcome.UNKNOWN),
    "when the worker joins again": ({"loses_reply": True, "forbids_group": True}, Outcome.UNKNOWN),
}
"""The arguments of `forbids_transaction`, with the outcome that the program must be told."""


def error(code: str, outcome: Outcome = Outcome.DEFINITE) -> bytes:
    return to_frame(Error(code, outcome, "because I say so"), 0)
