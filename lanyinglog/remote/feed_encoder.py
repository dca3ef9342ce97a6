"""The sending end of one feed: decides which rows, states and runs a follower gets next. No I/O.

It keeps no queue. It remembers how far the follower is, and makes each frame from the source's present state. So a slow
follower costs no memory, and skips the states in between.

Invariants

1. Rows are never older than messages: runs are sent only up to `through`, the last seq at which all rows were sent.
2. A `FeedState` is made in the same call that finds no more changed rows, so the follower's state is one that the
   source has had.
3. Runs are consecutive, unless a `FeedState` says that messages are skipped.
4. As on a node, no watermark of a retention rule lies beyond the follower's last seq: the feed skips instead.
5. A follower that knows no deletions gets none. The feed skips them, which also empties its ring of deleted messages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import asdict
from typing import Any, NamedTuple

from lanyinglog.errors import NoLeader, UnsupportedVersion
from lanyinglog.format import codec
from lanyinglog.format.levels import DELETIONS_SINCE, LEVEL_FLOOR, RULES_SINCE
from lanyinglog.format.results import Page
from lanyinglog.format.retention_rules import NO_RULES, Rules
from lanyinglog.format.routes import Routes
from lanyinglog.log.page import BoundedPage
from lanyinglog.log.status import ClusterView
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.machine.tokens.access import LOGIN_ROW
from lanyinglog.remote.run_columns import in_columns
from lanyinglog.remote.source import ACCESS, GROUPS, PURGES, RULES, FeedSource, continues_state
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.feed import PAGE_BYTES_MAX, RULES_NOT_KNOWN, FeedRow, FeedRows, FeedRuns, FeedState, Follow
from lanyinglog.wire.fields import SEQ_MAX
from lanyinglog.wire.replies import encode_push

ROWS_AT_ONCE = 500
"""Rows of a table in one frame. Encoding them takes about 2 ms."""
BEHIND_TIMEOUTS = 0.5
"""Election timeouts for which the source may be behind before it ends the feed. Under load it often is for a moment."""
CATCH_UP_S_MAX = 10.0
"""A follower that has not reached the end of the log for this long skips to it. Its readers then ask a node."""


class _FedTable(NamedTuple):
    """How to read one table of a source: what has changed lately, all keys, and the encoded row of a key."""

    name: str
    recent: Callable[[FeedSource], RecentChanges[str]]
    keys: Callable[[FeedSource], Iterable[str]]
    row: Callable[[FeedSource, str], bytes | None]
    withheld: tuple[str, ...] = ()
    """The beginnings of the keys that the follower does not get."""


def _purge_row(source: FeedSource, key: str) -> bytes | None:
    seq = source.purged.filters.get(key)
    return None if seq is None else codec.pack(seq)


def _group_row(source: FeedSource, key: str) -> bytes | None:
    group = source.group_table.get(key)
    return None if group is None else codec.pack([list(group.settings.as_dict().values()), group.former])


def _tables_for(level: int, *, has_messages: bool) -> tuple[_FedTable, ...]:
    """The tables as a follower can read them that knows the feature levels up to ``level``.

    One without messages serves no MQTT, and so needs no logins.
    """
    return (
        _FedTable(
            ACCESS,
            lambda source: source.access.recent_rows,
            lambda source: source.access.row_keys(),
            lambda source, key: source.access.row(key.encode(), level),
            () if has_messages else (LOGIN_ROW,),
        ),
        _FedTable(PURGES, lambda source: source.purge_changes, lambda source: source.purged.filters, _purge_row),
        _FedTable(GROUPS, lambda source: source.group_changes, lambda source: source.group_table, _group_row),
    )


class _RowSender:
    """Finds the rows of one table that the follower lacks. If the source has forgotten which, it sends them all."""

    def __init__(self, table: _FedTable) -> None:
        self._table = table
        self._recent: RecentChanges[str] | None = None
        self._count = 0
        self._unsent: list[str] = []

    def next(self, source: FeedSource) -> tuple[FeedRows | None, bool]:
        """The next frame, if there is one, and whether the table is then up to date."""
        table, replaces, is_fresh = self._table, False, not self._unsent
        if is_fresh:
            recent = table.recent(source)
            if recent is self._recent and recent.count == self._count:
                return None, True
            keys = recent.since(self._count) if recent is self._recent else None
            self._recent, self._count = recent, recent.count
            replaces = keys is None
            changed = table.keys(source) if keys is None else keys
            self._unsent = [key for key in changed if not key.startswith(table.withheld)]
        rows: list[FeedRow] = []
        size = 0
        while self._unsent and len(rows) < ROWS_AT_ONCE and size < PAGE_BYTES_MAX:
            key = self._unsent.pop()
            rows.append((key, row := table.row(source, key)))
            size += len(key) + len(row or b"")
        return FeedRows(table.name, replaces, rows), is_fresh and not self._unsent


class _RuleSender:
    """Finds the retention rules that the follower lacks. They are few enough for one frame."""

    def __init__(self) -> None:
        self._sent = NO_RULES

    def next(self, source: FeedSource) -> tuple[FeedRows | None, bool]:
        """As `_RowSender.next`."""
        sent, rules = self._sent, source.purged.rules
        if rules is sent:
            return None, True
        self._sent = rules
        rows: list[FeedRow] = [(rule.topics, None) for rule in sent if rules.get(rule.topics) is None]
        rows += [(rule.topics, codec.pack(list(rule[1:]))) for rule in rules if rule != sent.get(rule.topics)]
        if not rows:
            return None, True
        return FeedRows(RULES, False, rows), True


def _must_be_known(rules: Rules) -> bool:
    """Whether a follower has to know ``rules``. One that ignored them would serve what has expired.

    A user's rule counts at once, so that the refusal follows its cause. Nobody has asked for a default rule, so that
    counts only when it has expired a message.
    """
    return rules.highest > 0 or not all(rule.is_default for rule in rules)


class FeedEncoder:
    """One feed of ``source``, which ``follow`` has opened under the id ``request``. ``now`` is monotonic seconds.

    Call `next_state` until it has returned all frames. Then, unless `is_current`, read `next_page` and pass it to
    `push`. The constructor and `next_state` raise `NoLeader` if the follower should use another node, and
    `UnsupportedVersion` if it is too old for the log.
    """

    def __init__(self, request: int, follow: Follow, source: FeedSource, now: float) -> None:
        if follow.level is None or follow.level < LEVEL_FLOOR:
            raise UnsupportedVersion("this node serves no edge of 0.10.0 or earlier: upgrade the edge")
        if (why := source.why_behind) is not None:
            raise NoLeader(why)
        is_same = continues_state(source.lineage, source.applied, known_eras=follow.eras, known_entry=follow.entry)
        if is_same and (follow.after or 0) > source.last_seq:
            raise NoLeader(f"the node is behind: it is at seq {source.last_seq}, and its follower at {follow.after}")
        self.after = follow.after if is_same and follow.after is not None else source.last_seq
        """The last seq that the follower has, or has skipped."""
        self.through = self.after
        self.timeout_s = source.view.election_timeout_s
        self.sends_columns = not follow.slow
        """Whether runs travel as `FeedRuns`. Those have each topic twice, for which a slow link has no room."""
        self._request, self._source, self._has_messages = request, source, follow.messages
        self._eras = source.lineage
        tables = _tables_for(follow.level, has_messages=follow.messages)
        self._tables: list[_RowSender | _RuleSender] = [*map(_RowSender, tables)]
        self._knows_deletions = follow.level >= DELETIONS_SINCE
        self._knows_rules = follow.level >= RULES_SINCE
        if self._knows_rules:
            self._tables.append(_RuleSender())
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
        if not self._knows_rules and _must_be_known(source.purged.rules):
            raise UnsupportedVersion(RULES_NOT_KNOWN)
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
        elif (
            self._is_overtaken
            or now - self._current_at > CATCH_UP_S_MAX
            or (not self._knows_deletions and self.after < source.last_deletion_seq)
        ):
            self.skip()
        has_changed = self._sent != (source.level, source.first_seq) or self._routes is not source.routes
        if self._owes_state or has_changed or self._ping_us is not None:
            frames.append(to_frame(self._state(now), self._request))
        return frames, True

    @property
    def _is_overtaken(self) -> bool:
        """Whether retention has passed a message that the follower lacks."""
        return self.after + 1 < self._source.first_seq or self.after < self._source.purged.rules.highest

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
        """Encodes the filled `next_page` as a frame, and counts its messages as sent."""
        assert page.messages == page.through - self.after, "a feed has every message"
        if self.sends_columns:
            return self.pass_on(in_columns(self.after, page.items))
        frame = encode_push(self._request, prev=self.after, through=page.through, items=page.items)[0]
        self.after = page.through
        return frame

    def pass_on(self, runs: FeedRuns) -> bytes:
        """Encodes ``runs``, which are the follower's next, as a frame, and counts them as sent."""
        assert self.after == runs.prev < runs.through <= self.through, "invariants 1 and 3"
        self.after = runs.through
        return to_frame(runs, self._request)
