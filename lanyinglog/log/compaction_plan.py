"""The leader's choice of when to compact, and how far (`machine.compaction`). It has no clock and no task.

It compacts the entries up to the newest hidden message, but leaves those of the last hour to followers, edges and
archivers. When space is short, it requests all that is due.

A limit on bytes must not remove readable messages while hidden ones take the space. So before each trim by that limit,
this node carries out one request, if anything was hidden since the last. Only one, because watermarks may move faster
than requests end.

Nor must it remove them while a rule has yet to hide messages that are beyond its age. So the limit also waits until the
rules that a user has set are *current*: this leader has checked them, and they wait neither for a hold nor for the
clock. Default rules never get in the way of a limit.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from lanyinglog.log.cleaner import Cleaner
from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine.compaction import Compact
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.store.record_search import first_where
from lanyinglog.store.types import EntryRecord

RECENT_S = 3_600.0
INTERVAL_S = 60.0
"""The least time between two proposals that are no requests."""


class CompactionPlan:
    """Plans for the log of ``machine``. ``record`` looks up an applied entry, and may raise `CorruptEntry`."""

    def __init__(
        self, machine: StateMachine, trimmer: Trimmer, cleaner: Cleaner, record: Callable[[int], EntryRecord]
    ) -> None:
        self._machine = machine
        self._trimmer = trimmer
        self._cleaner = cleaner
        self._record = record
        self._due_at = -math.inf
        self._awaits_request = False  # whether this leader has made a request, after which the limit applies once
        self.suspends_byte_limit = False
        """Whether the limit on bytes has to wait for a rule or a request, as of the last `proposal`."""

    def proposal(self, now: float, wall_ns: int, *, is_full: bool) -> Compact | None:
        """The command that is due, or None. ``is_full`` says whether any node's disk is."""
        limit = self._machine.log_start.retention.bytes
        is_over_limit = limit is not None and self._trimmer.bytes_kept > limit
        self._trimmer.hold_report.needs_space = is_full and is_over_limit
        compact = self._compaction(now, wall_ns, is_full=is_full, is_over_limit=is_over_limit)
        if is_over_limit and not self._are_rules_current():
            # What those rules will hide needs a request of its own.
            self._awaits_request, self.suspends_byte_limit = False, True
        return compact

    def _are_rules_current(self) -> bool:
        rules, current = self._machine.rules.rules, self._trimmer.hold_report.current_revisions
        expiring = (rule for rule in rules if not rule.is_default and rules.age_of(rule) is not None)
        return all(current.get(rule.topics) == rule.revision for rule in expiring)

    def _compaction(self, now: float, wall_ns: int, *, is_full: bool, is_over_limit: bool) -> Compact | None:
        compaction = self._machine.compaction
        self.suspends_byte_limit = False
        if not compaction.hidden_at:
            return None  # nothing was ever hidden, so the log keeps its entries and its storage format
        # If space is short, even the last hour's entries are compacted. A limit on bytes gets one request a trim.
        if is_full or (is_over_limit and not self._awaits_request):
            request = self.request()
            # Messages may have been hidden while the last request was on its way, and then that did not cover them.
            if compaction.hidden_at > compaction.requested_at or request.first_index > self._first_entry:
                self._awaits_request = self.suspends_byte_limit = True
                return request
        self.suspends_byte_limit = is_over_limit and self._is_under_way
        if not self.suspends_byte_limit:
            # The limit may trim now. If the log exceeds it again, the next trim needs a request of its own.
            self._awaits_request = False
        if now < self._due_at:
            return None
        first_index = self._first_to_keep(self._is_recent(now, wall_ns))
        if first_index > self._first_entry:
            # Entries without messages have the timestamp of the message before them, and may be much younger.
            next_seq = self._record(first_index).first_seq
            first_index = first_where(
                self._record, self._first_entry, first_index, lambda kept: kept.first_seq >= next_seq
            )
        if first_index <= self._first_entry:
            return None  # a proposal would only add an entry, and an idle log would never rest
        self._due_at = now + INTERVAL_S
        return Compact(first_index)

    def lose_leadership(self) -> None:
        """Forgets what this node has found as the leader, because another leader may hide more messages."""
        self._awaits_request = self._trimmer.hold_report.needs_space = False

    def request(self) -> Compact:
        """The command that has all hidden messages removed at once."""
        return Compact(self._first_to_keep(lambda record: False), is_request=True)

    @property
    def _is_under_way(self) -> bool:
        """Whether this node is carrying out a request. One that can't go on must not let the disk fill up."""
        if self._trimmer.damage is not None or self._trimmer.lacks_room or self._cleaner.damage is not None:
            return False
        return self._cleaner.cleaned.requested_at < self._machine.compaction.requested_at

    @property
    def _first_entry(self) -> int:
        return max(self._machine.retained.first_entry, self._trimmer.base.applied + 1)

    def _is_recent(self, now: float, wall_ns: int) -> Callable[[EntryRecord], bool]:
        cutoff_ns = wall_ns - RECENT_S * 1e9
        # A message with a timestamp in the future would stay recent, so its time of arrival at this node counts too.
        aged_seq = self._trimmer.arrivals.last_seq_before(now - RECENT_S)
        return lambda record: record.timestamp >= cutoff_ns and record.first_seq + record.count - 1 > aged_seq

    def _first_to_keep(self, is_recent: Callable[[EntryRecord], bool]) -> int:
        """The first entry that is recent, or comes after all hidden messages."""
        machine, first = self._machine, self._first_entry

        def stays(record: EntryRecord) -> bool:
            return record.first_seq > machine.compaction.hidden_seq or is_recent(record)

        if first >= machine.applied or stays(self._record(first)):
            return min(first, machine.applied)
        # Two entries have to stay: the last applied one, and that of the command.
        return first_where(self._record, first, machine.applied - 1, stays)
