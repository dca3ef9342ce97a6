"""Checks a consumer group that an operator changes and moves, and the cancellation of delayed messages.

A message is *owed* if the last seek has left it open, and it has matched the group's filters ever since it was stored
or that seek. A job belongs to the last seek before the revision in which its worker received it.

| rule | meaning |
|---|---|
| a seek makes due | an owed message is settled only by a job that belongs to the last seek, or as a dead letter |
| a seek back finishes no job | what was owed before it is still open, unless a worker has processed it |
| exactly once per seek | no result comes from a job of an earlier seek, and a message has at most one for each seek |
| progress is kept | only a seek opens a settled message |
| a cancellation has one outcome | a message is published if and only if its cancellation says so |
"""

from __future__ import annotations

from bisect import bisect_right

from lanyinglog.format import codec
from lanyinglog.format.batch import Message
from lanyinglog.format.delayed import CancelOutcome
from lanyinglog.format.groups import DEAD
from lanyinglog.format.topics import matcher
from lanyinglog.machine.commands import KIND_GROUP, parse_entry
from lanyinglog.machine.groups import Group
from lanyinglog.machine.state_machine import StateMachine
from simulator.checkers.committed_log import CommittedLog, SentBatch
from simulator.checkers.consumer_groups import RESULTS
from simulator.environment import Environment
from simulator.history import Violation

NAME = "moved"


class GroupChangeChecker:
    """Follows the committed log with a state machine of its own."""

    def __init__(self, env: Environment, committed_log: CommittedLog) -> None:
        self._env = env
        self._committed_log = committed_log
        self._machine = StateMachine()
        self._seeks = [0]  # the indexes of their entries
        self._seek_id: int | None = None
        self._filters: tuple[str, ...] = ()
        self._topics: dict[int, str] = {}  # by seq
        self._owed: set[int] = set()
        self._settled: set[int] = set()  # these were owed
        self._passed: set[int] = set()  # these were owed, and the entry of a seek back has settled them
        self._processed: set[tuple[int, int]] = set()  # seek and seq
        self._results: set[tuple[int, int]] = set()
        self._cancelled: set[bytes] = set()

    @property
    def state(self) -> Group | None:
        """The newest state."""
        return self._machine.groups.table.get(NAME)

    @property
    def last_seq(self) -> int:
        """The newest seq of the log."""
        return self._machine.last_seq

    def _violated(self, rule: str, detail: str) -> None:
        self._env.fail(Violation(rule, f"{NAME}: {detail}"))

    def _seek_of(self, revision: int) -> int:
        return self._seeks[bisect_right(self._seeks, revision) - 1]

    # ------------------------------------------------------------------------------------------------------ the log
    def applied(self, index: int, command: bytes) -> None:
        """A first node has applied entry ``index``."""
        self._check_settled()  # only now are the results of the previous entry known
        while self._machine.applied < index - 1:
            self._machine.apply(self._machine.applied + 1, self._committed_log.entries[self._machine.applied].command)
        self._machine.apply(index, command)
        if (group := self.state) is None:
            return
        self._filters = group.settings.filters
        if group.seek_id != self._seek_id:  # a seek, or the group's creation
            self._seek_id, self._settled = group.seek_id, set()
            self._seeks.append(index)
            if _seeks_only_back(command):
                self._passed = {seq for seq in self._owed if not group.is_open(seq)}
            self._owed = {seq for seq in self._topics if group.is_open(seq)}
        matches = matcher(self._filters)
        self._owed = {seq for seq in self._owed if matches(self._topics[seq])}
        for seq in filter(group.is_open, self._settled):
            self._violated("progress is kept", f"message {seq} is open again after entry {index}")

    def stored(self, message: Message) -> None:
        """The log has a new message."""
        self._topics[message.seq] = message.topic
        if message.payload in self._cancelled:
            self._violated("a cancellation has one outcome", f"message {message.seq} was cancelled")
        if (group := self.state) is None:
            return
        if matcher(self._filters)(message.topic) and group.is_open(message.seq):
            self._owed.add(message.seq)
        if message.topic == DEAD + NAME:
            self._processed.add((self._seeks[-1], int(message.headers["dead-seq"])))
        elif message.topic == RESULTS and message.payload.startswith(NAME.encode() + b":"):
            seq, revision = map(int, message.payload.split(b":")[1:3])
            seek = self._seek_of(revision)
            is_stale = seek < self._seeks[-1] < self._machine.applied  # it may precede a seek in the same entry
            if is_stale or (seek, seq) in self._results:
                self._violated("exactly once per seek", f"message {seq} has a result from revision {revision}")
            self._results.add((seek, seq))
            self._processed.add((seek, seq))

    def _check_settled(self) -> None:
        if (group := self.state) is None:
            return
        while self._passed:
            seq = self._passed.pop()
            if not any((seek, seq) in self._processed for seek in self._seeks[-2:]):
                self._violated("a seek back finishes no job", f"message {seq} is settled, but nobody has processed it")
        self._owed = {seq for seq in self._owed if seq >= self._committed_log.first_seq}
        for seq in [seq for seq in self._owed if not group.is_open(seq)]:
            if (self._seeks[-1], seq) not in self._processed:
                self._violated("a seek makes due", f"message {seq} is settled, but nobody has processed it since")
            self._owed.remove(seq)
            self._settled.add(seq)

    # ------------------------------------------------------------------------------------------------- applications
    def acked(self, seq: int, revision: int) -> None:
        """A worker has acknowledged message ``seq``, which it received in ``revision``."""
        self._processed.add((self._seek_of(revision), seq))

    def cancelled(self, batch: SentBatch, outcome: CancelOutcome) -> None:
        """A cancellation of ``batch`` has returned ``outcome``."""
        if outcome is not (CancelOutcome.PUBLISHED if batch.first_seq else CancelOutcome.CANCELLED):
            self._violated("a cancellation has one outcome", f"{batch.client} is {outcome}, with seq {batch.first_seq}")
        if outcome is CancelOutcome.CANCELLED:
            self._cancelled.update(payload for _, payload in batch.tokens)

    @property
    def is_done(self) -> bool:
        """Whether the group has settled all that is owed."""
        self._check_settled()
        return not self._owed


def _seeks_only_back(command: bytes) -> bool:
    """Whether the entry ``command`` has a seek back, and no seek forward."""
    verbs = {codec.unpack(body)[0] for kind, body, _ in parse_entry(command).commands if kind == KIND_GROUP}
    return "seek_back" in verbs and "seek" not in verbs
