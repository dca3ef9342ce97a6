"""Planted defects in compaction and in the cleaning of blocks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.log import cut_runs, trimmer
from lanyinglog.log.cleaner import Cleaner
from lanyinglog.log.conditions.deletion_check import DeletionCheck
from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.raft import snapshots
from lanyinglog.raft.block_copies import splice_of
from lanyinglog.store.blocks import KeptRun
from simulator.defects import Change, defect


@defect(
    "compaction leaves out all topics up to the last hidden seq",
    caught_by=["blocks keep messages", "index equals scan"],
)
def compaction_loses_kept_messages() -> Sequence[Change]:
    def cleaned_run(run: KeptRun, purged: Purged) -> KeptRun | None:
        if run.last_seq <= max([purged.rules.highest, *purged.filters.values()]):
            return None
        return cut_runs.cleaned_run(run, purged)

    return [(trimmer, "cleaned_run", cleaned_run)]


@defect("the leader does not check the topic of a deleted message", caught_by=["a deletion names its topic"])
def deletions_are_not_checked() -> Sequence[Change]:
    return [(DeletionCheck, "next_page", lambda self: None)]


@defect("a block keeps a run whole unless all its messages are deleted", caught_by=["hidden messages are erased"])
def deleted_messages_are_not_blanked() -> Sequence[Change]:
    return [(DecodedRun, "is_blank", lambda self, index: True)]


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
