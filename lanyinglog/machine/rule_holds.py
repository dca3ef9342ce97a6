"""Finds what holds back each retention rule: a consumer group with ``hold``, or MQTT's outbox.

A group's open jobs hold the rules that decide for a topic of its filters. Its pending and redriven dead letters hold
the rule of their own topic. What has expired already holds nothing.

Notifications and commands are published before a pusher has created the planner's group, so the default rule for push
waits for that group. That is no `Hold`, and nobody is alerted, because a cluster may never need a planner.

There may be 200,000 groups. Those that concern the same rules share a heap, which is built when it is first needed and
updated lazily, like that of `Groups.holder`. It is no part of the state: the seqs that it gives depend only on that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from heapq import heappop, heappush, heapreplace
from typing import NamedTuple

from lanyinglog.format.default_rules import PUSH_TOPICS
from lanyinglog.format.groups import DEAD
from lanyinglog.format.mqtt_sessions import OUTBOX, outbox_topic
from lanyinglog.format.retention_rules import Rules
from lanyinglog.format.topics import uncovered
from lanyinglog.machine.groups import Group, Groups
from lanyinglog.machine.mqtt.outbox import Outbox
from lanyinglog.machine.retention import LogStart
from lanyinglog.machine.rules import RetentionRules
from lanyinglog.push.names import PLANNER_FILTERS, PLANNER_GROUP
from lanyinglog.wire.fields import SEQ_MAX

_Concerned = frozenset[str | None]
"""The result of `Rules.concerning` for a group's filters."""


class Hold(NamedTuple):
    """``holder`` needs the messages from ``seq`` on. A group's ``reason`` is ``jobs`` or ``dead_letters``."""

    seq: int
    holder: str
    reason: str | None


class RuleHolds:
    def __init__(self, rules: RetentionRules, groups: Groups, outbox: Outbox, log_start: LogStart) -> None:
        self._rules = rules
        self._groups = groups
        self._outbox = outbox
        self._log_start = log_start
        self._filters: tuple[str, ...] = ()  # of the rules for which the heaps were built
        self._changes_seen = 0
        self._pushed = 0
        self._concerned: dict[str, _Concerned] = {}  # for each group with ``hold``
        self._heaps: dict[_Concerned, list[tuple[int, str]]] = {}  # by a lower bound of `Group.oldest_job`

    def held_seq(self, topics: str) -> int:
        """The seq from which the messages of the rule ``topics`` must stay."""
        if self.awaits_planner(topics):
            return 1
        hold = self.holds().get(topics)
        return SEQ_MAX if hold is None else hold.seq

    def awaits_planner(self, topics: str) -> bool:
        """Whether the rule ``topics`` is the default for push, and no group holds what a pusher has yet to plan."""
        rule = self._rules.rules.get(topics)
        if topics != PUSH_TOPICS or rule is None or not rule.is_default:
            return False
        planner = self._groups.table.get(PLANNER_GROUP)
        if planner is None or not planner.settings.hold:
            return True
        return bool(uncovered(PLANNER_FILTERS, by=planner.settings.filters))

    def holds(self) -> dict[str, Hold]:
        """The oldest hold on each rule that has one, by the rule's filter."""
        rules = self._rules.rules
        oldest: dict[str, Hold] = {}
        if rules:
            for topics, hold in (*self._of_jobs(rules), *self._of_topics(rules)):
                if topics not in oldest or hold.seq < oldest[topics].seq:
                    oldest[topics] = hold
        return oldest

    def rules_of_jobs(self, name: str) -> _Concerned:
        """The rules that the jobs of the group ``name`` hold, as of the last call of `holds`."""
        return self._concerned.get(name, frozenset())

    def groups_of(self, rules: Collection[str | None]) -> list[str]:
        """The groups that may hold one of the ``rules``, as of the last call of `holds`."""
        heaps = [heap for concerned, heap in self._heaps.items() if not concerned.isdisjoint(rules)]
        names = {name for heap in heaps for _, name in heap} | self._groups.with_letters.keys()
        return sorted(name for name in names if name in self._groups.holding)

    def _of_jobs(self, rules: Rules) -> Iterator[tuple[str, Hold]]:
        self._follow_changes(rules)
        for concerned in self._heaps:
            if concerned == {None}:  # in a log with only default rules, nearly all groups
                continue
            hold = self._oldest_job(rules, concerned)
            if hold is not None:
                yield from ((topics, hold) for topics in concerned if topics is not None)

    def _oldest_job(self, rules: Rules, concerned: _Concerned) -> Hold | None:
        heap = self._heaps[concerned]
        start = max(self._log_start.first_seq, rules.expiry_of(concerned).floor + 1)
        while heap:
            bound, name = heap[0]
            if self._concerned.get(name) != concerned:
                heappop(heap)
                continue
            oldest = self._groups.table[name].oldest_job(start)
            if oldest <= bound:
                return Hold(oldest, name, "jobs")
            heapreplace(heap, (oldest, name))
        return None

    def _follow_changes(self, rules: Rules) -> None:
        """Adds the groups that were changed to their heaps, because they may need older messages than before."""
        groups = self._groups
        changed = groups.recent.since(self._changes_seen)
        self._changes_seen = groups.recent.count
        if changed is None or rules.filters != self._filters or self._pushed > 2 * len(groups.holding) + 1_000:
            self._filters, self._pushed, self._concerned, self._heaps = rules.filters, 0, {}, {}
            changed = list(groups.holding)
        for name in changed:
            self._concerned.pop(name, None)
            if name in groups.holding:
                concerned = self._concerned[name] = frozenset(rules.concerning(groups.table[name].settings.filters))
                heappush(self._heaps.setdefault(concerned, []), (0, name))
                self._pushed += 1

    def _of_topics(self, rules: Rules) -> Iterator[tuple[str, Hold]]:
        """The holds on one topic each: a group's dead letters, or the outbox for a log."""
        for name in self._groups.with_letters:
            group = self._groups.table[name]
            if not group.settings.hold or not (group.letters or group.failed):
                continue
            rule = rules.deciding(DEAD + name)
            if rule is not None:
                yield rule.topics, _of_letters(name, group, max(self._log_start.first_seq, rule.watermark + 1))
        for log, progress in self._outbox.by_log.items():
            rule = rules.deciding(outbox_topic(log))
            if rule is not None and progress.is_waiting:
                yield rule.topics, Hold(progress.forwarded + 1, OUTBOX, None)


def _of_letters(name: str, group: Group, start: int) -> Hold:
    """A group's hold on its dead letters from ``start`` on. The state can't tell a redriven one from a failed job."""
    pending = Hold(group.letters.next_member(start) or SEQ_MAX, name, "dead_letters")
    return min(pending, Hold(group.failed.first_from(start), name, "jobs"))
