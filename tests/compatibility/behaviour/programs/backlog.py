"""Numbered jobs of about 1 kB, how long each takes, and the record of their starts."""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence

from compatibility.behaviour import order

BATCH_MESSAGES = 50


def mixed_duration_s(place: int) -> float:
    """Most jobs take no time, and now and then the handler writes its buffer."""
    if place % 200 == 199:
        return 0.15
    return 0


class Backlog:
    """One job for each of ``keys``."""

    def __init__(self, topic: str, keys: Sequence[str | None]) -> None:
        self.topic = topic
        self.keys = keys
        self.starts: list[int] = []
        self._waiting = set(range(len(keys)))

    def batches(self) -> Iterator[list[tuple]]:
        numbers = range(len(self.keys))
        for first in numbers[::BATCH_MESSAGES]:
            yield [self._message(number) for number in numbers[first : first + BATCH_MESSAGES]]

    def note_start(self, payload: dict) -> int:
        """Returns the job's place."""
        self.starts.append(payload["number"])
        self._waiting.discard(payload["number"])
        return len(self.starts) - 1

    def is_drained(self) -> bool:
        return not self._waiting

    def counts(self) -> dict[str, int]:
        assert self.is_drained(), f"{len(self._waiting)} jobs never started"
        return {
            "operations": len(self.keys),
            "out of order": order.out_of_order(self.starts, self.keys),
            "repeated": len(self.starts) - len(self.keys),
        }

    def _message(self, number: int) -> tuple:
        return (self.topic, {"number": number, "text": secrets.token_urlsafe(720)}, self.keys[number])
