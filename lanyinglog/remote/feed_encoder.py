"""The sending end of one feed: decides which rows, states and runs a follower gets next. No I/O.

It keeps no queue. It remembers how far the follower is, and makes each frame from the source's present state. So a slow
follower costs no memory, and skips the states in between.

Invariants

1. Rows are never older than messages: runs are sent only up to `through`, the last seq at which all rows were sent.
2. A `FeedState` is made in the same call that finds no more changed rows, so the follower's state is one that the
   source has had.
3. Runs are consecutive, unless a `FeedState` says that messages are skipped.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from lanyinglog.errors import NoLeader
from lanyinglog.format import codec
from lanyinglog.format.results import Page
from lanyinglog.format.routes import Routes
from lanyinglog.log.page import BoundedPage
from lanyinglog.log.status import ClusterView
from lanyinglog.machine.access import Access
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.remote.source import ACCESS, GROUPS, PURGES, FeedSource, continues_state
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.feed import PAGE_BYTES_MAX, FeedRow, FeedRows, FeedState, Follow
from lanyinglog.wire.fields import SEQ_MAX
from lanyinglog.wire.replies import encode_push

ROWS_AT_ONCE = 500
"""Rows of a table in one frame. Encoding them takes about 2 ms."""
BEHIND_TIMEOUTS = 0.5
"""Election timeouts for which the source may be behind before it ends the feed. Under load it often is for a moment."""
CATCH_UP_S_MAX = 10.0
"""A follower that has not reached the end of the log for this long skips to it. Its readers then ask a node."""


class _RowSender(ABC):
    """Finds the rows of one table that the follower lacks."""

    table: str

    def __init__(self) -> None:
        self._unsent: list[str] = []

    @abstractmethod
    def _changes(self, source: FeedSource) -> tuple[bool, list[str]]:
        """Whether the whole table must be sent, and the keys to send. They count as sent afterwards."""

    @abstractmethod
    def _row(self, source: FeedSource, key: str) -> bytes | None: ...

    def next(self, source: FeedSource) -> tuple[FeedRows | None, bool]:
        """The next frame, if there is one, and whether the table is then up to date."""
        replaces, is_fresh = False, not self._unsent
        if is_fresh:
            replaces, self._unsent = self._changes(source)
            if not (replaces or self._unsent):
                return None, True
        rows: list[FeedRow] = []
        size = 0
        while self._unsent and len(rows) < ROWS_AT_ONCE and size < PAGE_BYTES_MAX:
            key = self._unsent.pop()
            rows.append((key, row := self._row(source, key)))
            size += len(key) + len(row or b"")
        return FeedRows(self.table, replaces, rows), is_fresh and not self._unsent


class _AccessSender(_RowSender):
    table = ACCESS
    _seen: Access | None = None
    _count = 0

    def _changes(self, source: FeedSource) -> tuple[bool, list[str]]:
        access = source.access
        keys = access.recent_rows.since(self._count) if access is self._seen else None
        self._seen, self._count = access, access.recent_rows.count
        return keys is None, [key.decode() for key in (access.row_keys() if keys is None else keys)]

    def _row(self, source: FeedSource, key: str) -> bytes | None:
        return source.access.row(key.encode())


class _PurgeSender(_RowSender):
    table = PURGES
    _seen: Purged | None = None

    def _changes(self, source: FeedSource) -> tuple[bool, list[str]]:
        seen, self._seen = self._seen, source.purged
        if seen is self._seen:
            return False, []
        old, new = {} if seen is None else seen.filters, self._seen.filters
        return seen is None, [key for key, seq in new.items() if old.get(key) != seq] + [k for k in old if k not in new]

    def _row(self, source: FeedSource, key: str) -> bytes | None:
        seq = source.purged.filters.get(key)
        return None if seq is None else codec.pack(seq)


class _GroupSender(_RowSender):
    table = GROUPS
    _seen: RecentChanges[str] | None = None
    _count = 0

    def _changes(self, source: FeedSource) -> tuple[bool, list[str]]:
        recent = source.group_changes
        keys = recent.since(self._count) if recent is self._seen else None
        self._seen, self._count = recent, recent.count
        return keys is None, list(source.group_table) if keys is None else keys

    def _row(self, source: FeedSource, key: str) -> bytes | None:
        group = source.group_table.get(key)
        return None if group is None else codec.pack([list(group.settings.as_dict().values()), group.former])


class FeedEncoder:
    """One feed of ``source``, which ``follow`` has opened under the id ``request``. ``now`` is monotonic seconds.

    Call `next_state` until it has returned all frames. Then, unless `is_current`, read `next_page` and pass it to
    `push`. The constructor and `next_state` raise `NoLeader` if the follower should use another node.
    """

    def __init__(self, request: int, follow: Follow, source: FeedSource, now: float) -> None:
        if (why := source.why_behind) is not None:
            raise NoLeader(why)
        is_same = continues_state(source.lineage, source.applied, known_eras=follow.eras, known_entry=follow.entry)
        if is_same and (follow.after or 0) > source.last_seq:
            raise NoLeader(f"the node is behind: it is at seq {source.last_seq}, and its follower at {follow.after}")
        self.after = follow.after if is_same and follow.after is not None else source.last_seq
        """The last seq that the follower has, or has skipped."""
        self.through = self.after
        self.timeout_s = source.view.election_timeout_s
        self._request, self._source, self._has_messages = request, source, follow.messages
        self._eras = source.lineage
        self._tables: Sequence[_RowSender] = (_AccessSender(), _PurgeSender(), _GroupSender())
        self._ping_us: int | None = follow.sent_us
        self._owes_state = True
        self._sent: tuple[int, int] | None = None  # the level and the first seq
        self._view: ClusterView | None = None
        self._routes: Routes | None = None
        self._current_at = self._usable_at = now

    def ping(self, sent_us: int) -> None:
        self._ping_us = sent_us

    @property
    def is_current(self) -> bool:
        """Whether the follower has all messages that it may get before the next `next_state`."""
        return self.after >= self.through

    @property
    def lacks_messages(self) -> bool:
        return self._has_messages and self.after < self._source.last_seq

    @property
    def has_work(self) -> bool:
        """Whether there is a ping to answer or a message to send. Changed rows may wait for either."""
        return self._ping_us is not None or self.lacks_messages

    def next_state(self, now: float) -> tuple[list[bytes], bool]:
        """Frames with changed rows and the state, and whether they are all. The work of a call is bounded."""
        source = self._source
        if source.lineage != self._eras:
            raise NoLeader("the log has entered another era: follow it again")
        found = [table.next(source) for table in self._tables]
        frames = [to_frame(rows, self._request) for rows, _ in found if rows is not None]
        self._owes_state |= bool(frames)
        if not all(is_done for _, is_done in found):
            return frames, False
        if self.is_current:
            self._current_at = now
        self.through = source.last_seq
        if not self._has_messages:
            self.after = self.through
        elif self.after + 1 < source.first_seq or now - self._current_at > CATCH_UP_S_MAX:
            self.skip()
        has_changed = self._sent != (source.level, source.first_seq) or self._routes is not source.routes
        if self._owes_state or has_changed or self._ping_us is not None:
            frames.append(to_frame(self._state(now), self._request))
        return frames, True

    def skip(self) -> None:
        """Leaves out the messages up to `through`. The next `next_state` tells the follower."""
        self._owes_state |= self.after < self.through
        self.after = self.through

    def _state(self, now: float) -> FeedState:
        source, echo_us = self._source, self._ping_us
        if (why := source.why_behind) is None:
            self._usable_at = now
        elif now - self._usable_at >= BEHIND_TIMEOUTS * self.timeout_s:
            raise NoLeader(why)
        values: dict[str, Any] = {"wall": list(source.wall_time())}
        if (view := source.view) != self._view:
            self._view, values["view"] = view, asdict(view)
        if source.routes is not self._routes:
            self._routes, values["routes"] = source.routes, source.routes.as_dict()
        self._ping_us, self._owes_state, self._sent = None, False, (source.level, source.first_seq)
        return FeedState(
            eras=source.lineage,
            entry=source.applied,
            level=source.level,
            first_seq=source.first_seq,
            last_seq=source.last_seq,
            after=self.after,
            silent_us=round(max(0, min(source.silent_s * 1e6, SEQ_MAX // 2))),
            echo_us=echo_us if why is None else None,
            values=values,
        )

    def next_page(self) -> BoundedPage:
        """An empty page for the runs that the follower gets next: all topics, purged or not."""
        return BoundedPage.of_all(after=self.after, last=self.through, bytes_max=PAGE_BYTES_MAX)

    def push(self, page: Page) -> bytes:
        """The frame for the filled `next_page`."""
        assert page.messages == page.through - self.after, "a feed has every message"
        frame = encode_push(self._request, prev=self.after, through=page.through, items=page.items)[0]
        self.after = page.through
        return frame
