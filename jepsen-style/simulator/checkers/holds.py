"""Checks that retention waits for the jobs and the dead letters of consumer groups, and for nothing else.

A group *holds* from the entry after which it exists. Its own option is not asked, so a wrong default shows too.

| rule | meaning |
|---|---|
| jobs are held | no trim or rule removes a job that is open, or a dead letter that is redriven |
| dead letters are held | no trim or rule removes a pending dead letter |
| nothing is lost | each other job was finished by a worker, or dropped by the operator as a dead letter |
| retention goes on | when all that is over, the log shrinks to its limit, also beside a group without workers |
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from lanyinglog.format.batch import Message
from lanyinglog.format.groups import DEAD
from lanyinglog.format.topics import matcher
from lanyinglog.machine.state_machine import StateMachine
from simulator.checkers.committed_log import CommittedLog
from simulator.environment import Environment
from simulator.history import Violation

ENTRIES_KEPT = 2
"""No trim removes the newest entries, because the engine needs them."""


@dataclass(slots=True)
class _WatchedGroup:
    name: str
    matches: Callable[[str], object]
    is_finished: Callable[[int], bool]
    holds: bool = False
    """Whether it held before the newest entry."""
    jobs: dict[int, int] = field(default_factory=dict)
    """The seq of each job -> that seq, or the seq of its newest dead letter."""


class HoldChecker:
    """Follows the committed log with a state machine of its own."""

    def __init__(self, env: Environment, committed_log: CommittedLog) -> None:
        self._env = env
        self._committed_log = committed_log
        self._machine = StateMachine()
        self._groups: list[_WatchedGroup] = []
        self._first_seq, self._rules = 1, self._machine.rules.rules  # as of the last check

    def watch(self, name: str, filters: Sequence[str], is_finished: Callable[[int], bool]) -> None:
        """Checks the group ``name``. ``is_finished`` says whether an application has ended the job with a seq."""
        self._groups.append(_WatchedGroup(name, matcher(tuple(filters)), is_finished))

    def pending_letters(self, name: str) -> list[int]:
        """The seqs of the group's pending dead letters that the log still has."""
        state = self._machine.groups.table.get(name)
        if state is None:
            return []
        first_seq = self._machine.log_start.first_seq
        first_seq = max(first_seq, self._rules.watermark_of(DEAD + name) + 1)
        return [seq for start, stop in state.letters for seq in range(max(start, first_seq), stop)]

    # ------------------------------------------------------------------------------------------------------ the log
    def applied(self, index: int, command: bytes) -> None:
        """A first node has applied entry ``index``."""
        machine = self._machine
        self._check_trim()  # only now are the messages of the previous entry known
        while machine.applied < index - 1:
            machine.apply(machine.applied + 1, self._committed_log.entries[machine.applied].command)
        for group in self._groups:
            group.holds = group.name in machine.groups.table
        machine.apply(index, command)

    def stored(self, message: Message) -> None:
        """The log has a new message."""
        for group in self._groups:
            if message.topic == DEAD + group.name:
                group.jobs[int(message.headers["dead-seq"])] = message.seq
            elif group.matches(message.topic):
                group.jobs[message.seq] = message.seq

    def _check_trim(self) -> None:
        first_seq, rules = self._machine.log_start.first_seq, self._machine.rules.rules
        if first_seq == self._first_seq and rules is self._rules:
            return
        self._first_seq, self._rules = first_seq, rules
        for group in self._groups:
            removed = [seq for seq in group.jobs.values() if self._is_removed(seq)]
            group.jobs = {job: seq for job, seq in group.jobs.items() if not self._is_removed(seq)}
            if group.holds:
                for seq in removed:
                    self._check_removed(group, seq)

    def _is_removed(self, seq: int) -> bool:
        if seq < self._first_seq:
            return True
        return seq <= self._rules.highest and seq <= self._rules.watermark_of(
            self._committed_log.messages[seq - 1].topic
        )

    def _check_removed(self, group: _WatchedGroup, seq: int) -> None:
        state = self._machine.groups.table[group.name]
        detail = f"{group.name}: retention has removed message {seq}, which it needs"
        if state.is_open(seq):
            self._env.fail(Violation("jobs are held", detail))
        elif seq in state.letters:
            self._env.fail(Violation("dead letters are held", detail))
        else:
            self._check_settled(group, seq)

    def _check_settled(self, group: _WatchedGroup, seq: int) -> None:
        if not group.is_finished(seq):
            detail = f"{group.name}: message {seq} is settled, but no worker has processed it"
            self._env.fail(Violation("nothing is lost", detail))

    # ------------------------------------------------------------------------------------------------------ the end
    @property
    def is_done(self) -> bool:
        """Whether all groups hold, and have neither a job nor a pending dead letter."""
        self._check_trim()
        return all(self._is_drained(group) for group in self._groups)

    def _is_drained(self, group: _WatchedGroup) -> bool:
        state = self._machine.groups.table.get(group.name)
        if state is None:
            return False
        for seq in group.jobs.values():
            if state.is_open(seq) or seq in state.letters:
                return False
            self._check_settled(group, seq)
        return True

    @property
    def is_within_limit(self) -> bool:
        """Whether the log begins in the entry with the oldest message that its limit keeps."""
        self._check_trim()
        log, limit = self._committed_log, self._env.plan.keep_messages
        assert limit is not None
        oldest_seq = len(log.messages) + 1 - limit
        if log.first_seq >= oldest_seq:
            return True
        return log.index_of(log.first_seq) >= min(log.index_of(oldest_seq), len(log.entries) + 1 - ENTRIES_KEPT)

    def describe(self) -> str:
        """What holds back retention, for the text of a violation."""
        machine = self._machine
        extent = f"the log has the seqs {machine.log_start.first_seq} to {machine.last_seq}"
        return f"{extent}, and {machine.holder} holds them from {machine.held_seq} on"
