"""What a leader knows of the holds on retention, beyond the replicated state.

A group holds from its first unsettled message, whatever its topic, until the leader has moved it past those of other
topics (`groups.holding`). Only a hold that remains after that is reported.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from lanyinglog.machine.rule_holds import Hold
from lanyinglog.wire.fields import SEQ_MAX


@dataclass(slots=True)
class HoldReport:
    """Its keys are the filters of rules. None stands for the log's own limits."""

    wanted_seqs: dict[str, int] = field(default_factory=dict)
    """Where the messages of each rule would begin by its age alone."""
    verified_seqs: dict[str | None, int] = field(default_factory=dict)
    """A group that holds a message before this seq is known to need it."""
    held_rules: dict[str, Hold] = field(default_factory=dict)
    """The holds that keep messages beyond the age of their rule."""
    current_revisions: dict[str, int] = field(default_factory=dict)
    """The revision of each rule whose watermark waits neither for a hold nor for the clock (`log.watermarks`)."""
    needs_space: bool = False
    """Whether a disk is full while the log is above its limit on bytes (`log.compaction_plan`)."""

    def is_verified(self, topics: str | None, held_seq: int) -> bool:
        """Whether a hold from ``held_seq`` on is not only on messages of other topics."""
        return held_seq < self.verified_seqs.get(topics, SEQ_MAX)
