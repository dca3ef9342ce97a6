"""Checks retention rules against a model that knows only which messages have been hidden so far.

| rule | meaning |
|---|---|
| kept messages stay | no message of `KEPT` expires |
| nothing expires early | an expired message is older than the shortest age |
| nothing comes back | an expired message stays so, whatever rules are set or removed |
| nothing is skipped | a reader gets each message, unless it has expired and the reader was told or has accepted that |
| rules go on | when the faults are over, all other messages expire |

`checkers.holds` checks that rules wait for consumer groups.
"""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.format.batch import Message
from lanyinglog.format.topics import matcher
from lanyinglog.machine.state_machine import StateMachine
from simulator.checkers.committed_log import CommittedLog
from simulator.environment import Environment
from simulator.history import Violation

KEPT = "orders.>"
AGE_S_MIN = 1
_is_kept = matcher([KEPT])


class RuleChecker:
    """Follows the committed log with a state machine of its own."""

    def __init__(self, env: Environment, committed_log: CommittedLog) -> None:
        self._env = env
        self._committed_log = committed_log
        self._machine = StateMachine()
        self._rules = self._machine.rules.rules
        self._expired = committed_log.expired_by

    def applied(self, index: int, command: bytes) -> None:
        machine = self._machine
        while machine.applied < index - 1:
            machine.apply(machine.applied + 1, self._committed_log.entries[machine.applied].command)
        machine.apply(index, command)
        if machine.rules.rules is not self._rules:
            self._rules = machine.rules.rules
            for message in self._committed_log.messages:
                self._check_message(message)

    def stored(self, message: Message) -> None:
        """Does nothing, because the committed log keeps the messages."""

    def _check_message(self, message: Message) -> None:
        about = f"message {message.seq} of {message.topic}"
        is_hidden = self._machine.purges.purged.hides(message.topic, message.seq)
        if message.seq in self._expired:
            if not is_hidden:
                self._env.fail(Violation("nothing comes back", f"{about} has expired, and is readable again"))
            return
        if not is_hidden:
            return
        self._expired[message.seq] = self._machine.applied
        self._env.count("message expired")
        age_s = (self._env.wall_ns() - message.timestamp) / 1e9
        if _is_kept(message.topic):
            self._env.fail(Violation("kept messages stay", f"{about} has expired"))
        elif age_s < AGE_S_MIN:
            self._env.fail(Violation("nothing expires early", f"{about} has expired after {age_s:.2f} s"))

    def check_passed(self, reader: str, filters: Sequence[str], seqs: range, *, may_expire: bool) -> None:
        """Checks that ``reader`` may pass ``seqs`` without getting a message."""
        matches = matcher(filters)
        for message in self._committed_log.messages[seqs.start - 1 : seqs.stop - 1]:
            if matches(message.topic) and not (may_expire and message.seq in self._expired):
                detail = f"{reader} has passed message {message.seq} of {message.topic}"
                raise Violation("nothing is skipped", detail, ("client", reader))

    def remaining(self, filters: Sequence[str], after: int) -> list[int]:
        """The seqs after ``after`` of the messages of ``filters`` that have not expired."""
        matches = matcher(filters)
        later = self._committed_log.messages[after:]
        return [message.seq for message in later if matches(message.topic) and message.seq not in self._expired]

    @property
    def overdue(self) -> list[int]:
        """The seqs of the messages that are neither kept nor expired."""
        others = (message for message in self._committed_log.messages if not self._outlives_the_run(message.topic))
        return [message.seq for message in others if message.seq not in self._expired]

    def _outlives_the_run(self, topic: str) -> bool:
        rule = self._rules.deciding(topic)
        return _is_kept(topic) or (rule is not None and rule.is_default)
