"""``python benchmarks rooms``: how soon a change of members takes effect, and what rights in rooms cost.

Every user subscribes to a room at one of two edges. A second cluster has as many users, no memberships, and the same
rights in tokens. The two take turns, so that the ratio of their medians does not depend on other load on the machine.

Three nodes hold a million memberships, and 10,000 users in 400 rooms connect over TCP, half at each edge. If the limit
of open files is too low for both clusters, the second has up to a tenth fewer users.

- A publish counts until all 25 users of its room have it. The CPU time is that of all nodes and edges.
- A change counts from the call of ``remove`` until the user's subscription has ended, or from that of ``add`` until the
  open connection has subscribed. 1,000 users are removed and added, 20 at a time. The rooms are quiet, which is the
  slowest case.
- A user in 1,000 rooms connects, subscribes to all, and publishes to each.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import statistics
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import lanyinglog
from benchmarks.harness.turns import Log, take_turns
from benchmarks.processes import BenchmarkError, ProcessGroup, accepts, process_group, raise_file_limit
from benchmarks.raw_clients import PAYLOAD
from benchmarks.scenario import Metrics
from benchmarks.systems.lanyinglog import LanyingCluster
from lanyinglog.access import tokens
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import Acked, Error, Push, Subscribed, Welcome
from lanyinglog.wire.requests import Hello, Origin, Publish, Start, Subscribe

CONNECTING_MAX = 100
CHANGING_MAX = 20
FILTERS_MAX = 64
SPARE_FILES = 300
WAIT_S_MAX = 180.0
ROOMS_OF_OTHERS = 10
"""Each user who is not connected is in so many rooms."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Sizes:
    """``seconds`` is the length of a round of publishes. ``changes`` users are removed, and added again."""

    users: int = 10_000
    rooms: int = 400
    memberships: int = 1_000_000
    rooms_of_one: int = 1_000
    changes: int = 1_000
    rounds: int = 5
    seconds: float = 1.5


QUICK = Sizes(users=1_000, rooms=40, memberships=100_000, changes=200, rounds=3, seconds=1.0)


class _Deliveries:
    """Counts the messages that the users of a cluster get."""

    def __init__(self) -> None:
        self._missing, self._complete = 0, asyncio.Event()

    def expect(self, count: int) -> Awaitable[object]:
        self._missing, self._complete = count, asyncio.Event()
        return self._complete.wait()

    def arrived(self, count: int) -> None:
        self._missing -= count
        if self._missing <= 0:
            self._complete.set()


class _User(asyncio.Protocol):
    """A client with one connection, which decodes no message and sends no pings."""

    def __init__(self, name: str, room: int, token: str, deliveries: _Deliveries) -> None:
        self.name, self.room, self._token, self._deliveries = name, room, token, deliveries
        self._wire, self._replies = Connection(ConnectionRole.CLIENT), dict[int, asyncio.Future[WireMessage]]()
        self._producer, self._batches, self._request = secrets.token_bytes(16), 0, 0
        self._transport: asyncio.Transport | None = None

    async def connect(self, port: int) -> None:
        self._transport, _ = await asyncio.get_running_loop().create_connection(lambda: self, "127.0.0.1", port)
        await self._ask(Hello(token=self._token), 0, Welcome)

    async def subscribe(self, rooms: Iterable[int]) -> int:
        """Returns the subscription's request id."""
        self._request = request = self._request + 1
        filters = tuple(f"room.{room}.>" for room in rooms)
        await self._ask(Subscribe(filters, Start(Origin.NEW), 1 << 20, 4 << 20), request, Subscribed)
        return request

    async def publish(self, room: int) -> None:
        self._request, self._batches = self._request + 1, self._batches + 1
        run = encode_in_parts(f"room.{room}.chat.{self.name}", [PAYLOAD], None, None)
        await self._ask(Publish(encode_batch(self._producer, self._batches, [run])), self._request, Acked)

    def next_reply(self, request: int) -> asyncio.Future[WireMessage]:
        self._replies[request] = asyncio.get_running_loop().create_future()
        return self._replies[request]

    async def _ask(self, message: WireMessage, request: int, expected: type[WireMessage]) -> None:
        assert self._transport is not None
        reply = self.next_reply(request)
        self._transport.write(self._wire.send(message, request))
        if not isinstance(await reply, expected):
            raise BenchmarkError(f"{self.name} sent {message.NAME}, and got {reply.result()}")

    def data_received(self, data: bytes) -> None:
        for request, message in self._wire.receive(data):
            if isinstance(message, Push):
                self._deliveries.arrived(message.messages)
            elif (reply := self._replies.pop(request, None)) is not None and not reply.done():
                reply.set_result(message)

    def leave(self) -> None:
        if self._transport is not None:
            self._transport.abort()


