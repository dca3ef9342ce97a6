"""The leader's task that lets messages expire by the retention rules: it proposes each rule's watermark.

A watermark is the end of the rule's newest run that is older than its age, and that nothing holds. So it moves only if
it hides a message. Age is measured as for the log's own limit (`log.trimmer`, invariant 4), and nothing expires in a
drill. A watermark needs no free space.

A limit on bytes waits for the watermarks (`log.compaction_plan`), so this task reports which of them are up to date.

A removed rule has the age of the rule around it. Whichever of the two has the lower watermark stops at that of the
other, and the state then forgets the removed rule (`machine.rules`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial

import structlog
import trio

from lanyinglog.errors import CorruptEntry, LanyingError
from lanyinglog.format.retention_rules import Rules, TopicRule
from lanyinglog.format.topics import with_deletions
from lanyinglog.log import trimmer
from lanyinglog.log.driver import Driver
from lanyinglog.log.hold_report import HoldReport
from lanyinglog.log.page import BackwardCount
from lanyinglog.log.proposer import LogProposer
from lanyinglog.log.reader import LogReader
from lanyinglog.log_throttle import LogLimiter
from lanyinglog.machine.commands import KIND_WATERMARK
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.rule_holds import Hold
from lanyinglog.machine.rules import Watermark
from lanyinglog.store.record_search import first_where
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import EntryRecord

CHECK_S = 1.0
INTERVAL_S_MAX = 60.0
"""A rule's watermark moves at most once in this time, or in a tenth of its age if that is shorter."""

_log = structlog.get_logger()


@dataclass(slots=True)
class _RuleProgress:
    """What this leader has found out about one revision of a rule. Times are monotonic seconds."""

    revision: int
    due_at: float = 0.0
    """When its watermark may move next."""
    held_since: float | None = None
    searched_seq: int = 0
    aged_seq: int = 0
    """The end of its newest run up to ``searched_seq``, which are all older than its age."""


def _decides(rules: Rules, topics: str, topic: str) -> bool:
    """Whether the rule ``topics`` decides for ``topic``."""
    rule = rules.deciding(topic)
    return rule is not None and rule.topics == topics


class _NewestRun(BackwardCount):
    """Searches for the newest readable run of the rule ``topics`` that lies wholly from after ``after`` to ``end``."""

    def __init__(self, topics: str, purged: Purged, *, after: int, end: int) -> None:
        # A watermark ends a run, even if the last messages of that run are deleted.
        super().__init__(end=end, left=1, filters=with_deletions([topics]), purged=purged.of_runs, after=after)
        self._last = end
        self._matches = partial(_decides, purged.rules, topics)  # a method would be a cycle (`process.gc_tuning`)

    def wants(self, topic: str, first_seq: int, count: int) -> bool:
        return first_seq + count - 1 <= self._last and super().wants(topic, first_seq, count)


