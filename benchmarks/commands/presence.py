"""``python benchmarks presence``: what quiet rooms cost, and whether a failure causes false events of presence.

Every user subscribes to a room at one of two edges, and watches its presence. After a failure, the users whose
connection is lost move to the other edge, except for one in a hundred, who must be seen to go offline.

There are three nodes, and one of the edges has two processes. 10,000 users in 400 rooms connect over TCP with tokens,
half at each edge, and send no pings. A part fails if a list stays wrong, or if a watcher gets an event for a user who
was back within 9.5 s. ``--parts`` selects:

- ``killed`` measures each process's CPU time in 8 quiet seconds, without and with the watches. Then it kills an edge.
- ``frozen`` stops that edge by SIGSTOP instead, and its users move after 2 s.
- ``election`` kills the leader, and one user leaves.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

import lanyinglog
from benchmarks.harness.turns import Log
from benchmarks.processes import BenchmarkError, accepts, process_group, raise_file_limit
from benchmarks.systems.lanyinglog import LanyingCluster
from lanyinglog.access import tokens
from lanyinglog.client.live_presence import PresenceState
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.presence import GRACE_S, PresenceUpdate, WatchPresence
from lanyinglog.wire.replies import Error, Subscribed, Welcome
from lanyinglog.wire.requests import Hello, Origin, Start, Subscribe

CONNECTING_MAX = 100
WAIT_S_MAX = 60.0
NOTICE_S = 2.0
"""How long the users of a frozen edge take to notice."""
WAY_S = 0.5
"""A user's return takes up to this long to reach the watchers, so it counts as in time if that much is left."""
QUIET_PERCENT_MAX = 2.0
_SUBSCRIPTION, _WATCH = 1, 2


@dataclass(frozen=True, slots=True)
class Sizes:
    """``seconds`` is the length of each measurement of CPU time."""

    users: int = 10_000
    rooms: int = 400
    seconds: float = 8.0


QUICK = Sizes(users=1_000, rooms=40, seconds=4.0)


class _User:
    """A client with one connection at a time, which sends no pings. ``events`` has the user that each was about."""

    def __init__(self, name: str, room: int, token: str) -> None:
        self.name, self.room, self._token = name, room, token
        self.state = PresenceState()
        self.events: list[str | None] = []
        self.is_settled = self._is_watching = False
        self.subscribed_at = 0.0
        self._connection: _UserConnection | None = None

    async def connect(self, port: int) -> None:
        """Returns when it has subscribed. Like the clients, it tries again if the edge refuses."""
        while True:
            self.leave()
            loop = asyncio.get_running_loop()
            _, self._connection = await loop.create_connection(partial(_UserConnection, self), "127.0.0.1", port)
            self._connection.send(Hello(token=self._token), 0)
            if await self._connection.subscribed:
                self.subscribed_at = time.monotonic()
                return
            await asyncio.sleep(0.1)

    def leave(self) -> None:
        if self._connection is not None:
            self._connection.transport.abort()

    def subscribe(self) -> None:
        assert self._connection is not None
        self._connection.send(Subscribe((f"room.{self.room}.>",), Start(Origin.NEW), 1_000, 1 << 20), _SUBSCRIPTION)
        if self._is_watching:
            self.watch()

    def watch(self) -> None:
        assert self._connection is not None
        self._is_watching, self.is_settled = True, False
        self.state.reconnected()
        self._connection.send(WatchPresence(f"room.{self.room}.chat"), _WATCH)

    def apply(self, update: PresenceUpdate) -> None:
        self.state.apply(update)
        self.is_settled = update.settled
        self.events += [change.user for change in self.state.take_changes()]


class _UserConnection(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self, user: _User) -> None:
        self.subscribed: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._user, self._wire = user, Connection(ConnectionRole.CLIENT)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def connection_lost(self, _: Exception | None) -> None:
        self._resolve(False)

    def send(self, message: Hello | Subscribe | WatchPresence, request: int) -> None:
        self.transport.write(self._wire.send(message, request))

    def data_received(self, data: bytes) -> None:
        for request, message in self._wire.receive(data):
            if isinstance(message, PresenceUpdate):
                self._user.apply(message)
            elif isinstance(message, Welcome):
                self._user.subscribe()
            elif isinstance(message, Subscribed) or not self.subscribed.done():
                self._resolve(not isinstance(message, Error))
            elif isinstance(message, Error) and request == _WATCH:
                asyncio.get_running_loop().call_later(0.1, self._user.watch)
            elif isinstance(message, Error):
                self.transport.abort()
                port = self.transport.get_extra_info("peername")[1]
                self._reconnecting = asyncio.create_task(self._user.connect(port))
                return

    def _resolve(self, is_subscribed: bool) -> None:
        if not self.subscribed.done():
            self.subscribed.set_result(is_subscribed)


