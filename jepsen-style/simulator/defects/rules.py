"""Planted defects in retention rules."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.format.retention_rules import Expiry, Rules
from lanyinglog.machine.rule_holds import RuleHolds
from lanyinglog.machine.rules import RetentionRules
from simulator.defects import Change, defect


@defect("the widest rule decides for a topic", caught_by=["kept messages stay"])
def rule_of_all_decides() -> Sequence[Change]:
    deciding = Rules.deciding
    return [(Rules, "deciding", lambda self, pattern: self.get(">") or deciding(self, pattern))]


@defect("a removed rule is forgotten with its watermark", caught_by=["nothing comes back"])
def rule_takes_its_watermark() -> Sequence[Change]:
    def forget_at_once(self: RetentionRules, first_seq: int) -> None:
        self.rules = Rules(rule for rule in self.rules if not rule.is_removed)

    return [(RetentionRules, "forget_removed", forget_at_once)]


@defect("rules do not wait for consumer groups", caught_by=["jobs are held", "dead letters are held"])
def rule_ignores_holds() -> Sequence[Change]:
    return [(RuleHolds, "holds", lambda self: {})]


@defect("a reader is not told that its messages have expired", caught_by=["nothing is skipped"])
def rule_skips_in_silence() -> Sequence[Change]:
    return [(Rules, "check_read", lambda self, filters, *, after, accepted: None)]


@defect("the hint of a reader that spans rules jumps over kept messages", caught_by=["nothing is skipped"])
def rule_hints_at_the_ceiling() -> Sequence[Change]:
    expiry = Rules.expiry

    def ceiling_only(self: Rules, filters: Sequence[str]) -> Expiry:
        ceiling = expiry(self, filters).ceiling
        return Expiry(ceiling, ceiling)

    return [(Rules, "expiry", ceiling_only)]
