"""Numbered jobs, how long each takes, and the record of their starts."""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Sequence

from compatibility.behaviour import order

BATCH_MESSAGES = 100
TEXT_BYTES = 3_000
"""A worker's credit of such jobs is more than the leader reads from its log at once."""


def mixed_duration_s(place: int) -> float:
    """Most jobs take no time, and now and then the handler writes its buffer.

    One job takes much longer. Workers adapt to their round trips, so on a busy machine only that job counts as slow.
    """
    if place == 300:
        return 1.5
    if place % 200 == 199:
        return 0.15
    return 0


class Backlog:
    """One job for each of ``keys``."""

    def __init__(self, topic: str, keys: Sequence[str | None], *, text_bytes: int = TEXT_BYTES) -> None:
        self.topic = topic
        self.keys = keys
        self.starts: list[int] = []
        self._text_bytes = text_bytes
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
        return (self.topic, {"number": number, "text": secrets.token_hex(self._text_bytes // 2)}, self.keys[number])