class _School:
    """Three nodes, two edges of which e2 has two processes, and users who are each in one room."""

    def __init__(self, stack: ExitStack, sizes: Sizes, log: Log) -> None:
        if raise_file_limit() < sizes.users + 1_000:
            raise BenchmarkError(f"{sizes.users:,} users need a higher limit of open files: see ulimit -Hn")
        self.sizes, self.log = sizes, log
        cluster = self.cluster = LanyingCluster(stack.enter_context(process_group()))
        cluster.start_all()
        limit = "--limit", f"connections_max={sizes.users + 100}"
        self.e1, self.e2 = cluster.start_edge("e1", *limit), cluster.start_edge("e2", "--processes", "2", *limit)
        private, public = tokens.new_key()
        names = [f"u{number}" for number in range(sizes.users)]
        rooms = [number * sizes.rooms // sizes.users for number in range(sizes.users)]
        with lanyinglog.sync.connect(cluster.servers) as client:
            topics = ["room.{room}.>"]
            key = client.ask("key_set", key="web", public=public, subscribe=topics, presence=topics)
            client.rooms.add_many([(str(room), name, "") for room, name in zip(rooms, names, strict=True)])
        sign = partial(tokens.sign, private, key="web", cluster=key["cluster"], life_s=3_600)
        self.users = [_User(name, room, sign(user=name)) for room, name in zip(rooms, names, strict=True)]
        self.at_e1, self.at_e2 = self.users[::2], self.users[1::2]
        cluster.group.wait(lambda: "edge_ready" in cluster.group.log_tail("e2") and accepts(self.e1), what="the edges")

    async def fill(self, *, measures_quiet: bool) -> None:
        began = time.monotonic()
        await asyncio.gather(_connect(self.at_e1, self.e1), _connect(self.at_e2, self.e2))
        self.log(f"{len(self.users):,} users in {self.sizes.rooms} rooms connect in {time.monotonic() - began:.1f} s")
        without = await self._cpu_percent() if measures_quiet else {}
        for user in self.users:
            user.watch()
        await self.until_listed(self.users)
        if measures_quiet:
            self._report_quiet(without, await self._cpu_percent())
        for user in self.users:
            user.events.clear()

    async def until_listed(self, online: Sequence[_User]) -> None:
        """Returns when the settled list of each of these users has exactly those of them who share its room."""
        expected: dict[int, set[str]] = {}
        for user in online:
            expected.setdefault(user.room, set()).add(user.name)
        deadline = time.monotonic() + WAIT_S_MAX
        while wrong := [one for one in online if not one.is_settled or one.state.users != expected[one.room]]:
            if time.monotonic() > deadline:
                raise BenchmarkError(f"{len(wrong):,} watchers have a wrong list after {WAIT_S_MAX:g} s")
            await asyncio.sleep(0.25)

    async def _cpu_percent(self) -> dict[str, float]:
        def used() -> dict[str, float]:
            found = {name: group.cpu_s_by_process(name).values() for name in group.processes}
            return {f"{name}/{at}" if at else name: one for name in found for at, one in enumerate(found[name])}

        group = self.cluster.group
        await asyncio.sleep(1)
        before = used()
        await asyncio.sleep(self.sizes.seconds)
        return {name: 100 * (seconds - before[name]) / self.sizes.seconds for name, seconds in used().items()}

    def _report_quiet(self, without: dict[str, float], watched: dict[str, float]) -> None:
        each = ", ".join(f"{name} {without[name]:.1f} -> {watched[name]:.1f}" for name in without)
        added = max(watched[name] - without[name] for name in without)
        self.log(f"% of a core, without and with watchers: {each}")
        self.log(f"quiet rooms add at most {added:.1f} % of a core to a process; the target is {QUIET_PERCENT_MAX:g} %")

    async def move_users(self, what: str, *, after_s: float = 0.0) -> None:
        """Moves the users of e1, which has just failed, to e2."""
        failed_at = time.monotonic()
        gone = set(self.at_e1[::100])
        returning = [user for user in self.at_e1 if user not in gone]
        await asyncio.sleep(after_s)
        await _connect(returning, self.e2)
        back_s = time.monotonic() - failed_at
        late = [user for user in returning if user.subscribed_at > failed_at + GRACE_S - WAY_S]
        self.log(f"{what}: {len(returning):,} users are back after {back_s:.1f} s, {len(late):,} of them too late")
        online = [*self.at_e2, *returning]
        await self.until_listed(online)
        self.log(f"all lists are settled, and lack the {len(gone)} others, after {time.monotonic() - failed_at:.1f} s")
        self.check_events(online, allowed=[*gone, *late])

    def check_events(self, watchers: Sequence[_User], allowed: Iterable[_User]) -> None:
        names = {user.name for user in allowed}
        events = [name for watcher in watchers for name in watcher.events]
        false = sum(name not in names for name in events)
        self.log(f"{len(watchers):,} watchers got {len(events):,} events, {false:,} of them for users who were in time")
        if false:
            raise BenchmarkError("presence had false events")


async def _connect(users: Sequence[_User], port: int) -> None:
    waiting = iter(users)

    async def connect_next() -> None:
        for user in waiting:
            await user.connect(port)

    async with asyncio.timeout(WAIT_S_MAX):
        await asyncio.gather(*(connect_next() for _ in range(CONNECTING_MAX)))


async def _killed(school: _School) -> None:
    await school.fill(measures_quiet=True)
    school.cluster.group.kill("e1")
    await school.move_users("e1 is killed")


async def _frozen(school: _School) -> None:
    await school.fill(measures_quiet=False)
    with school.cluster.group.frozen("e1"):
        await school.move_users("e1 is frozen", after_s=NOTICE_S)


async def _election(school: _School) -> None:
    await school.fill(measures_quiet=False)
    school.cluster.group.kill(await asyncio.to_thread(school.cluster.leader))
    gone, *online = school.users
    await asyncio.sleep(NOTICE_S)
    gone.leave()  # its event comes after any that the election could cause
    await school.until_listed(online)
    school.log("the leader is killed, and one user leaves")
    school.check_events(online, allowed=[gone])


def _run(part: Callable[[_School], Awaitable[None]], sizes: Sizes, log: Log) -> None:
    async def run(school: _School) -> None:
        try:
            await part(school)
        finally:
            for user in school.users:
                user.leave()

    with ExitStack() as stack:
        asyncio.run(run(_School(stack, sizes, log)))


PARTS = {"killed": partial(_run, _killed), "frozen": partial(_run, _frozen), "election": partial(_run, _election)}
