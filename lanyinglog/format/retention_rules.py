"""Retention rules, which give some topics of a log their own age, and what they mean for a reader.

A rule is a filter with an age, or with none. Two rules overlap only if one contains the other, so each topic has one
narrowest rule, and that decides. It also decides for the deletions of the topic's messages.
Its *watermark* is the seq up to which the messages of its topics have expired.

A reader's filters may span several rules. The lowest of their watermarks is its *floor*: it can jump there without
missing a message that remains. The highest is its *ceiling*: below that it may have missed one.

Invariants

1. The watermark of a topic never falls, whatever rules are set or removed.
2. A watermark is the last seq of a run, so a run has expired as a whole or not at all.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from lanyinglog.errors import Trimmed
from lanyinglog.format.topics import covers, is_named_only, subject_of

RULES_MAX = 256
ALL_TOPICS = ">"
"""As a rule, it matches reserved topics and replies too. No other filter that begins with a wildcard does."""
ANY_EXPIRY = (1 << 53) - 1
"""As ``accepted``: the reader takes the messages that remain, whatever has expired. JavaScript can send this number."""
_CACHED_MAX = 4_096


class TopicRule(NamedTuple):
    """The messages of ``topics`` expire after ``age_s``, or with None only by the log's own limits."""

    topics: str
    age_s: int | None
    watermark: int = 0
    revision: int = 0
    """Changes with the age, so that a watermark which was chosen by an earlier age is refused."""
    is_removed: bool = False
    """A removed rule has the age of the rule around it, and stays until it makes no difference."""
    moved_at: int = 0
    """The index of the entry that last moved the watermark."""
    is_default: bool = False
    """Whether the log began with it, and no user has set or removed it since (`format.default_rules`)."""


class Expiry(NamedTuple):
    """The lowest and the highest watermark that concern some filters. The log's own start is not in them."""

    floor: int
    ceiling: int


def contains(rule: str, inner: str) -> bool:
    """Whether the filter of a ``rule`` matches every topic that the topic or filter ``inner`` matches."""
    if rule == ALL_TOPICS:
        return True
    if rule[0] == "*" and is_named_only(inner):
        return False
    return covers(rule, inner)


def overlaps(rule: str, pattern: str) -> bool:
    """Whether the filter of a ``rule`` matches a topic that a reader gets with the filter ``pattern``."""
    if rule == ALL_TOPICS:
        return True
    if is_named_only(rule) != is_named_only(pattern):
        return False
    ours, theirs = rule.split("."), pattern.split(".")
    for own, other in zip(ours, theirs, strict=False):
        if ">" in (own, other):
            return True
        if own != other and "*" not in (own, other):
            return False
    return len(ours) == len(theirs)


