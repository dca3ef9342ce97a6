"""The retention rules of a log and their watermarks (`format.retention_rules`), as a part of the state.

An administrator sets and removes rules. The leader proposes each watermark by its clock, so time enters only through
that choice. Applying it checks the rule and the holds again, because both may have changed since.

A log whose first command raises the feature level to one with rules gets those of `format.default_rules` with that
command. So they take no entry of their own, and no change of leader can come between the two.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from lanyinglog.errors import BadRequest, BadTopic, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.default_rules import DEFAULT_AGE_S, DEFAULT_TOPICS
from lanyinglog.format.levels import LEVEL_MIN, RULES_SINCE
from lanyinglog.format.retention_rules import NO_RULES, RULES_MAX, Rules, TopicRule, contains, overlaps
from lanyinglog.format.topics import check_filter, is_deletion, subject_of
from lanyinglog.machine.retention import LogStart, Retention, check_changes
from lanyinglog.machine.state_part import ApplyContext, OneRow
from lanyinglog.wire.fields import SEQ_MAX


class RuleChange(NamedTuple):
    """A request to give ``topics`` the age ``age_s``, or with ``remove`` to take their rule away."""

    topics: str
    age_s: int | None = None
    remove: bool = False

    def encode(self) -> bytes:
        """The body of the command. Raises `BadRequest` or `BadTopic`."""
        check_filter(self.topics)
        if is_deletion(self.topics):
            raise BadRequest(f"deletions follow the rule of their topic: set that of {subject_of(self.topics)!r}")
        check_changes({"age_s": self.age_s})
        if self.remove and self.age_s is not None:
            raise BadRequest("a rule is either removed or given an age")
        return codec.pack([self.topics, self.age_s, bool(self.remove)])


class Watermark(NamedTuple):
    """The messages of the rule ``topics``, as of its ``revision``, have expired up to ``seq``, which ends a run."""

    topics: str
    revision: int
    seq: int

    def encode(self) -> bytes:
        if type(self.topics) is not str or type(self.revision) is not int or type(self.seq) is not int:
            raise BadRequest("a watermark is a filter and two numbers")
        return codec.pack(list(self))


def _decoded(kind: Any, body: bytes) -> Any:
    """Returns ``body`` as a ``kind``. Raises `BadRequest` for bytes that its ``encode`` does not make."""
    try:
        command = kind(*codec.unpack(body))
        if command.encode() == body:
            return command
    except (ProtocolError, BadTopic, TypeError, ValueError, AttributeError) as error:
        raise BadRequest(f"malformed command for a retention rule: {error}") from error
    raise BadRequest("malformed command for a retention rule")


def check_limits(rules: Rules, limits: Retention) -> None:
    """Raises `BadRequest` if a log with these ``limits`` can't keep what a user's ``rules`` promise."""
    for rule in rules:
        if rule.is_removed or rule.is_default:
            continue
        if limits.messages is not None:
            raise BadRequest(
                f"a log can't have both a limit on messages and a rule, such as that for {rule.topics}: expired"
                " messages would count towards the limit"
            )
        if rule.age_s is not None and limits.age_s is not None and rule.age_s > limits.age_s:
            raise BadRequest(
                f"the rule for {rule.topics} would be longer than the log's own age, which removes every topic: leave"
                " the log without an age, and give that age to the rule for >"
            )


class RetentionRules(OneRow):
    def __init__(self) -> None:
        self.rules = NO_RULES
        self.log_start = LogStart()
        """The part with the log's own limits."""
        self.held_seq: Callable[[str], int] = lambda topics: SEQ_MAX
        """The seq from which the messages of the rule with this filter are held."""

    def check_limits(self, limits: Retention) -> None:
        """Raises `BadRequest` if the log can't have these ``limits`` beside its rules."""
        check_limits(self.rules, limits)

    def adopt_defaults(self, level: int, at: ApplyContext) -> None:
        """Gives a new log its default rules, if the command ``at`` has raised it to a ``level`` that has rules.

        An upgraded or restored log has had a level before, or else it is from before levels, and has messages.
        """
        is_new = at.level == LEVEL_MIN and not at.last_seq
        if is_new and level >= RULES_SINCE:
            rules = (TopicRule(topics, DEFAULT_AGE_S, revision=at.entry, is_default=True) for topics in DEFAULT_TOPICS)
            self.rules, self.changed = Rules(rules), True

    def change(self, body: bytes, at: ApplyContext) -> None:
        """Applies a `RuleChange`. Repeating it changes nothing."""
        change: RuleChange = _decoded(RuleChange, body)
        changed = self._changed_rule(change, at.entry)
        if changed is not None:
            # A removed rule has the age of another, which may be the one that changes.
            others = Rules(rule._replace(revision=at.entry) if rule.is_removed else rule for rule in self.rules)
            rules = others.with_rule(changed)
            check_limits(rules, self.log_start.retention)
            self.rules, self.changed = rules, True

    def _changed_rule(self, change: RuleChange, revision: int) -> TopicRule | None:
        known = self.rules.get(change.topics)
        if known is not None:
            is_same = (known.age_s, known.is_removed) == (change.age_s, change.remove)
            if is_same and not known.is_default:
                return None
            return known._replace(age_s=change.age_s, revision=revision, is_removed=change.remove, is_default=False)
        if change.remove:
            return None
        self._check_new(change.topics)
        outer = self.rules.around(change.topics)
        if outer is None:
            return TopicRule(change.topics, change.age_s, revision=revision)
        # What has expired under the outer rule must not come back.
        return TopicRule(change.topics, change.age_s, outer.watermark, revision, moved_at=outer.moved_at)

    def _check_new(self, topics: str) -> None:
        if len(self.rules) >= RULES_MAX:
            raise BadRequest(f"a log has at most {RULES_MAX} rules: let one filter cover several topics")
        for rule in self.rules:
            is_nested = contains(rule.topics, topics) or contains(topics, rule.topics)
            if not is_nested and overlaps(rule.topics, topics):
                other = f"the rule for {rule.topics}"
                if rule.is_removed:
                    other = f"the removed rule for {rule.topics}, which still hides what it has expired,"
                raise BadRequest(
                    f"{topics} and {other} share some topics, and neither contains the other, so it would be unclear"
                    " which decides"
                )

    def expire(self, body: bytes, at: ApplyContext) -> None:
        """Applies a `Watermark`."""
        mark: Watermark = _decoded(Watermark, body)
        rule = self.rules.get(mark.topics)
        if rule is None or rule.revision != mark.revision:
            raise BadRequest(f"the rule for {mark.topics} has changed since its watermark was chosen")
        if not rule.watermark < mark.seq <= at.last_seq:
            raise BadRequest(f"a watermark of {mark.seq} for {mark.topics}, which has {rule.watermark}")
        if mark.seq >= self.held_seq(rule.topics):
            raise BadRequest(f"a watermark of {mark.seq} for {mark.topics} would remove messages that are held")
        self.rules, self.changed = self.rules.with_rule(rule._replace(watermark=mark.seq, moved_at=at.entry)), True

    def forget_removed(self, first_seq: int) -> None:
        """Forgets the removed rules that hide the same messages from ``first_seq`` on as the rule around them."""
        for topics in self.rules.filters:
            rule = self.rules.get(topics)
            if rule is None or not rule.is_removed:
                continue
            outer = self.rules.around(rule.topics)
            outer_watermark = 0 if outer is None else outer.watermark
            if rule.watermark != outer_watermark and max(rule.watermark, outer_watermark) >= first_seq:
                continue
            rules = self.rules.without(rule.topics)
            if outer is not None:
                moved_at = max(outer.moved_at, rule.moved_at)
                rules = rules.with_rule(outer._replace(moved_at=moved_at))
            self.rules, self.changed = rules, True

    def encode(self) -> bytes:
        return codec.pack([list(rule) for rule in self.rules])

    def decode(self, row: bytes) -> None:
        self.rules = Rules(TopicRule(*fields) for fields in codec.unpack(row))
