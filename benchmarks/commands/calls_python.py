"""The calls that `benchmarks.commands.calls` makes with both Python clients.

Each is written once. A call of several steps is a coroutine, which never suspends if its client is the blocking one.
"""

from __future__ import annotations

import asyncio
import inspect
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import lanyinglog
from benchmarks.harness.http_client import PAYLOAD, ROWS, TABLE
from benchmarks.processes import READY_S_MAX, BenchmarkError

TEXT, TITLE = PAYLOAD.decode(), "Your order is on its way"
FOUND = 10
"""The rows under a prefix of two digits, and the messages in each room and inbox."""
ROOMS, READERS = 100, 10
OWN = "own"
"""The table in which each caller writes its row."""
KEPT_S = 86_400
"""Each retention rule keeps messages for longer than this."""


def new_name() -> str:
    """A name for a row, room or group that does not exist yet."""
    return secrets.token_hex(6)


class Caller:
    """One task or thread, with either client. It writes the row ``name`` of `OWN`, which has the seq ``seq``."""

    def __init__(self, client: Any) -> None:
        self.client, self.rows, self.own = client, client.table(TABLE), client.table(OWN)
        self.name, self.seq = new_name(), 0


@dataclass(frozen=True, slots=True)
class Order:
    tea: str
    cups: int
    note: str


def require_found(found: int, expected: int = FOUND) -> None:
    """Raises `BenchmarkError` if a read has found another number of rows or messages than it is meant to measure."""
    if found != expected:
        raise BenchmarkError(f"a read found {found} rows or messages instead of {expected}")


async def _result(returned: Any) -> Any:
    """The result of a method of either client."""
    if inspect.isawaitable(returned):
        return await returned
    return returned


async def _get(caller: Caller, number: int, **options: bool) -> None:
    require_found(await _result(caller.rows.get(f"{number % ROWS:03}", **options)) is not None, 1)


async def _get_many(caller: Caller, number: int, **options: bool) -> None:
    keys = [f"{(number + step * 97) % ROWS:03}" for step in range(FOUND)]
    require_found(len(await _result(caller.rows.get_many(keys, **options))))


async def _scan(caller: Caller, number: int, **options: bool) -> None:
    require_found(len((await _result(caller.rows.page(f"{number % 100:02}", **options))).rows))


async def _history(caller: Caller, number: int) -> None:
    require_found(len((await _result(caller.client.history(f"chat.{number % ROOMS}", limit=FOUND))).messages))


async def _count(caller: Caller, number: int) -> None:
    require_found(await _result(caller.client.count(f"chat.{number % ROOMS}")))


async def _inbox(caller: Caller, number: int) -> None:
    require_found(len(await _result(caller.client.push.inbox(f"reader{number % READERS}"))))


async def _subscribe(caller: Caller, number: int) -> None:
    subscription = caller.client.subscribe(f"chat.{number % ROOMS}", start="first")
    if isinstance(caller.client, lanyinglog.Client):
        async with subscription as messages:
            await anext(messages)
    else:
        with subscription as messages:
            next(messages)


async def _put_if(caller: Caller, _: int) -> None:
    caller.seq = (await _result(caller.own.put(caller.name, TEXT, if_seq=caller.seq))).seq


def _publish_later(caller: Caller, _: int) -> Any:
    return caller.client.publish_later("later", TEXT, delay=3600)


async def _publish_later_and_cancel(caller: Caller, number: int) -> None:
    later = await _result(_publish_later(caller, number))
    require_found(await _result(caller.client.cancel_delayed(later)) == "cancelled", 1)


async def _publish_and_delete(caller: Caller, _: int) -> None:
    ack = await _result(caller.client.publish("orders", TEXT))
    await _result(caller.client.delete_message("orders", ack.seq))


async def _publish_and_purge(caller: Caller, number: int) -> None:
    await _result(caller.client.publish(f"user.{number}.orders", TEXT))
    await _result(caller.client.purge(f"user.{number}.>"))


CALLS: dict[str, Callable[[Caller, int], Any]] = {
    "causal get": partial(_get, linearizable=False),
    "get": _get,
    "causal get_many": partial(_get_many, linearizable=False),
    "get_many": _get_many,
    "causal scan": partial(_scan, linearizable=False),
    "scan": _scan,
    "history": _history,
    "count": _count,
    "subscribe": _subscribe,
    "push.inbox": _inbox,
    "push.register": lambda caller, n: caller.client.push.register(f"u{n}", "fcm", f"{n}{TEXT}"),
    "publish": lambda caller, _: caller.client.publish("orders", TEXT),
    "typed publish": lambda caller, n: caller.client.publish("orders", Order("oolong", n, TEXT)),
    "publish_once": lambda caller, n: caller.client.publish_once(f"k{n}", [("orders", TEXT)]),
    "publish_later": _publish_later,
    "publish_later and cancel": _publish_later_and_cancel,
    "put": lambda caller, _: caller.own.put(caller.name, TEXT),
    "conditional put": _put_if,
    "update": lambda caller, n: caller.own.update(caller.name, lambda _: str(n)),
    "rooms.add": lambda caller, n: caller.client.rooms.add(caller.name, f"u{n}"),
    "notify": lambda caller, n: caller.client.notify(f"u{n % 1_000}", TITLE),
    "withdraw": lambda caller, n: caller.client.withdraw(f"u{n % 1_000}", f"{n:016x}"),
    "publish and delete_message": _publish_and_delete,
    "set_retention": lambda caller, n: caller.client.set_retention(topics="chat.>", age_s=KEPT_S + n),
    "publish and purge": _publish_and_purge,
    "request": lambda caller, _: caller.client.request("ask", TEXT),
}


def call_blocking(name: str, caller: Caller, number: int) -> None:
    """Makes the call ``name`` for a caller with the blocking client."""
    returned = CALLS[name](caller, number)
    if inspect.iscoroutine(returned):
        with suppress(StopIteration):
            returned.send(None)
            raise AssertionError(f"{name} has suspended")


async def answer_requests(servers: str) -> None:
    """Replies to every request, also to those that were sent before it subscribed."""
    async with (
        lanyinglog.connect(servers, timeout=READY_S_MAX) as client,
        client.subscribe("ask", start="first") as requests,
    ):
        async for batch in requests.batches():
            await asyncio.gather(*(client.reply(request, "yes") for request in batch))
