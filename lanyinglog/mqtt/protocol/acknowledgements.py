"""Which messages of one log a client has acknowledged, in any order. No I/O.

A session's position stays below its oldest unacknowledged message. If the client acknowledges later ones, the session
also stores the newest of those, and the seqs before it that are missing. They are in flight, so there are few.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterable
from itertools import takewhile

from lanyinglog.format.mqtt_sessions import Acknowledged, pack_seqs, unpack_seqs
from lanyinglog.format.results import Item


class Acknowledgements:
    """Tracks which messages of ``log`` in its ``era`` a client has acknowledged, going on from the ``stored``
    acknowledgements of earlier connections.

    ``scanned`` is always the seq up to which this connection has dealt with every message.
    """

    __slots__ = ("_earlier_missing", "_era", "_log", "_was_beyond", "through", "waiting")

    def __init__(self, stored: Iterable[Acknowledged] = (), log: str = "", era: int = 0) -> None:
        earlier = next((record for record in stored if (record.log, record.era) == (log, era)), Acknowledged())
        self.waiting: dict[int, None] = {}
        """The seqs that this connection has sent and that are not acknowledged, ascending."""
        self.through = earlier.through
        """The newest seq that is acknowledged."""
        self._log, self._era = log, era
        self._earlier_missing = unpack_seqs(earlier.missing)
        self._was_beyond = bool(earlier.through)

    def position(self, scanned: int) -> int:
        """The seq up to which everything is acknowledged."""
        return next(iter(self.waiting)) - 1 if self.waiting else scanned

    def acknowledge(self, seq: int, scanned: int) -> Acknowledged | None:
        """Marks message ``seq`` as acknowledged, and returns what the session has to store besides its position. That
        is nothing while the order is kept.
        """
        if seq not in self.waiting:
            return None
        del self.waiting[seq]
        self.through = max(self.through, seq)
        was_beyond, self._was_beyond = self._was_beyond, self.through > self.position(scanned)
        return self._record(scanned) if was_beyond or self._was_beyond else None

    def beyond(self, scanned: int) -> list[Acknowledged]:
        """What the end of the connection has to store besides the position."""
        return [self._record(scanned)] if self.through > self.position(scanned) else []

    def _record(self, scanned: int) -> Acknowledged:
        unsent = self._earlier_missing[bisect_right(self._earlier_missing, scanned) :]
        missing = [*takewhile(self.through.__gt__, self.waiting), *unsent]
        return Acknowledged(self._log, self._era, self.through, pack_seqs(missing))

    def skip(self, seq: int, stop_seq: int, backlog: deque[Item]) -> int:
        """Passes what earlier connections had acknowledged from ``seq`` on, which is at most ``through``.

        Returns the last such seq up to ``stop_seq``, or ``seq - 1``, and drops the items that end there or before.
        """
        missing = self._earlier_missing
        at = bisect_left(missing, seq)
        last_seq = min(stop_seq, missing[at] - 1 if at < len(missing) else self.through)
        while backlog and backlog[0].first_seq + backlog[0].count - 1 <= last_seq:
            backlog.popleft()
        return last_seq