class _School:
    """Three nodes, two edges, and users who are each in one room: by membership, or else by their tokens."""

    def __init__(self, stack: ExitStack, *, users: int, room_size: int, has_memberships: bool) -> None:
        cluster = self.cluster = LanyingCluster(stack.enter_context(process_group()))
        cluster.start_all()
        self.edges = [cluster.start_edge(name, "--limit", f"connections_max={users + 100}") for name in ("e1", "e2")]
        private, public = tokens.new_key()
        room, speaker = ("{room}", "{room:speaker}") if has_memberships else ("*", "*")
        rights = {"subscribe": [f"room.{room}.>"], "publish": [f"room.{speaker}.chat.{{sub}}"]}
        with lanyinglog.sync.connect(cluster.servers) as client:
            key = client.ask("key_set", key="web", public=public, **rights)
        self._sign = partial(tokens.sign, private, key="web", cluster=key["cluster"], life_s=3_600)
        self._has_memberships, self.room_size, self.deliveries = has_memberships, room_size, _Deliveries()
        self._stack, self.subscriptions = stack, dict[_User, int]()
        self.users = [self.new_user(f"u{number}", number // room_size) for number in range(users)]
        self.group.wait(lambda: all(map(accepts, self.edges)), what="the edges")

    @property
    def group(self) -> ProcessGroup:
        return self.cluster.group

    def new_user(self, name: str, room: int) -> _User:
        claims = {"subscribe": [f"room.{room}.>"], "publish": [f"room.{room}.chat.{name}"]}
        token = self._sign(user=name) if self._has_memberships else self._sign(user=name, **claims)
        user = _User(name, room, token, self.deliveries)
        self._stack.callback(user.leave)
        return user

    async def connect(self) -> None:
        async def connect_one(number: int) -> None:
            user = self.users[number]
            await user.connect(self.edges[number % 2])
            self.subscriptions[user] = await user.subscribe([user.room])

        await _for_each(range(len(self.users)), connect_one, CONNECTING_MAX)

    async def chat(self, seconds: float) -> Metrics:
        """One user after another publishes. Each waits until the whole room has the message."""
        times: list[float] = []
        cpu_s, ends = self.group.cpu_s(), time.perf_counter() + seconds
        async with asyncio.timeout(WAIT_S_MAX):
            while (began := time.perf_counter()) < ends:
                user, delivered = random.choice(self.users), self.deliveries.expect(self.room_size)
                await user.publish(user.room)
                await delivered
                times.append(time.perf_counter() - began)
        return {"ms": 1e3 * statistics.median(times), "ms of CPU": 1e3 * (self.group.cpu_s() - cpu_s) / len(times)}


async def _for_each(items: Iterable[T], call: Callable[[T], Awaitable[None]], at_once: int) -> None:
    waiting = iter(items)

    async def call_next() -> None:
        for item in waiting:
            await call(item)

    async with asyncio.timeout(WAIT_S_MAX):
        await asyncio.gather(*(call_next() for _ in range(at_once)))


def _percentiles(seconds: Sequence[float]) -> str:
    p99 = statistics.quantiles(seconds, n=100, method="inclusive")[-1]
    return (
        f"median {1e3 * statistics.median(seconds):.0f} ms, p99 {1e3 * p99:.0f} ms, at most {1e3 * max(seconds):.0f} ms"
    )


async def _load(school: _School, sizes: Sizes, log: Log) -> None:
    memberships = [(str(user.room), user.name, "speaker") for user in school.users]
    others = range(sizes.memberships - len(memberships))
    memberships += [
        (f"other{number // school.room_size}", f"o{number % (len(others) // ROOMS_OF_OTHERS + 1)}", "")
        for number in others
    ]
    began = time.monotonic()
    async with lanyinglog.connect(school.cluster.servers) as client:
        await client.rooms.add_many(memberships)
    log(f"{len(memberships):,} memberships are added in {time.monotonic() - began:.1f} s")


async def _changes(school: _School, sizes: Sizes, log: Log) -> None:
    """The rooms are quiet, which is the slowest case: a message would make an edge apply the changes before it."""
    removals: list[float] = []
    additions: list[float] = []

    async def change(user: _User) -> None:
        await asyncio.sleep(random.uniform(0, 0.2))  # or each would begin just after an edge has applied the last ones
        began, ended = time.monotonic(), user.next_reply(school.subscriptions[user])
        await client.rooms.remove(str(user.room), user.name)
        if not isinstance(reply := await ended, Error) or reply.code != "forbidden":
            raise BenchmarkError(f"the subscription of {user.name} has ended with {reply}")
        removals.append(time.monotonic() - began)
        began = time.monotonic()
        await client.rooms.add(str(user.room), user.name, role="speaker")
        school.subscriptions[user] = await user.subscribe([user.room])
        additions.append(time.monotonic() - began)

    async with lanyinglog.connect(school.cluster.servers) as client:
        await _for_each(random.sample(school.users, min(sizes.changes, len(school.users))), change, CHANGING_MAX)
    log(f"from the call of remove until the subscription has ended: {_percentiles(removals)}")
    log(f"from the call of add until the open connection has subscribed: {_percentiles(additions)}")


async def _in_many_rooms(school: _School, sizes: Sizes, log: Log) -> None:
    rooms = range(sizes.rooms + 1, sizes.rooms + 1 + sizes.rooms_of_one)
    user, times = school.new_user("head", rooms[0]), []
    async with lanyinglog.connect(school.cluster.servers) as client, asyncio.timeout(WAIT_S_MAX):
        await client.rooms.add_many([(str(room), user.name, "speaker") for room in rooms])
        began = time.monotonic()
        await user.connect(school.edges[0])
        await asyncio.gather(
            *(user.subscribe(rooms[at : at + FILTERS_MAX]) for at in range(0, len(rooms), FILTERS_MAX))
        )
        log(f"a user in {len(rooms):,} rooms connects and subscribes in {1e3 * (time.monotonic() - began):.0f} ms")
        for room in rooms:
            began, delivered = time.monotonic(), school.deliveries.expect(1)
            await user.publish(room)
            await delivered
            times.append(time.monotonic() - began)
    log(f"that user publishes to each, until it is delivered: {_percentiles(times)}")


def run(sizes: Sizes, log: Log) -> None:
    room_size = max(1, sizes.users // sizes.rooms)
    users = room_size * sizes.rooms
    others = min(users, raise_file_limit() - users - SPARE_FILES) // room_size * room_size
    if others < 0.9 * users:
        raise BenchmarkError(f"twice {users:,} users need a higher limit of open files: see ulimit -Hn")
    with asyncio.Runner() as runner, ExitStack() as stack:
        school = _School(stack, users=users, room_size=room_size, has_memberships=True)
        runner.run(_load(school, sizes, log))
        schools = {
            "memberships": school,
            "tokens": _School(stack, users=others, room_size=room_size, has_memberships=False),
        }
        for name, one in schools.items():
            began = time.monotonic()
            runner.run(one.connect())
            log(f"{name}: {len(one.users):,} users connect and subscribe in {time.monotonic() - began:.1f} s")
        title = f"a publish, until the {room_size} users of its room have it"
        take_turns(title, schools, lambda one: runner.run(one.chat(sizes.seconds)), sizes.rounds, log)
        runner.run(_changes(school, sizes, log))
        runner.run(_in_many_rooms(school, sizes, log))
