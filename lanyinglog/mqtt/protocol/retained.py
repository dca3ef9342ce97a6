"""How far one subscription has got through the retained messages that it is owed."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from lanyinglog.format.mqtt_sessions import StoredSubscription
from lanyinglog.format.tables import KeySet, Row, RowPage
from lanyinglog.format.topics import key_prefixes, matcher
from lanyinglog.mqtt.protocol.names import is_hidden


class RetainedRead(NamedTuple):
    """Asks for a page of ``keys`` of the retained table, after the key ``after``, as of ``seq`` or later."""

    keys: KeySet
    after: str
    seq: int


class RetainedScan:
    """The rows that match ``patterns``, in the order of their keys, if they were written up to ``seq``.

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

    def next_read(self) -> RetainedRead | None:
        if self.rows or self._read_after is None:
            return None
        keys = KeySet.of(prefix.encode() for prefix in key_prefixes(self._patterns))
        return RetainedRead(keys, self._read_after, self.seq)

    def add(self, page: RowPage) -> None:
        matches, first = matcher(self._patterns), self._patterns[0]
        self.rows += [
            row for row in page.rows if row.seq <= self.seq and matches(row.key) and not is_hidden(row.key, first)
        ]
        self._read_after = page.after

    def take(self, *, needs_ack: bool) -> None:
        """Moves past the first of `rows`."""
        key = self.rows.popleft().key
        if needs_ack:
            self.unacknowledged[key] = self._sent
        self._sent = key
