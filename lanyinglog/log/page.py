"""Collects the result of one read, from memory or from disk: a page of messages, or a position some messages back."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.format.batch import decoded_size
from lanyinglog.format.results import Item, Page
from lanyinglog.format.topics import is_reserved, matcher
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.state_machine import RunLocation


class PageBuilder:
    """Collects the items of one page until it is full. Compressed runs count with their decompressed size, because
    whoever reads the page may expand all of them."""

    def __init__(
        self, *, after: int, filters: Sequence[str], purged: Purged, messages_max: int, bytes_max: int
    ) -> None:
        self.through = after
        self.filters = filters
        self.purged = purged
        self.messages_left = messages_max
        self.bytes_left = bytes_max
        self._matches = matcher(filters)
        self._items: list[Item] = []
        self._passed_over = 0
        self._messages = 0
        self._bytes = 0

    @property
    def full(self) -> bool:
        return self.messages_left <= 0 or self.bytes_left <= 0

    def add(self, runs: Sequence[RunLocation], command: bytes, last_seq: int) -> bool:
        """Adds runs of one entry, and counts all messages up to ``last_seq`` as read. False if the page is full, and
        then it may end before that."""
        view, after = memoryview(command), self.through
        purged = self.purged.seq_of if self.purged.filters else None
        for topic, first_seq, timestamp, count, start, stop in runs:
            last = first_seq + count - 1
            if last <= after:
                continue
            if not self._matches(topic):
                if topic[0] == "$" and is_reserved(topic):  # a subscriber to ``>`` must learn of the gap
                    self._passed_over += last - max(after, first_seq - 1)
            elif purged is not None and first_seq <= purged(topic):
                self._passed_over += last - max(after, first_seq - 1)
            elif self.messages_left <= 0 or self.bytes_left <= 0:
                return False
            else:
                run = view[start:stop]
                self._items.append(Item(first_seq, timestamp, count, run))
                self.bytes_left -= decoded_size(run)
                self.messages_left -= count
                self._messages += count
                self._bytes += stop - start
            self.through = last
        self.through = max(self.through, last_seq)
        return not self.full

    def page(self) -> Page:
        return Page(self._items, self.through, self._messages, self._bytes, self._passed_over)


class BoundedPage(PageBuilder):
    """A page that ends at seq ``last`` at the latest, which must be the end of a run."""

    def __init__(
        self, *, after: int, last: int, filters: Sequence[str], purged: Purged, messages_max: int, bytes_max: int
    ) -> None:
        super().__init__(after=after, filters=filters, purged=purged, messages_max=messages_max, bytes_max=bytes_max)
        self._last = last

    @classmethod
    def of_all(cls, *, after: int, last: int, bytes_max: int) -> BoundedPage:
        """A page for every message, also reserved and purged ones."""
        page = cls(after=after, last=last, filters=(">",), purged=Purged(), messages_max=last, bytes_max=bytes_max)
        page._matches = matcher(page.filters, own=True)
        return page

    @property
    def full(self) -> bool:
        return self.through >= self._last or super().full

    def add(self, runs: Sequence[RunLocation], command: bytes, last_seq: int) -> bool:
        if last_seq > self._last:
            runs, last_seq = [run for run in runs if run[1] <= self._last], self._last
        return super().add(runs, command, last_seq)

    def page(self) -> Page:
        self.through = min(self.through, self._last)
        return super().page()


class BackwardCount:
    """Moves back from seq ``end`` until it has passed ``left`` matching messages. All after ``end`` are counted."""

    def __init__(self, *, end: int, left: int, filters: Sequence[str], purged: Purged) -> None:
        self.end = end
        self.left = left
        self.filters = filters
        self._purged = purged
        self._matches = matcher(filters)

    def add_run(self, topic: str, first_seq: int, count: int) -> bool:
        """Counts a run that is older than those before it. False once enough messages are counted."""
        if first_seq <= self.end and self._matches(topic) and first_seq > self._purged.seq_of(topic):
            last = min(self.end, first_seq + count - 1)
            taken = min(self.left, last + 1 - first_seq)
            self.end, self.left = last - taken, self.left - taken
        return self.left > 0

    def add(self, runs: Sequence[RunLocation], first_seq: int) -> bool:
        """Counts runs of one entry, and moves to before ``first_seq``. False once enough messages are counted."""
        if not all(self.add_run(run[0], run[1], run[3]) for run in reversed(runs)):
            return False
        self.end = min(self.end, first_seq - 1)
        return True
