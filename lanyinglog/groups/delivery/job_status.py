"""Tells where a message stands in one consumer group. It changes nothing, and does no I/O.

The replicated state says only that a message is settled: it may have been acknowledged, given up, or skipped. So it is
called acknowledged only if both of these hold:

1. It is known to have no dead letter.
2. The group has had its present revision since before the message was stored, and so can't have skipped it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from lanyinglog.format.fate import WHY, JobStatus
from lanyinglog.format.ranges import ENDLESS
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.keyed_queue import KeyedQueue
from lanyinglog.groups.delivery.last_failures import LastFailures
from lanyinglog.groups.delivery.member import Member
from lanyinglog.machine.groups import Group
from lanyinglog.machine.letter_index import IndexedLetter, Redriven


@dataclass(frozen=True, slots=True)
class StoredMessage:
    """The seq and key of a message whose fate is wanted. ``index`` is that of its entry, or 0 if that is unknown."""

    seq: int
    index: int = 0
    key: bytes | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupView:
    """A group as its leader sees it at the time ``now``, which is ``wall_ns`` by the wall clock."""

    name: str
    group: Group
    dispatcher: Dispatcher | None
    addresses: Mapping[Member, str]
    last_failures: LastFailures
    claimable_through: int
    """Workers that have not rejoined yet may hold messages up to this seq."""
    now: float
    wall_ns: int

    def fate_of(self, message: StoredMessage, letters: Sequence[IndexedLetter], why_unknown: str | None) -> JobStatus:
        """Returns the status of ``message`` in this group.

        ``letters`` are its dead letters, the oldest first. ``why_unknown`` is given if it may have others.
        """
        if letters:
            return self._with_letters(message, letters)
        if self.group.is_open(message.seq):
            return self.open_job(message.seq, message.key)
        if why_unknown is not None:
            return self._status(message.seq, why_unknown)
        if not self.group.acked:
            return self._status(message.seq, "skipped")
        if self.group.revision < message.index:
            return self._status(message.seq, "acknowledged")
        return self._status(message.seq, "acknowledged_or_skipped")

    def _with_letters(self, message: StoredMessage, letters: Sequence[IndexedLetter]) -> JobStatus:
        group = self.group
        # After a seek, a message can die again without a redrive, and so have several letters at once.
        may_have_moved = group.sought_at > message.index
        in_progress = [letter.seq for letter in letters if letter.seq in group.failed]
        pending = [letter.seq for letter in letters if letter.seq in group.letters]
        redriven = {letter.seq for letter in letters if letter.redriven is Redriven.YES}
        redriven.update(in_progress)
        if not may_have_moved:
            redriven.update(letter.seq for letter in letters[:-1])

        newest = letters[-1]
        if in_progress:
            status = self.open_job(in_progress[-1], message.key)
        elif group.is_open(message.seq):
            status = self.open_job(message.seq, message.key)
        elif pending:
            status = self._status(message.seq, "dead_letter")
        elif newest.redriven is Redriven.YES and may_have_moved:
            status = self._status(newest.seq, "acknowledged_or_skipped")
        elif newest.redriven is Redriven.YES:
            status = self._status(newest.seq, "acknowledged")
        elif newest.redriven is Redriven.NO and not may_have_moved:
            status = self._status(message.seq, "dropped")
        else:
            status = self._status(message.seq, "redriven_or_dropped")
        return replace(status, letter=max(in_progress or pending, default=newest.seq), redrives=len(redriven))

    def job_seqs(self, after: int) -> list[int]:
        """The sorted seqs beyond ``after`` that may be running, or have failed or been redriven and are not settled."""
        seqs = set(self.group.failed.within(after + 1, ENDLESS))
        for member in self._members:
            seqs.update(filter(member.may_have_begun, member.held))
            seqs.update(member.lent)
        return sorted(seq for seq in seqs if seq > after)

    def open_job(self, seq: int, key: bytes | None = None) -> JobStatus:
        """The status of a message that is not settled."""
        status = self._whereabouts(seq, key)
        failures = self.group.failed.count_of(seq)
        if self._is_fetched(seq):
            failures -= 1  # a fetch is recorded as a failure in advance
        last = self.last_failures.of(self.name, self.group, seq)
        if last is None or last.failures != failures:
            return replace(status, failures=failures)
        return replace(status, failures=failures, failed_at=last.at_ns, reason=last.reason, trace=last.trace or None)

    def _whereabouts(self, seq: int, key: bytes | None) -> JobStatus:
        for member in self._members:
            if seq in member.held or seq in member.lent:
                return self._held(seq, key, member)
        if self._is_fetched(seq):
            return self._status(seq, "fetched")
        if self.dispatcher is not None and self.dispatcher.state.acks.is_settling(seq):
            return self._status(seq, "committing")
        failure = self.group.failed.get(seq)
        if failure is not None and failure.due_ns > self.wall_ns:
            return replace(self._status(seq, "backoff"), retry_at=failure.due_ns)
        if seq <= self.claimable_through:
            return self._status(seq, "awaits_members")
        return self._waiting(seq, key)

    def _is_fetched(self, seq: int) -> bool:
        failure = self.group.failed.get(seq)
        return failure is not None and failure.mark > 0 and failure.due_ns > self.wall_ns

    def _held(self, seq: int, key: bytes | None, member: Member) -> JobStatus:
        started_at = waits_for = None
        if seq in member.begun:
            why = "started"
            started_at = self.wall_ns - round((self.now - member.begun[seq]) * 1e9)
        elif seq in member.lent:
            why = "committing"
        elif member.may_have_begun(seq):
            why = "delivered"
        else:
            why = "prefetched"
            waits_for = self._earlier_message(seq, key)
        return replace(
            self._status(seq, why),
            waits_for=waits_for,
            worker=member.id,
            address=self.addresses.get(member),
            host=member.host,
            process=member.process,
            started_at=started_at,
        )

    def _waiting(self, seq: int, key: bytes | None) -> JobStatus:
        if self.group.paused:
            return self._status(seq, "paused")
        members = self._members
        if not members and not any(map(self._is_fetched, self.group.failed.fetched())):
            return self._status(seq, "no_members")
        if members and not any(member.is_responsive for member in members):
            return self._status(seq, "silent")
        if self.dispatcher is None:
            return self._status(seq, "queued")
        earlier = self._earlier_message(seq, key)
        if earlier is not None:
            return replace(self._status(seq, "earlier_message"), waits_for=earlier)
        if self.dispatcher.reading.has_too_many_failures and seq in self.dispatcher.state.backlog.fresh:
            return self._status(seq, "too_many_failures")
        return self._status(seq, "queued")

    def _earlier_message(self, seq: int, key: bytes | None) -> int | None:
        if self.dispatcher is None or not isinstance(self.dispatcher.state.queue, KeyedQueue):
            return None
        return self.dispatcher.state.queue.first_before(seq, key)

    @property
    def _members(self) -> list[Member]:
        if self.dispatcher is None:
            return []
        return list(self.dispatcher.members.values())

    def _status(self, seq: int, why: str) -> JobStatus:
        state, _ = WHY[why]
        return JobStatus(self.name, seq, state, why)
