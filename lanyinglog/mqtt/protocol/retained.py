"""How far the subscriptions of one connection have got through the retained messages that they are owed."""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence
from itertools import islice, takewhile
from operator import attrgetter
from typing import NamedTuple

from lanyinglog.format.mqtt_sessions import StoredSubscription
from lanyinglog.format.tables import KeySet, Row, RowPage
from lanyinglog.format.topics import key_prefixes, matcher
from lanyinglog.mqtt.protocol.names import is_hidden

READ_TOGETHER_MAX = 128
"""Scans that share one read, which at an edge is a round trip. It is half the rows of a page."""
UNSTORED_MAX = 256
"""With this many scans whose end the log has yet to store, no more rows are read. It bounds the size of an update."""
_KEY = attrgetter("key")


class RetainedRead(NamedTuple):
    """Asks for a page of ``keys`` of the retained table, after the key ``after``, as of ``seq`` or later."""

    keys: KeySet
    after: str
    seq: int


class RetainedScan:
    """The progress of sending the retained rows that match ``patterns``, in the order of their keys, if they were
    written up to ``seq``.

    A row that was written later is left out, because its message follows in the log. ``subscription`` is None for the
    rows whose QoS 2 delivery an earlier connection had begun.
    """

    def __init__(
        self, subscription: StoredSubscription | None, patterns: Sequence[str], seq: int, *, is_resumed: bool
    ) -> None:
        self.subscription = subscription
        self.seq = seq
        self.is_resumed = is_resumed
        self.rows: deque[Row] = deque()
        """Read, and not sent yet."""
        self.unacknowledged: dict[str, str] = {}
        """The keys of rows in flight at QoS 1, each with the key of the row before it."""
        self._patterns = patterns
        self._sent = "" if subscription is None else subscription.retained_after or ""
        self._read_after: str | None = self._sent
        self.stored_progress: str | None = self._sent

    @property
    def is_sent(self) -> bool:
        return self._read_after is None and not self.rows

    @property
    def progress(self) -> str | None:
        """The key after which another connection would have to go on, or None if nothing is left."""
        return next(iter(self.unacknowledged.values()), None if self.is_sent else self._sent)

    @property
    def is_unread(self) -> bool:
        return self._read_after == ""

    @property
    def prefixes(self) -> list[str]:
        return key_prefixes(self._patterns)

    @property
    def read_after(self) -> str | None:
        """The key after which its next page begins. None while it has rows to send, and at its end."""
        return None if self.rows else self._read_after

    def add(self, page: RowPage) -> None:
        """Takes its rows of ``page``, which may have those of other scans too."""
        rows: list[Row] = []
        for prefix in self.prefixes:
            at = bisect_left(page.rows, prefix.rstrip("\0"), key=_KEY)
            while at < len(page.rows) and f"{page.rows[at].key}\0".startswith(prefix):
                rows.append(page.rows[at])
                at += 1
        if rows:
            matches, first = matcher(self._patterns), self._patterns[0]
            self.rows += [
                row for row in rows if row.seq <= self.seq and matches(row.key) and not is_hidden(row.key, first)
            ]
        self._read_after = page.after

    def drop_rows(self) -> None:
        """Forgets the rows that are not sent yet, so that they are read again."""
        if self.rows:
            self.rows.clear()
            self._read_after = self._sent

    def take(self, *, needs_ack: bool) -> None:
        """Moves past the first of `rows`."""
        key = self.rows.popleft().key
        if needs_ack:
            self.unacknowledged[key] = self._sent
        self._sent = key


class RetainedScans:
    """The scans of one connection, which take turns in the order of their seqs. They hold one page of rows at most.

    With ``is_persistent``, a scan stays until the log has stored its end.
    """

    __slots__ = ("_is_persistent", "_together", "_unsent", "_unstored")

    def __init__(self, *, is_persistent: bool) -> None:
        self._is_persistent = is_persistent
        self._unsent: OrderedDict[str, RetainedScan] = OrderedDict()  # by filter, or "" without a subscription
        self._unstored: dict[str, RetainedScan] = {}
        self._together = READ_TOGETHER_MAX

    def __bool__(self) -> bool:
        return bool(self._unsent or self._unstored)

    def add(self, scans: Iterable[RetainedScan]) -> None:
        """Queues ``scans`` in the order of their seqs. None of them may have a lower seq than an earlier one."""
        for scan in sorted(scans, key=attrgetter("seq")):
            self._unsent["" if scan.subscription is None else scan.subscription.filter] = scan

    def discard(self, name: str) -> None:
        """Ends the scan of the filter ``name``, if there is one."""
        self._unsent.pop(name, None)
        self._unstored.pop(name, None)

    @property
    def current(self) -> RetainedScan | None:
        for scan in self._unsent.values():
            if not scan.is_sent:
                return scan
        return None

    def tidy(self) -> bool:
        """Sets the scans aside that are sent. Returns whether that without a subscription was among them."""
        found = False
        while self._unsent and next(iter(self._unsent.values())).is_sent:
            name, scan = self._unsent.popitem(last=False)
            found |= not name
            if name and self._is_persistent and scan.stored_progress is not None:
                self._unstored[name] = scan
        return found

    # --------------------------------------------------------------------------------------------------------- reading
    def _to_read(self, scanned: int) -> list[RetainedScan]:
        if (first := self.current) is None or first.read_after is None or len(self._unstored) >= UNSTORED_MAX:
            return []
        unsent = (scan for scan in self._unsent.values() if not scan.is_sent)
        due = takewhile(lambda scan: scan.is_unread and scan.seq <= scanned, unsent)
        return list(islice(due, self._together)) or [first]

    def next_read(self, scanned: int) -> RetainedRead | None:
        """The read of retained rows that is due, or None. It is for `current`, whose seq the log's scan must have
        reached, and perhaps for the next ones.
        """
        if not (scans := self._to_read(scanned)):
            return None
        keys = KeySet.of(prefix.encode() for scan in scans for prefix in scan.prefixes)
        return RetainedRead(keys, scans[0].read_after or "", scans[-1].seq)

    def drop_rows(self) -> None:
        for scan in self._unsent.values():
            scan.drop_rows()

    def offer(self, page: RowPage, scanned: int) -> None:
        """Hands the rows that `next_read` has asked for to their scans. An incomplete page for several scans is
        dropped, and fewer share the next read.
        """
        scans = self._to_read(scanned)
        if page.after is not None and len(scans) > 1:  # the first may have none of these rows
            self._together = max(1, len(scans) // 4)
            return
        for scan in scans:
            scan.add(page)
        if page.after is None:
            self._together = min(2 * self._together, READ_TOGETHER_MAX)

    # ------------------------------------------------------------------------------------------------- session updates
    def changes(self) -> list[tuple[str, int, str | None]]:
        """The filter, seq and progress of each scan that has moved since it was stored, for the ``retained_sent`` of
        the next update.
        """
        if not self._is_persistent:
            return []
        begun = list(self._unstored.items())
        for name, scan in self._unsent.items():
            begun.append((name, scan))
            if not scan.is_sent:
                break
        return [
            (name, moved.seq, moved.progress)
            for name, moved in begun
            if name and moved.progress != moved.stored_progress
        ]

    def on_stored(self, changes: Sequence[tuple[str, int, str | None]]) -> None:
        for name, _, after in changes:
            if (scan := self._unstored.get(name) or self._unsent.get(name)) is not None:
                scan.stored_progress = after
                if after is None:
                    self._unstored.pop(name, None)
