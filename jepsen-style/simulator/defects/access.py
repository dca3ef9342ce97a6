"""Planted defects in access control: keys, revocations and admitted tokens."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from lanyinglog.log.tokens.revocations import Upkeep
from lanyinglog.machine.tokens.access import Access
from lanyinglog.machine.tokens.revocation import Revocation
from simulator.defects import Change, defect


@defect("a key that was removed is back after a restart", caught_by=["state-machine safety", "snapshots"])
def removed_keys_come_back() -> Sequence[Change]:
    original = Access.take_changes

    def take_changes(self: Access) -> Mapping[bytes, bytes | None]:
        return {place: row for place, row in original(self).items() if row is not None}

    return [(Access, "take_changes", take_changes)]


@defect("a revocation counts from the log's time, which may be far ahead", caught_by=["new tokens are accepted"])
def revoked_by_log_time() -> Sequence[Change]:
    return [(Revocation, "made_ns", lambda self, now_ns: self.times_ns[0])]


@defect("a revocation that was made while the clocks were ahead keeps its time", caught_by=["new tokens are accepted"])
def revocations_uncorrected() -> Sequence[Change]:
    return [(Upkeep, "_corrections", lambda self, access, wall: iter(()))]


@defect("only the node that admitted a token before its iat knows of it", caught_by=["revocations hold"])
def admissions_stay_local() -> Sequence[Change]:
    return [(Upkeep, "to_send", lambda self, access, now, again_s: [])]