class Rules:
    """A log's rules. Immutable, so that threads can read it, and a change shows as another object."""

    def __init__(self, rules: Iterable[TopicRule] = ()) -> None:
        self._by_topics = {rule.topics: rule for rule in sorted(rules)}
        self.highest = max((rule.watermark for rule in self), default=0)
        """No message after this seq has expired."""
        self.filters = tuple(self._by_topics)
        self._layout = _layout_of(self.filters)

    def __reduce__(self) -> tuple[type[Rules], tuple[list[TopicRule]]]:
        """Copies only the rules. The layout's caches are shared, and can't be pickled."""
        return Rules, (list(self),)

    def __bool__(self) -> bool:
        return bool(self._by_topics)

    def __len__(self) -> int:
        return len(self._by_topics)

    def __iter__(self) -> Iterator[TopicRule]:
        return iter(self._by_topics.values())

    def get(self, topics: str) -> TopicRule | None:
        """The rule with exactly this filter."""
        return self._by_topics.get(topics)

    def with_rule(self, rule: TopicRule) -> Rules:
        return Rules({**self._by_topics, rule.topics: rule}.values())

    def without(self, topics: str) -> Rules:
        return Rules(rule for rule in self if rule.topics != topics)

    def deciding(self, pattern: str) -> TopicRule | None:
        """The narrowest rule that contains the topic or filter ``pattern``."""
        topics = self._layout.narrowest(pattern)
        return None if topics is None else self._by_topics[topics]

    def around(self, topics: str) -> TopicRule | None:
        """The narrowest other rule that contains the rule ``topics``."""
        outer = self._layout.around(topics)
        return None if outer is None else self._by_topics[outer]

    def age_of(self, rule: TopicRule) -> int | None:
        """The age that is in effect for ``rule``."""
        if not rule.is_removed:
            return rule.age_s
        outer = self.around(rule.topics)
        return None if outer is None else self.age_of(outer)

    def watermark_of(self, topic: str) -> int:
        """The seq up to which ``topic`` has expired, or 0."""
        rule = self.deciding(topic)
        return 0 if rule is None else rule.watermark

    def concerning(self, filters: Iterable[str]) -> set[str | None]:
        """The filters of the rules that decide for a topic of ``filters``. None stands for topics without a rule."""
        return {topics for pattern in filters for topics in self._layout.concerning(pattern)}

    def expiry(self, filters: Sequence[str]) -> Expiry:
        if not self.highest or not filters:
            return Expiry(0, 0)
        return self.expiry_of(self.concerning(filters))

    def expiry_of(self, concerned: Iterable[str | None]) -> Expiry:
        """Like `expiry`, for a result of `concerning`."""
        marks = [0 if topics is None else self._by_topics[topics].watermark for topics in concerned]
        return Expiry(min(marks), max(marks))

    def check_read(self, filters: Sequence[str], *, after: int, accepted: int) -> None:
        """Raises `Trimmed` if a message of ``filters`` after the seq ``after`` may have expired.

        Below the floor, the error has a hint, at which the reader can go on without missing a message that remains.
        From the floor on it has none, and is not raised if the reader has ``accepted`` expiry up to its ceiling.
        """
        if after >= self.highest or accepted >= ANY_EXPIRY:
            return
        floor, ceiling = self.expiry(filters)
        if after < floor:
            message = f"message {after + 1} is no longer retained: these topics begin at {floor + 1}"
            raise Trimmed(message, hint=str(floor + 1))
        if max(after, accepted) < ceiling:
            raise Trimmed(
                f"messages of some of these topics have expired, up to seq {ceiling}, and others remain: read with"
                " skip_expired to get those that remain"
            )


class _Layout:
    """Which rules concern a topic or filter. It depends only on the rules' filters, so it outlives their watermarks."""

    def __init__(self, rules: tuple[str, ...]) -> None:
        self._rules = rules
        self._by_first_token: dict[str, list[str]] = {}
        for rule in rules:
            self._by_first_token.setdefault(rule.partition(".")[0], []).append(rule)
        self.narrowest = lru_cache(maxsize=_CACHED_MAX)(self._narrowest)
        self.around = lru_cache(maxsize=_CACHED_MAX)(self._around)
        self.concerning = lru_cache(maxsize=_CACHED_MAX)(self._concerning)

    def _candidates(self, pattern: str) -> Iterable[str]:
        """The rules whose first token allows them to share a topic with ``pattern``."""
        first = pattern.partition(".")[0]
        if first in ("*", ">"):
            return self._rules
        return [rule for token in (first, "*", ">") for rule in self._by_first_token.get(token, ())]

    def _narrowest(self, pattern: str) -> str | None:
        pattern = subject_of(pattern)
        return _narrowest(self._candidates(pattern), pattern)

    def _around(self, topics: str) -> str | None:
        return _narrowest((rule for rule in self._candidates(topics) if rule != topics), topics)

    def _concerning(self, pattern: str) -> tuple[str | None, ...]:
        pattern = subject_of(pattern)
        partly = [rule for rule in self._candidates(pattern) if overlaps(rule, pattern) and not contains(rule, pattern)]
        return (self.narrowest(pattern), *partly)


_layout_of = lru_cache(maxsize=16)(_Layout)


def _narrowest(rules: Iterable[str], pattern: str) -> str | None:
    found = None
    for rule in rules:
        if contains(rule, pattern) and (found is None or contains(found, rule)):
            found = rule
    return found


NO_RULES = Rules()