class Watermarks:
    def __init__(self, reader: LogReader, proposer: LogProposer, driver: Driver, store: StoredLog) -> None:
        self._reader = reader
        self._proposer = proposer
        self._driver = driver
        self._store = store
        self._filters: tuple[str, ...] = ()  # of the rules that `_progress` is about
        self._progress: dict[str, _RuleProgress] = {}
        self._log_limiter = LogLimiter()

    @property
    def report(self) -> HoldReport:
        return self._driver.core.applier.trimmer.hold_report

    async def run(self) -> None:
        """Moves the watermarks whenever this node leads, until cancelled."""
        while True:
            await trio.sleep(CHECK_S)
            if self._proposer.leads and self._reader.may_expire:
                await self._check_rules()
            else:
                self._begin_anew(())

    def _begin_anew(self, filters: tuple[str, ...]) -> None:
        self._filters = filters
        self._progress.clear()
        self.report.wanted_seqs.clear()
        self.report.held_rules.clear()
        self.report.current_revisions.clear()

    async def _check_rules(self) -> None:
        filters = self._reader.purged.rules.filters
        if filters != self._filters:  # a rule may now decide for other topics than those that were searched
            self._begin_anew(filters)
        # The first call visits every group, which a log should not pay for while no message is old enough.
        holds = cache(lambda: self._reader.machine.rule_holds.holds())
        for topics in filters:
            try:
                await self._check(topics, holds)
            except LanyingError as error:  # such as a new leader, or a hold that began meanwhile
                if isinstance(error, CorruptEntry) and topics in self._progress:
                    # The damage may last, and the limit on bytes is what would remove it.
                    self.report.current_revisions[topics] = self._progress[topics].revision
                if self._log_limiter.due(trio.current_time()):
                    _log.info("watermark_waits", topics=topics, why=error.message)

    async def _check(self, topics: str, holds: Callable[[], Mapping[str, Hold]]) -> None:
        """Notes whether one of the ``holds`` holds back the rule ``topics``, and moves its watermark if that is due."""
        rules, clock = self._reader.purged.rules, self._driver.core.applier.trimmer.clock
        rule = rules.get(topics)
        if rule is None or clock is None:
            return
        if self._reader.machine.rule_holds.awaits_planner(topics):
            self._forget(topics)
            return
        age_s, progress, now = rules.age_of(rule), self._progress_of(rule), trio.current_time()
        if age_s is None or (now < progress.due_at and progress.held_since is None):
            return
        await trio.lowlevel.checkpoint()
        seq = await self._wanted_watermark(rules, rule, progress, self._last_seq_older(age_s, clock))
        hold = None
        if seq:
            hold = holds().get(topics)
        self._note_hold(topics, progress, hold if hold is not None and hold.seq <= seq else None)
        # With a full disk, the limit on bytes would otherwise have to stop writes for an hour, or remove kept topics.
        is_trusted = clock.is_trusted_for(age_s) or self.report.needs_space
        is_waiting = bool(seq) and (progress.held_since is not None or not is_trusted)
        if is_waiting:
            self.report.current_revisions.pop(topics, None)
        elif not seq:
            self.report.current_revisions[topics] = rule.revision
        if now < progress.due_at or not is_trusted:
            return
        if hold is not None and progress.held_since is not None:
            if now - progress.held_since < trimmer.HELD_S_MIN:  # its group may be about to skip other topics
                return
            seq = await self._newest_run(topics, after=rule.watermark, end=hold.seq - 1)
        if seq > rule.watermark:
            await self._proposer.commit(KIND_WATERMARK, Watermark(topics, rule.revision, seq).encode())
        if not is_waiting:
            self.report.current_revisions[topics] = rule.revision
        progress.due_at = now + min(INTERVAL_S_MAX, age_s / 10)

    def _progress_of(self, rule: TopicRule) -> _RuleProgress:
        progress = self._progress.get(rule.topics)
        if progress is None or progress.revision != rule.revision:
            self._forget(rule.topics)
            progress = self._progress[rule.topics] = _RuleProgress(rule.revision)
        return progress

    def _forget(self, topics: str) -> None:
        self._progress.pop(topics, None)
        self.report.wanted_seqs.pop(topics, None)
        self.report.held_rules.pop(topics, None)
        self.report.current_revisions.pop(topics, None)

    def _last_seq_older(self, age_s: int, clock: trimmer.ClockReading) -> int:
        """The seq up to which all messages are older than ``age_s``. Costs a few dozen look-ups."""
        applier = self._driver.core.applier
        if self._driver.loop.installing:
            return 0

        cutoff_ns, first_index = clock.wall_ns - age_s * 10**9, applier.trimmer.base.applied + 1

        def is_young(record: EntryRecord) -> bool:
            return record.timestamp + max(1, record.count) - 1 >= cutoff_ns

        index = first_where(applier.record, first_index, applier.machine.applied, is_young)
        by_timestamps = applier.machine.last_seq
        if index == first_index:  # the blocks may have young messages too
            with self._store.blocks() as blocks:
                by_timestamps = blocks.seq_at_time(cutoff_ns) - 1
        elif index <= applier.machine.applied:
            by_timestamps = applier.record(index).first_seq - 1
        by_arrivals = applier.trimmer.arrivals.last_seq_before(clock.now - age_s)
        return min(max(by_timestamps, by_arrivals), self._reader.last_seq)

    async def _wanted_watermark(self, rules: Rules, rule: TopicRule, progress: _RuleProgress, old_seq: int) -> int:
        """The watermark that ``rule`` would get if nothing held it, or 0. Messages up to ``old_seq`` are old enough."""
        if old_seq < progress.searched_seq:  # the clock was set back
            progress.searched_seq = progress.aged_seq = 0
        found = await self._newest_run(rule.topics, after=max(rule.watermark, progress.searched_seq), end=old_seq)
        progress.searched_seq, progress.aged_seq = old_seq, max(progress.aged_seq, found)
        passed_seq = max(rule.watermark, self._reader.first_seq - 1)
        meetings = [seq for seq in _watermarks_to_meet(rules, rule) if passed_seq < seq <= old_seq]
        seq = min(meetings, default=progress.aged_seq)
        if seq <= passed_seq:
            return 0
        self.report.wanted_seqs[rule.topics] = seq + 1
        return seq

    async def _newest_run(self, topics: str, *, after: int, end: int) -> int:
        """The last seq of the run that `_NewestRun` finds, or 0."""
        search = _NewestRun(topics, self._reader.purged, after=after, end=end)
        while not search.is_done:
            await self._reader.step_back(search)
        return 0 if search.left else search.end + 1

    def _note_hold(self, topics: str, progress: _RuleProgress, hold: Hold | None) -> None:
        """Notes the ``hold`` that keeps a message of a rule beyond its age, and reports it after `HELD_S_MIN`."""
        report, now = self.report, trio.current_time()
        report.held_rules.pop(topics, None)
        if hold is None:
            progress.held_since = None
        elif progress.held_since is None:
            progress.held_since = now
        elif now - progress.held_since >= trimmer.HELD_S_MIN and report.is_verified(topics, hold.seq):
            report.held_rules[topics] = hold


def _watermarks_to_meet(rules: Rules, rule: TopicRule) -> list[int]:
    """The watermarks of the removed rules just inside ``rule``, and if it is removed itself, of the rule around it."""
    others = [inner for inner in rules if inner.is_removed and rules.around(inner.topics) == rule]
    outer = rules.around(rule.topics) if rule.is_removed else None
    if outer is not None:
        others.append(outer)
    return [other.watermark for other in others]
