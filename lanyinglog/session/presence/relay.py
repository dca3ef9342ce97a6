"""Tells all processes which topics are watched, and passes their users on to the processes that watch them.

It has only what its links have told it. So a new leader's relay starts empty, and the users of a process leave with its
link. Neither is an event for a watcher, because the grace period is applied after the relay (`lists`).
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import trio

from lanyinglog.errors import LanyingError, NoLeader
from lanyinglog.session.presence.local_users import is_first_or_last
from lanyinglog.session.send_queue import SendQueue
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.presence import PresenceRelayed, PresenceReport, PresenceRow, PresenceStep, take_rows

TICK_S = 0.1
"""Changes are sent in batches, at this interval."""
HEARTBEAT_TICKS = 10
SILENT_TICKS = 30
"""A link ends when it has been silent for this long. Ticks, so that a pause of the listening process does not count."""
FRAMES_AT_ONCE = 10
"""For one link in one tick."""
QUEUED_ROWS_MAX = 2_000_000
"""A link that is further behind is closed."""


@dataclass(slots=True, eq=False)
class LinkedProcess:
    send_queue: SendQueue
    request: int
    end: Callable[[LanyingError], None]
    rows: deque[PresenceRow] = field(default_factory=deque)
    users: dict[str, set[str]] = field(default_factory=dict)  # by topic
    ticks_left: int = SILENT_TICKS
    ticks_unsent: int = HEARTBEAT_TICKS


@dataclass(slots=True)
class _WatchedTopic:
    watchers: set[LinkedProcess] = field(default_factory=set)
    processes: Counter[str] = field(default_factory=Counter)  # how many have each user


class PresenceRelay:
    """Passes the users of watched topics from each linked process on to those that watch them.

    The caller runs `run`.
    """

    def __init__(self) -> None:
        self._processes: dict[LinkedProcess, None] = {}
        self._topics: dict[str, _WatchedTopic] = {}
        self._first_link = trio.lowlevel.ParkingLot()

    def add(self, process: LinkedProcess) -> None:
        self._processes[process] = None
        process.rows.extend((PresenceStep.WATCH, topic, "") for topic in self._topics)
        self._first_link.unpark()

    def discard(self, process: LinkedProcess) -> None:
        if process in self._processes:
            del self._processes[process]
            for topic in list(self._topics):
                self._forget_users(process, topic)
                self._unwatch(process, topic)

    def receive(self, process: LinkedProcess, report: PresenceReport) -> None:
        if process not in self._processes:
            return
        process.ticks_left = SILENT_TICKS * report.patience
        for step, topic, user in report.rows:
            if step == PresenceStep.WATCH:
                self._watch(process, topic)
            elif topic not in self._topics:  # its last watcher left while the row was on its way
                continue
            elif step == PresenceStep.UNWATCH:
                self._unwatch(process, topic)
            elif step == PresenceStep.BEGIN:
                self._forget_users(process, topic)
            elif step == PresenceStep.JOIN and user not in process.users.setdefault(topic, set()):
                process.users[topic].add(user)
                self._count(topic, user, 1)
            elif step == PresenceStep.LEAVE and user in process.users.get(topic, ()):
                process.users[topic].remove(user)
                self._count(topic, user, -1)

    def _watch(self, process: LinkedProcess, topic: str) -> None:
        if topic not in self._topics:
            self._topics[topic] = _WatchedTopic()
            _tell(self._processes, (PresenceStep.WATCH, topic, ""))
        self._topics[topic].watchers.add(process)
        process.rows.append((PresenceStep.BEGIN, topic, ""))
        process.rows.extend((PresenceStep.JOIN, topic, user) for user in self._topics[topic].processes)

    def _unwatch(self, process: LinkedProcess, topic: str) -> None:
        self._topics[topic].watchers.discard(process)
        if not self._topics[topic].watchers:
            del self._topics[topic]
            for reporter in self._processes:
                reporter.users.pop(topic, None)
            _tell(self._processes, (PresenceStep.UNWATCH, topic, ""))

    def _forget_users(self, process: LinkedProcess, topic: str) -> None:
        for user in process.users.pop(topic, ()):
            self._count(topic, user, -1)

    def _count(self, topic: str, user: str, change: int) -> None:
        if is_first_or_last(self._topics[topic].processes, user, change):
            _tell(self._topics[topic].watchers, (PresenceStep.JOIN if change > 0 else PresenceStep.LEAVE, topic, user))

    async def run(self) -> None:
        """Sends the rows, and ends silent links, until cancelled."""
        while True:
            if not self._processes:
                await self._first_link.park()
            await trio.sleep(TICK_S)
            for process in list(self._processes):
                process.ticks_left -= 1
                process.ticks_unsent += 1
                if process.ticks_left <= 0 or len(process.rows) > QUEUED_ROWS_MAX:
                    self.discard(process)
                    process.end(NoLeader("this link for presence was silent, or too far behind"))
                elif process.rows or process.ticks_unsent >= HEARTBEAT_TICKS:
                    await self._send(process)

    async def _send(self, process: LinkedProcess) -> None:
        for _ in range(FRAMES_AT_ONCE):
            if process in self._processes and process.send_queue.has_capacity:
                relayed = PresenceRelayed(take_rows(process.rows))
                process.send_queue.put_reply(to_frame(relayed, process.request))
                process.ticks_unsent = 0
            if not process.rows:
                return
            await trio.lowlevel.checkpoint()


def _tell(processes: Iterable[LinkedProcess], row: PresenceRow) -> None:
    for process in processes:
        process.rows.append(row)
