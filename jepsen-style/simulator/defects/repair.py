"""Planted defects in scrubbing and in the repair of corrupt entries."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.errors import CorruptEntry
from lanyinglog.log.scrub import Scrub
from lanyinglog.raft.messages import Copy, Wanted
from lanyinglog.raft.repair import Repair
from lanyinglog.store.types import RepairedEntry, entry_crc
from simulator.defects import Change, defect


@defect("the scrub detects no corruption", caught_by=["P9 liveness"])
def scrub_is_blind() -> Sequence[Change]:
    def step(self: Scrub) -> tuple[CorruptEntry | None, int]:
        return None, 0

    return [(Scrub, "step", step)]


@defect("a copy from another node counts as written, but was not", caught_by=["P9 liveness", "no empty writes"])
def mends_are_forgotten() -> Sequence[Change]:
    """The damage stays, and each write that should repair it is empty."""
    begin = Repair.begin_write

    def begin_and_forget(self: Repair) -> tuple[RepairedEntry, ...]:
        begin(self)
        return ()

    return [(Repair, "begin_write", begin_and_forget)]


@defect("a damaged entry is replaced with the one before it", caught_by=["repair restores the original"])
def copies_of_the_neighbour() -> Sequence[Change]:
    answer = Repair.answer

    def answer_wrongly(self: Repair, wanted: Wanted) -> Copy:
        copy, other = answer(self, wanted), answer(self, Wanted(wanted.term, wanted.index - 1))
        if not copy.entries or not other.entries:
            return copy
        entry = other.entries[0]
        wrong = type(entry)(wanted.index, entry.term, entry.command, entry_crc(wanted.index, entry.term, entry.command))
        return Copy(wanted.term, wanted.index, copy.rows, (wrong,))

    return [(Repair, "answer", answer_wrongly)]
