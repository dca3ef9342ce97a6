"""Reads the logs other than ``main`` for one MQTT connection, each in a task of its own.

A log that can't be read ends no connection. Its task tries again, and goes on where it was.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

import trio

from lanyinglog.access.memberships import UserRooms
from lanyinglog.errors import LanyingError, NoLeader
from lanyinglog.format.routes import LogRoute
from lanyinglog.log.cursor import check_leader
from lanyinglog.log.mqtt.log import SessionLog
from lanyinglog.mqtt.protocol.host import LogEnd
from lanyinglog.mqtt.protocol.routed_delivery import LogDelivery
from lanyinglog.mqtt.server.cursor import SessionCursor
from lanyinglog.session.context import ServerContext
from lanyinglog.session.log_leases import LogLease, removed

RETRY_S = 1.0
"""The mean pause after a log could not be read."""
END_S_MAX = 5.0
"""How long SUBSCRIBE waits for the leader of a log. It allows for an election."""
END_RETRY_S = 0.1

Guard = Callable[..., None]
"""Calls a function with arguments, and contains its bugs."""


class _LogReader:
    def __init__(self, main: ServerContext, delivery: LogDelivery, guarded: Guard, rooms: UserRooms | None) -> None:
        self.delivery = delivery
        self.cursor: SessionCursor | None = None
        self.scope = trio.CancelScope()
        self._main, self._guarded, self._rooms = main, guarded, rooms
        self._parked = trio.lowlevel.ParkingLot()
        self._is_woken = False

    def wake(self) -> None:
        self._is_woken = True
        self._parked.unpark()

    async def run(self, on_bug: Callable[[Exception], None]) -> None:
        with self.scope:
            try:
                while True:
                    with suppress(LanyingError):
                        await self._follow()
                    await trio.sleep(random.uniform(0.5, 1.5) * RETRY_S)
            except Exception as error:
                on_bug(error)

    async def _follow(self) -> None:
        with trio.CancelScope() as scope, _lease(self._main, self.delivery.route, scope.cancel) as lease:
            try:
                await self._read(await lease.opened())
            finally:
                if self.cursor is not None:
                    self.cursor.close()
                self.cursor = None

    async def _read(self, context: ServerContext) -> None:
        reader, delivery = context.reader, self.delivery
        check_leader(reader)
        lineage = reader.lineage
        delivery.enter(lineage)
        if delivery.connected_ns is not None:
            last_seq = reader.last_seq
            connected_seq = max(await reader.seq_at_time(delivery.connected_ns), reader.first_seq)
            delivery.set_connected(min(last_seq, connected_seq - 1))
        self.cursor = SessionCursor(context, delivery, partial(self._guarded, delivery.offer), self.wake, self._rooms)
        self.cursor.eras = lineage
        while True:
            self._is_woken = False
            check_leader(reader)
            if await self.cursor.step() or self._is_woken:
                await trio.lowlevel.checkpoint()
            else:
                await self._parked.park()


class RoutedCursors:
    """Runs a task in ``nursery`` for each log other than ``main`` that one connection reads."""

    def __init__(
        self,
        main: ServerContext,
        nursery: trio.Nursery,
        guarded: Guard,
        on_bug: Callable[[Exception], None],
        rooms: UserRooms | None,
    ) -> None:
        self._main, self._nursery, self._guarded, self._on_bug = main, nursery, guarded, on_bug
        self._rooms = rooms
        self._readers: dict[LogDelivery, _LogReader] = {}
        self._deliveries: Mapping[str, LogDelivery] = {}

    def __iter__(self) -> Iterator[SessionCursor]:
        return (reader.cursor for reader in self._readers.values() if reader.cursor is not None)

    def serve(self, deliveries: Mapping[str, LogDelivery]) -> None:
        """Reads exactly ``deliveries``, and has those go on that have waited for the connection."""
        if deliveries is not self._deliveries:
            self._deliveries = deliveries
            for gone in self._readers.keys() - deliveries.values():
                reader = self._readers.pop(gone)
                reader.scope.cancel()
                if reader.cursor is not None:
                    reader.cursor.leave()
            for delivery in deliveries.values():
                if delivery not in self._readers:
                    self._readers[delivery] = _LogReader(self._main, delivery, self._guarded, self._rooms)
                    self._nursery.start_soon(self._readers[delivery].run, self._on_bug)
        for reader in self._readers.values():
            if reader.cursor is not None and not reader.cursor.is_waiting:
                reader.wake()


async def find_ends(
    main: ServerContext, sessions: SessionLog, routes: Sequence[LogRoute]
) -> dict[str, LogEnd | LanyingError]:
    """The end of each log by its id, as its leader confirms it, or why that is not known."""
    ends: dict[str, LogEnd | LanyingError] = {}

    async def find(route: LogRoute) -> None:
        ends[route.id] = NoLeader("it does not answer")
        while True:
            try:
                ends[route.id] = await _end_of(main, sessions, route)
                return
            except LanyingError as error:
                ends[route.id] = error
            await trio.sleep(END_RETRY_S)

    with trio.move_on_after(END_S_MAX):
        async with trio.open_nursery() as tasks:
            for route in routes:
                tasks.start_soon(find, route)
    return ends


async def _end_of(main: ServerContext, sessions: SessionLog, route: LogRoute) -> LogEnd:
    with _lease(main, route) as lease:
        context = await lease.opened()
        await sessions.wait_forwarded(route.id)  # or a retained message that was acknowledged would come twice
        last_seq = await context.proposer.newest_seq()
        await context.reader.wait_beyond(last_seq - 1)  # then it has the era of that seq
        return LogEnd(context.reader.lineage, last_seq)


def _lease(main: ServerContext, route: LogRoute, on_end: Callable[[], None] = lambda: None) -> LogLease[ServerContext]:
    """Leases the log of ``route``. Raises `UnknownLog` if that log is removed, even if another has its name now."""
    lease = main.logs.lease(route.name, lambda error: on_end())
    if lease.route.id != route.id:
        lease.release()
        raise removed(route.name)
    return lease
