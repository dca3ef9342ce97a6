"""The recent attempts of a webhook's messages, as they are stored.

A row for every request would double the writes of a healthy webhook. So a message that succeeds at once is only noted
in its pusher's report (`push.status`), which is written anyway. Every other attempt is a row of `ATTEMPTS_TABLE`, whose
key is ``NAME.LOG.SEQ.TIME``. No pusher reads a row to write one, so several can't undo each other's.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, astuple, dataclass
from operator import attrgetter
from typing import Any, Self

from lanyinglog.format.notifications import compact_json
from lanyinglog.format.topics import topic_token

ATTEMPTS_TABLE = "push.attempts"
ATTEMPTS_MAX = 1_000
ATTEMPTS_PER_MESSAGE_MAX = 20
SENT_AT_ONCE_MAX = 20
"""In each report."""


@dataclass(frozen=True, slots=True)
class DeliveryAttempt:
    """One request for the message ``seq`` of ``log``: when it began, how long it took, and who sent it.

    ``outcome`` is ``sent``, ``failed``, or ``retried`` if it used none of the message's attempts.
    """

    seq: int
    log: str
    time: float
    seconds: float
    outcome: str
    answer: str
    pusher: str

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)

    def key(self, webhook: str) -> str:
        return f"{attempts_prefix(webhook)}{topic_token(self.log)}.{self.seq}.{int(self.time * 1e6)}"

    def encode(self) -> bytes:
        return compact_json(astuple(self))

    @classmethod
    def decode(cls, value: bytes) -> Self | None:
        """Reads an attempt from the value of its row. Returns None if that is malformed."""
        with suppress(ValueError, TypeError, OverflowError, RecursionError):
            return cls.of(json.loads(value))
        return None

    @classmethod
    def of(cls, values: Iterable[Any]) -> Self:
        """Builds an attempt from its fields in order, as `astuple` gives them. Raises `ValueError`, `TypeError` or
        `OverflowError`.
        """
        seq, log, time, seconds, outcome, answer, pusher = values
        if not (0 <= time < 1e11 and 0 <= seconds < 1e11):
            raise ValueError("not a time")
        return cls(int(seq), str(log), time, seconds, str(outcome), str(answer), str(pusher))


def attempts_prefix(webhook: str) -> str:
    return f"{webhook}."


def recent(attempts: Iterable[DeliveryAttempt]) -> list[DeliveryAttempt]:
    """The ``attempts`` that are within the limits, newest first."""
    counts, kept = Counter[tuple[str, int]](), []
    for attempt in sorted(attempts, key=attrgetter("time"), reverse=True):
        counts[attempt.log, attempt.seq] += 1
        if counts[attempt.log, attempt.seq] <= ATTEMPTS_PER_MESSAGE_MAX:
            kept.append(attempt)
    return kept[:ATTEMPTS_MAX]
