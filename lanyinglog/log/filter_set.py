"""The filters of one reader, if they may be thousands and change one at a time.

A few filters are a tuple to the rest of the log, so that readers with the same ones share their pages. A *wide* set
can't be copied, hashed or compiled for each change or page. So the notifier knows it by its identity, and the set keeps
the notifier's index up to date. Older messages are read with a few filters that cover it, and the reader drops the
others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from lanyinglog.format.topics import NAMED_ONLY
from lanyinglog.log.subscriber_index import SubscriberIndex

NARROW_MAX = 256
"""A set with more filters is wide."""
COVERED_TOKENS_MAX = 32
"""A wide set whose filters begin with more different tokens is covered by ``>``."""


class FilterSet:
    """A set of topic filters that counts its members: a filter stays until it is discarded as often as it was added."""

    __slots__ = ("_counts", "_first_tokens", "_for_reads", "_index")

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._first_tokens: Counter[str] | None = None  # from when it is first wide
        self._for_reads: tuple[str, ...] | None = ()
        self._index: SubscriberIndex[Any] | None = None

    def __len__(self) -> int:
        return len(self._counts)

    @property
    def is_wide(self) -> bool:
        return len(self._counts) > NARROW_MAX

    def add(self, filters: Iterable[str]) -> None:
        for pattern in filters:
            self._counts[pattern] = self._counts.get(pattern, 0) + 1
            if self._counts[pattern] == 1:
                self._note(pattern, 1)
                if self._index is not None:
                    self._index.add(self, (pattern,))

    def discard(self, filters: Iterable[str]) -> None:
        for pattern in filters:
            self._counts[pattern] -= 1
            if not self._counts[pattern]:
                del self._counts[pattern]
                self._note(pattern, -1)
                if self._index is not None:
                    self._index.discard(self, (pattern,))

    def _note(self, changed: str, step: int) -> None:
        self._for_reads = None
        if (tokens := self._first_tokens) is not None:
            tokens[first := changed.partition(".")[0]] += step
            if not tokens[first]:
                del tokens[first]

    @property
    def for_reads(self) -> tuple[str, ...]:
        """The filters, or some that match at least their topics if the set `is_wide`."""
        if self._for_reads is None:
            self._for_reads = tuple(sorted(self._covering() if self.is_wide else self._counts))
        return self._for_reads

    def _covering(self) -> list[str]:
        if (tokens := self._first_tokens) is None:
            tokens = self._first_tokens = Counter(pattern.partition(".")[0] for pattern in self._counts)
        if len(tokens) > COVERED_TOKENS_MAX or "*" in tokens or ">" in tokens:
            return [">", *(pattern for token in NAMED_ONLY if token in tokens for pattern in (token, f"{token}.>"))]
        return [pattern for token in tokens for pattern in (token, f"{token}.>")]

    def list_in(self, index: SubscriberIndex[Any] | None) -> None:
        """Keeps the set in ``index`` from now on, or in none. An unchanged index costs nothing."""
        if index is not self._index:
            if self._index is not None:
                self._index.discard(self, self._counts)
            if index is not None:
                index.add(self, self._counts)
            self._index = index
