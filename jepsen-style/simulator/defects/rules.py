"""Planted defects in retention rules."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.errors import Trimmed
from lanyinglog.format.retention_rules import Rules
from lanyinglog.machine.rule_holds import RuleHolds
from lanyinglog.machine.rules import RetentionRules
from simulator.defects import Change, defect


@defect("the widest rule decides for a topic", caught_by=["kept messages stay"])
def rules_widest_decides() -> Sequence[Change]:
    deciding = Rules.deciding
    return [(Rules, "deciding", lambda self, pattern: self.get(">") or deciding(self, pattern))]


@defect("a removed rule is forgotten with its watermark", caught_by=["nothing comes back"])
def rules_lose_their_watermark() -> Sequence[Change]:
    def forget_at_once(self: RetentionRules, first_seq: int) -> None:
        self.rules = Rules(rule for rule in self.rules if not rule.is_removed)

    return [(RetentionRules, "forget_removed", forget_at_once)]


@defect("rules do not wait for consumer groups", caught_by=["jobs are held", "dead letters are held"])
def rules_ignore_holds() -> Sequence[Change]:
    return [(RuleHolds, "holds", lambda self: {})]


@defect("a reader is not told that its messages have expired", caught_by=["nothing is skipped"])
def rules_skip_in_silence() -> Sequence[Change]:
    return [(Rules, "check_read", lambda self, filters, *, after, accepted: None)]


@defect("the hint of a reader that spans rules jumps over kept messages", caught_by=["nothing is skipped"])
def rules_hint_at_the_ceiling() -> Sequence[Change]:
    check_read = Rules.check_read

    def always_with_hint(self: Rules, filters: Sequence[str], *, after: int, accepted: int) -> None:
        try:
            check_read(self, filters, after=after, accepted=accepted)
        except Trimmed as error:
            raise Trimmed(error.message, hint=str(self.expiry(filters).ceiling + 1)) from None

    return [(Rules, "check_read", always_with_hint)]
