"""Planted defects in `lanyinglog.log.loop`: when a write counts, who is notified, and when the loop steps."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import structs

from lanyinglog.log.loop import Loop, Ready
from lanyinglog.raft.disk_watch import DiskWatch
from lanyinglog.session.subscription import ServedSubscription
from lanyinglog.store.types import Writes
from simulator.defects import Change, Crash, defect

JUST_COMMITTED = 5
"""Messages that one commit may have brought."""


def _each_ready(change: Callable[[Ready], Ready]) -> Sequence[Change]:
    """Passes the answer of every step through ``change``."""
    original = Loop.step

    def step(self: Loop, now: float, wall_ns: int, *, due: bool = False) -> Ready:
        return change(original(self, now, wall_ns, due=due))

    return [(Loop, "step", step)]


@defect(
    "a write counts as soon as it begins, and messages that should wait for it leave",
    caught_by=["durable is on disk", "sync before send"],
)
def counts_a_write_at_its_begin() -> Sequence[Change]:
    next_write, written = Loop.next_write, Loop.written

    def early(self: Any, now: float) -> Writes | None:
        writes = next_write(self, now)
        if writes is not None and not self.core.storage_full:
            self.core.end_write(writes, now)
            self.simulated_counted = writes
        return writes

    def count_once(self: Any, writes: Writes, now: float, *, has_space: bool) -> None:
        if getattr(self, "simulated_counted", None) is not writes:
            written(self, writes, now, has_space=has_space)
            return
        self._writes, self._writing = None, False
        self.installing = self.core.replica.installed

    return [(Loop, "next_write", early), (Loop, "written", count_once)]


@defect("a write counts although the disk was full", caught_by=["sync before send", "durable is on disk"])
def counts_a_refused_write() -> Sequence[Change]:
    return [(Loop, "refused", lambda self, writes, now: self.written(writes, now, has_space=False))]


@defect("a write is never tried again after a full disk", caught_by=[Crash("AssertionError: one write at a time")])
def forgets_a_refused_write() -> Sequence[Change]:
    def refused(self: Loop, writes: Writes, now: float) -> None:
        self._writes, self._writing = None, False
        self._note_space(False, now)

    return [(Loop, "refused", refused)]


@defect("entries from a leader count as written, but nobody writes them", caught_by=["P9 liveness"])
def forgets_what_was_heard() -> Sequence[Change]:
    original = Loop.heard

    def heard(self: Loop) -> None:
        original(self)

    return [(Loop, "heard", heard)]


@defect("a second write begins while one is under way", caught_by=[Crash("AssertionError: one write at a time")])
def writes_twice_at_once() -> Sequence[Change]:
    original = Loop.next_write

    def next_write(self: Loop, now: float) -> Writes | None:
        if self._writing and self.core.replica.journal.dirty:
            return self._take()
        return original(self, now)

    return [(Loop, "next_write", next_write)]


@defect("a disk that has free space again still counts as full", caught_by=["P9 liveness"])
def full_for_ever() -> Sequence[Change]:
    original = Loop._note_space

    def note_room(self: Loop, has_space: bool, now: float) -> None:
        original(self, has_space and not self.core.storage_full, now)

    return [(Loop, "_note_space", note_room)]


@defect("a step that writes nothing forgets the next deadline", caught_by=["P9 liveness"])
def forgets_the_deadline() -> Sequence[Change]:
    original = Loop.deadline.fget
    assert original is not None
    return [(Loop, "deadline", property(lambda self: original(self) if self._writing else math.inf))]


@defect("a step that sends messages forgets to settle batches", caught_by=["P9 liveness"])
def forgets_who_was_settled() -> Sequence[Change]:
    return _each_ready(lambda ready: structs.replace(ready, settled=()) if ready.messages else ready)


@defect("the old log continues beside the snapshot that has replaced it", caught_by=["P9 liveness"])
def goes_on_beside_a_snapshot() -> Sequence[Change]:
    original = Loop.written

    def written(self: Loop, writes: Writes, now: float, *, has_space: bool) -> None:
        original(self, writes, now, has_space=has_space)
        self.installing = False

    return [(Loop, "written", written)]


@defect("after a snapshot the loop continues with the old log", caught_by=["P9 liveness"])
def keeps_the_old_log() -> Sequence[Change]:
    def installed(self: Loop, core: Any, now: float, wall_ns: int) -> None:
        core.advance(now, wall_ns)
        self.installing = False

    return [(Loop, "installed", installed)]


@defect(
    "a subscriber joins those that have read everything, although a commit has just brought more",
    caught_by=["P2 continuity"],
)
def joins_during_a_commit() -> Sequence[Change]:
    original = ServedSubscription.start

    def start(self: ServedSubscription, *, may_read: bool) -> None:
        if 0 < self.reader.last_seq - self.after <= JUST_COMMITTED:
            self._join_hub(self)
        else:
            original(self, may_read=may_read)

    return [(ServedSubscription, "start", start)]


@defect("a leader whose disk hangs goes on leading", caught_by=["a leader that can't write hands over"])
def leads_without_disk() -> Sequence[Change]:
    return [(DiskWatch, "must_step_down", False)]


@defect(
    "a leader blames its disk although those of its followers are as slow", caught_by=["equal disks cause no election"]
)
def blames_equal_disk() -> Sequence[Change]:
    return [
        (DiskWatch, "must_step_down", property(lambda self: self.is_stalled and bool(self._ahead()))),
        (DiskWatch, "_ahead", lambda self: sorted(self._guard.voters - {self._guard.node})),
    ]
