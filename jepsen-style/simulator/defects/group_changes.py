"""Planted defects in changes of consumer groups and in cancellations. Only seeds with such changes can catch them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from lanyinglog.format.ranges import RangeSet
from lanyinglog.machine import groups
from lanyinglog.machine.delayed import DelayedBatches
from lanyinglog.machine.groups import Group, Groups
from lanyinglog.machine.state_part import ApplyContext
from simulator.defects import Change, Crash, defect


def _after(*verbs: str, **values: Any) -> Change:
    """Makes the commands ``verbs`` leave their group with the fields ``values``, which are functions of the group."""
    originals = groups._CHANGES

    def change(verb: str, self: Groups, name: str, at: ApplyContext, *arguments: Any) -> None:
        originals[verb](self, name, at, *arguments)
        group = self.table[name]
        self.table[name] = replace(group, **{field: make(group) for field, make in values.items()})

    return groups, "_CHANGES", {**originals, **{verb: partial(change, verb) for verb in verbs}}


@defect("workers keep the jobs that they received before a seek", caught_by=["exactly once per seek"])
def claims_survive_a_seek() -> Sequence[Change]:
    return [_after("seek", "seek_back", sought_at=lambda group: 0)]


@defect("a seek back finishes all earlier jobs", caught_by=["a seek back finishes no job"])
def seek_back_finishes_jobs() -> Sequence[Change]:
    def seek_back(self: Groups, name: str, at: ApplyContext, start: int, id: int, redriven: Sequence[int]) -> None:
        self._seek(name, at, start, id)

    return [(groups, "_CHANGES", {**groups._CHANGES, "seek_back": seek_back})]


@defect("a change of a group's options resets its progress", caught_by=["progress is kept"])
def change_resets_progress() -> Sequence[Change]:
    return [_after("set", done=lambda group: RangeSet([(0, 1)]))]


@defect(
    "a worker that names a group's earlier options is rejected", caught_by=[Crash("BadRequest: the group 'moved' has")]
)
def old_options_are_rejected() -> Sequence[Change]:
    return [(Group, "check_options", lambda self, name, options: self.settings.check_same(name, options))]


@defect("a cancellation that comes too late reports success", caught_by=["a cancellation has one outcome"])
def late_cancel_succeeds() -> Sequence[Change]:
    note = DelayedBatches.note_outcome
    return [(DelayedBatches, "note_outcome", lambda self, key, first_seq, level: note(self, key, 0, level))]
