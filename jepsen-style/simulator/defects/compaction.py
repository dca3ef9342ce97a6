"""Planted defects in compaction and in the cleaning of blocks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from lanyinglog.log.cleaner import Cleaner
from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine.compaction import RetentionState
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.raft import snapshots
from lanyinglog.raft.block_copies import splice_of
from simulator.defects import Change, defect


@defect(
    "compaction leaves out all topics up to the last hidden seq",
    caught_by=["blocks keep messages", "index equals scan"],
)
def compaction_loses_kept_messages() -> Sequence[Change]:
    def keeps(self: RetentionState, topic: str, last_seq: int) -> bool:
        return last_seq >= self.first_seq and last_seq > max([self.purged.rules.highest, *self.purged.filters.values()])

    return [(RetentionState, "keeps", keeps)]


@defect("the cleaner overlooks purged messages in blocks", caught_by=["hidden messages are erased"])
def cleaner_keeps_purged_messages() -> Sequence[Change]:
    return [(Cleaner, "_has_hidden", lambda self, block: False)]


@defect(
    "a purge is forgotten when its entries are compacted", caught_by=["index equals scan", "hidden messages are erased"]
)
def compaction_resurrects_purged_messages() -> Sequence[Change]:
    apply = StateMachine.apply

    def apply_and_forget(self: StateMachine, index: int, command: bytes) -> Any:
        applied = apply(self, index, command)
        if self.compaction.requested_at == index:
            self.purges.purged = Purged(rules=self.rules.rules)
        return applied

    return [(StateMachine, "apply", apply_and_forget)]


@defect(
    "a node reads a peer's blocks before it knows what they lack",
    caught_by=["blocks keep messages", "index equals scan", "state-machine safety"],
)
def blocks_are_read_too_early() -> Sequence[Change]:
    def without_applied(copy: Any, last_seq: int) -> Any:
        splice = splice_of(copy, last_seq)
        return splice and replace(splice, peer_applied=0)

    return [(snapshots, "splice_of", without_applied), (Trimmer, "awaits_peer_state", property(lambda self: False))]
