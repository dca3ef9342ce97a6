"""Planted defects in the way in which consumer groups hold back retention."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from lanyinglog.groups import holding
from lanyinglog.groups.holding import HoldingGroups
from lanyinglog.machine.groups import Group, Groups
from lanyinglog.wire.fields import SEQ_MAX
from simulator.defects import Change, defect


@defect("retention does not wait for unfinished jobs", caught_by=["jobs are held"])
def hold_ignores_jobs() -> Sequence[Change]:
    return [(Group, "oldest_needed", lambda self, first_seq: self.letters.next_member(first_seq) or SEQ_MAX)]


@defect("retention does not wait for jobs that have failed, or are redriven", caught_by=["jobs are held"])
def hold_ignores_retries() -> Sequence[Change]:
    return [(Group, "oldest_job", lambda self, first_seq: self.done.next_missing(first_seq))]


@defect("retention does not wait for pending dead letters", caught_by=["dead letters are held"])
def hold_ignores_letters() -> Sequence[Change]:
    return [(Group, "oldest_needed", lambda self, first_seq: self.oldest_job(first_seq))]


@defect("the groups of an upgraded log stay without hold", caught_by=["jobs are held", "dead letters are held"])
def hold_is_not_adopted() -> Sequence[Change]:
    return [(Groups, "adopt_default_hold", lambda self, at: None)]


@defect("the leader skips the first matching message for a group without workers", caught_by=["nothing is lost"])
def hold_skips_a_job() -> Sequence[Change]:
    first_matching = holding.first_matching

    async def one_later(*arguments: Any) -> int | None:
        seq = await first_matching(*arguments)
        if seq is None:
            return None
        return seq + 1

    return [(holding, "first_matching", one_later)]


@defect("a group without workers holds the messages of other topics", caught_by=["retention goes on"])
def hold_never_ends() -> Sequence[Change]:
    async def nothing(self: HoldingGroups, groups: object) -> None:
        return None

    return [(HoldingGroups, "_advance_unread", nothing)]
