"""Copies the messages that a consumer group has given up to its dead-letter topic, and settles them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Protocol

import structlog
import trio

from lanyinglog.errors import (
    BadBatch,
    LanyingError,
    Lost,
    Trimmed,
    UnknownGroup,
)
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.pending_acks import DeadLetter
from lanyinglog.groups.delivery.ready_queue import LoadedRun
from lanyinglog.groups.group import ActiveGroup
from lanyinglog.groups.group_reader import GroupReader
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.log.proposer import LogProposer
from lanyinglog.machine.commands import KIND_TRANSACTION, join_transaction
from lanyinglog.machine.groups import (
    LETTERS_MAX,
    Group,
    Settlement,
)
from lanyinglog.machine.transaction import Preconditions

DEAD_LETTERS_AT_ONCE = 64
"""Maximum concurrent dead-letter writes per group. Each may be a copy of 1 MiB."""
RETRY_S = 0.5
"""The pause before a write that has failed is tried again."""

_log = structlog.get_logger()


class WritingTerm(Protocol):
    """What the writer needs of `coordinator.CoordinatorTerm`."""

    budget: WorkBudget

    def is_current(self, active: ActiveGroup) -> bool: ...

    def keeps_all_letters(self, group: Group) -> bool: ...

    def charge(self, active: ActiveGroup, messages: int, size: int) -> float: ...

    def schedule_acks(self, active: ActiveGroup) -> None: ...

    async def run_with(self, seq: int, active: ActiveGroup) -> LoadedRun | None: ...

    async def change(self, verb: str, name: str, *values: object) -> None: ...

    async def commit_settlements(self, settlements: Sequence[Settlement]) -> None: ...


class DeadLetterWriter:
    """Writes the dead letters of one group. A group has at most one writer at a time."""

    def __init__(
        self, term: WritingTerm, active: ActiveGroup, proposer: LogProposer, group_reader: GroupReader
    ) -> None:
        self._term = term
        self._active = active
        self._proposer = proposer
        self._group_reader = group_reader
        self._reading = trio.Lock()  # reads are serial, so that later messages of a run find it in the cache

    async def run(self) -> None:
        """Writes the group's dead letters until none is waiting."""
        active = self._active
        while active.dispatcher.has_dead_letters:
            dead_letters = active.take_dead_letters(DEAD_LETTERS_AT_ONCE)
            await self._make_room(len(dead_letters))
            async with trio.open_nursery() as tasks:
                for dead_letter in dead_letters:
                    tasks.start_soon(self._write, dead_letter)

    async def _make_room(self, count: int) -> None:
        """Counts as missed, and then drops, the oldest dead letters that ``count`` new ones could push off the list.

        The state machine would drop them uncounted, and must do the same in every release. The count is committed
        first, so an election in between can only make it too high. A group with ``hold`` drops none: it stops
        delivering, and its list grows by the jobs that are running.
        """
        active = self._active
        name, group = active.dispatcher.name, active.dispatcher.group
        excess = len(group.letters) + count - LETTERS_MAX
        if excess <= 0 or active.is_over or self._term.keeps_all_letters(group):
            return
        oldest = list(islice(group.letters, excess))
        missed = sum(stop - start for start, stop in oldest)
        await self._term.commit_settlements([Settlement(name, group.revision, RangeSet(), missed=missed)])
        if not self._term.is_current(active):  # a newer revision may have ignored the count
            return
        _, end = oldest[-1]
        with suppress(LanyingError):  # the new dead letters then push off the same ones
            await self._term.change("drop", name, 0, end)

    async def _write(self, dead_letter: DeadLetter) -> None:
        """Atomically copies a message to the dead-letter topic and settles it."""
        active = self._active
        dispatcher, seq = active.dispatcher, dead_letter.seq
        is_missed = False
        while not active.is_over:  # in a new revision, the message is rejected or fails once more
            try:
                async with self._reading:
                    await self._term.budget.spend(32)
                    found = await self._term.run_with(seq, active)
                    batch, topic = None, ""
                    if found is not None:
                        topic = found.run.topic
                        batch = await self._group_reader.dead_letter(found, dispatcher.name, dead_letter)
                    del found  # the run has up to 64 MiB, and many dead letters wait for their commits at once
                    if batch is not None:
                        wait_s = self._term.charge(active, 1, len(batch))
                        if wait_s:
                            await trio.sleep(wait_s)
                # After a purge in the meantime, the search for copies might miss this one.
                if batch is not None and not self._group_reader.is_purged(topic, seq):
                    preconditions = Preconditions(
                        [(dispatcher.name, dispatcher.group.revision, seq)], is_dead_letter=True
                    ).encode()
                    await self._proposer.commit(KIND_TRANSACTION, join_transaction(preconditions, batch), messages=1)
                else:
                    is_missed = True
            except (Trimmed, BadBatch) as error:  # removed by retention, or malformed by its producer
                _log.warning("dead_letter_not_made", group=dispatcher.name, seq=seq, why=error.message)
                is_missed = True
            except (Lost, UnknownGroup):
                pass  # an earlier attempt succeeded, the message is deleted, or the group is gone
            except LanyingError as error:
                _log.warning("dead_letter_waits", group=dispatcher.name, seq=seq, why=error.message)
                await trio.sleep(RETRY_S)
                continue
            active.dead_lettered(dead_letter, is_missed=is_missed)
            self._term.schedule_acks(active)
            return
