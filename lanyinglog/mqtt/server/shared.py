"""Shared subscriptions: this node is one worker of each consumer group that its clients subscribe to,
in each log that its filter touches (`mqtt.leader.shared_groups`).

It takes a message when one of those clients has room for it, and they take turns. Their PUBACK acknowledges it to the
group. If a client or this node fails first, the group delivers it to another. The worker's id names this node's
incarnation, so that the leader takes the messages of a frozen node back as soon as the log has ended that.

A client is *overdue* while it has held a message for the group's ack timeout, and gets no others then. The node leaves
the group while all its clients are overdue, because the group would otherwise keep handing it those messages.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

import structlog
import trio

from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.server_client import put_back
from lanyinglog.errors import LanyingError
from lanyinglog.format.groups import GroupSettings, new_mqtt_worker_id
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.log.mqtt.log import SessionLog
from lanyinglog.mqtt.protocol.host import SharedJob
from lanyinglog.mqtt.protocol.messages import OutboundMessage
from lanyinglog.mqtt.protocol.names import shared_logs
from lanyinglog.session.internal_client import InternalClient

UNKNOWN_CHECK_S = 0.1
SHARED_CREDIT = 512
"""Messages of one group that this node holds at a time, in flight or prefetched."""
REJOIN_S = 0.5
OVERDUE_CHECK_S = 1.0
LEAVE_S_MAX = 5.0
"""How long a worker without subscribers waits for the leader to confirm its acknowledgements."""
_DEFAULTS = GroupSettings((">",))

log = structlog.get_logger()


class SharedSubscriber(Protocol):
    def has_room(self, group: str) -> bool: ...

    def send_shared(self, group: str, message: OutboundMessage, job: SharedJob) -> None:
        """Sends the client a ``message`` of the shared ``group``, and ends ``job`` when its outcome is known. It must
        not raise.
        """


class _HeldJob:
    """A job that a subscriber has been sent. It is in ``held``, with the time, until it ends."""

    __slots__ = ("_held", "_job")

    def __init__(self, job: SharedJob, held: dict[_HeldJob, float]) -> None:
        self._job, self._held = job, held
        held[self] = trio.current_time()

    def ack(self) -> None:
        self._held.pop(self, None)
        self._job.ack()

    def release(self) -> None:
        self._held.pop(self, None)
        self._job.release()


class _GroupWorker:
    def __init__(self, group: str, log: str, ack_timeout_s: Callable[[], float]) -> None:
        self.group, self.log = group, log
        self.may_join = True
        """False once its log has lost all topics of the group."""
        self.subscribers: dict[SharedSubscriber, dict[_HeldJob, float]] = {}  # each with its jobs, oldest first
        self.ready: dict[SharedSubscriber, None] = {}  # those that may have room, in turn
        self.room = trio.lowlevel.ParkingLot()
        self._ack_timeout_s = ack_timeout_s
        self._scope = trio.CancelScope()

    def stop(self) -> None:
        self._scope.cancel()

    async def run(self, client: InternalClient, sessions: SessionLog) -> None:
        while self.subscribers:
            if not self.may_join or self._are_all_overdue():
                with trio.CancelScope() as self._scope:
                    await self.room.park()
                continue
            try:
                # The log creates and removes the group with its subscriptions. Without filters, joining creates none.
                with suppress(LanyingError), trio.CancelScope() as leaving:
                    bound = (await client.get()).log(self.log)  # only main knows incarnations
                    member = new_mqtt_worker_id(sessions.incarnation) if self.log == MAIN else None
                    async with bound.work_as(member, self.group, credit=SHARED_CREDIT) as jobs:
                        with trio.CancelScope() as self._scope:
                            await self._distribute(jobs)
                        leaving.deadline = trio.current_time() + LEAVE_S_MAX
            except Exception as error:  # a bug here must not stop the node
                log.error("mqtt_failed", why=repr(error), exc_info=error)
            await trio.sleep(REJOIN_S)

    async def _distribute(self, jobs: Jobs) -> None:
        while self.subscribers:
            if self._next_subscriber() is None:
                if self._are_all_overdue():
                    return
                with trio.move_on_after(OVERDUE_CHECK_S):
                    await self.room.park()
                continue
            job = await anext(jobs)
            if (subscriber := self._next_subscriber()) is None:  # another subscription has used the room meanwhile
                put_back(jobs, job)
                continue
            self.ready[subscriber] = self.ready.pop(subscriber)  # moves it to the end of the line
            message = OutboundMessage(job.seq, job.timestamp, job.topic, job.key, job.headers, job.payload)
            subscriber.send_shared(self.group, message, _HeldJob(job, self.subscribers[subscriber]))

    def _next_subscriber(self) -> SharedSubscriber | None:
        while (first := next(iter(self.ready), None)) is not None:
            if first.has_room(self.group) and not self._is_overdue(first):
                break
            del self.ready[first]
        return first

    def _is_overdue(self, subscriber: SharedSubscriber) -> bool:
        sent_at = next(iter(self.subscribers[subscriber].values()), math.inf)
        return trio.current_time() - sent_at >= self._ack_timeout_s()

    def _are_all_overdue(self) -> bool:
        return all(map(self._is_overdue, self.subscribers))


class SharedSubscriptions:
    """Runs one node's workers for the groups of shared subscriptions in ``nursery``, and tells them which clients have
    room.
    """

    def __init__(
        self, nursery: trio.Nursery, client: InternalClient, reader: ReadableLog, sessions: SessionLog
    ) -> None:
        self._sessions = sessions
        self._nursery = nursery
        self._reader = reader
        self._client = client
        self._workers: dict[str, dict[str, _GroupWorker]] = {}  # by group and log
        self._routes: dict[str, Routes] = {}  # by which each group's workers were chosen

    def offer_room(self, group: str, subscriber: SharedSubscriber) -> None:
        """Adds ``subscriber`` to ``group`` if it is new, and notes that it may have room again."""
        if self._routes.get(group) is not self._reader.routes:
            self._choose_workers(group)
        for worker in self._workers[group].values():
            worker.subscribers.setdefault(subscriber, {})
            worker.ready.setdefault(subscriber)
            worker.room.unpark()

    def _choose_workers(self, group: str) -> None:
        routes, known = self._reader.routes, self._reader.group_table.get(group)
        if known is None and group not in self._workers:  # an edge may get its SUBACK before its feed has the group
            self._nursery.start_soon(self._offer_when_known, group)
        workers = self._workers.setdefault(group, {})
        logs = (MAIN,) if known is None else shared_logs(known.settings.filters, routes)
        if known is not None:
            self._routes[group] = routes
        for name in workers.keys() - {*logs, MAIN}:  # main may still have messages from before a log was created
            workers[name].subscribers.clear()
            workers[name].ready.clear()
            workers.pop(name).stop()
        for name in logs:
            if name not in workers:
                workers[name] = _GroupWorker(group, name, lambda: self._ack_timeout_s(group))
                self._nursery.start_soon(workers[name].run, self._client, self._sessions)
        if MAIN in workers:
            workers[MAIN].may_join = MAIN in logs

    async def _offer_when_known(self, group: str) -> None:
        """Lets the subscribers of ``group`` join it in all of its logs, once this process knows those."""
        while group in self._workers and group not in self._reader.group_table:  # noqa: ASYNC110
            await trio.sleep(UNKNOWN_CHECK_S)
        if in_main := self._workers.get(group, {}).get(MAIN):
            for subscriber in list(in_main.subscribers):
                self.offer_room(group, subscriber)

    def _ack_timeout_s(self, group: str) -> float:
        known = self._reader.group_table.get(group)
        return (_DEFAULTS if known is None else known.settings).ack_timeout_s

    def leave(self, group: str, subscriber: SharedSubscriber) -> None:
        workers = self._workers.get(group, {})
        for name, worker in list(workers.items()):
            worker.subscribers.pop(subscriber, None)
            worker.ready.pop(subscriber, None)
            if not worker.subscribers:
                workers.pop(name).stop()
                self._routes.pop(group, None)
        if not workers:
            self._workers.pop(group, None)
