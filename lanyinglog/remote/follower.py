"""The receiving end of a feed: the state of a remote log, as a function of the frames that it got. No I/O.

Invariants

1. Within one history, neither rows nor `last_seq` go back, whichever node the feed resumes at.
2. The ring has consecutive committed runs of one history. When the feed skips, or the history changes, it starts anew.
3. Rows take effect together, with the next `FeedState`. A feed that ends before that has changed nothing.
4. `contact_at` is a time at which the rows were those of a node that had a leader. It comes from this process's own
   clock, by the echo of a ping. So frames that have waited in a buffer do not renew it.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from lanyinglog.errors import BadRequest, NoLeader, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.levels import LEVEL_FLOOR
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.retention_rules import Rules, TopicRule
from lanyinglog.format.routes import MAIN, NO_ROUTES, Routes
from lanyinglog.log.cluster_clock import WallTime
from lanyinglog.log.status import ClusterView
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.groups import Group, settings_of
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.machine.tokens.access import Access
from lanyinglog.net import slow_link
from lanyinglog.remote.ring import RING_BYTES_MAX, Ring
from lanyinglog.remote.source import ACCESS, GROUPS, PURGES, RULES, continues_state
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.feed import FeedPing, FeedRow, FeedRows, FeedRuns, FeedState, Follow
from lanyinglog.wire.replies import Error, Push

CUT_OFF_TIMEOUTS = 2
"""Election timeouts after `FeedFollower.contact_at` from which the log counts as cut off, as on a node."""
RESUME_S_MAX = 60.0
"""After an outage this long, a feed begins at the end of the log, because no reader is left who waits for the rest."""


class RemoteGroup(NamedTuple):
    """What decides who may join a consumer group, and with which options (`machine.groups.Group`)."""

    settings: GroupSettings
    former: tuple[int, ...]

    def check_options(self, name: str, options: Mapping[str, Any]) -> None:
        Group(self.settings, 0, RangeSet(), former=self.former).check_options(name, options)


class _Tables:
    """The rows that a feed carries, decoded."""

    def __init__(self) -> None:
        self.access = Access()
        self.purged = Purged()
        self.purge_changes: RecentChanges[str] = RecentChanges()
        self.groups: dict[str, RemoteGroup] = {}
        self.group_changes: RecentChanges[str] = RecentChanges()

    def put(self, table: str, rows: Sequence[FeedRow]) -> None:
        """Applies changed ``rows`` to ``table``. It ignores unknown tables, so that a later version can add some."""
        if table == ACCESS:
            for key, row in rows:
                self.access.put_row(key.encode(), row)
        elif table == PURGES:
            self.purged = self.purged.with_changes(
                {key: None if row is None else int(codec.unpack(row)) for key, row in rows}
            )
            for key, _ in rows:
                self.purge_changes.note(key)
        elif table == GROUPS:
            for key, row in rows:
                if row is None:
                    self.groups.pop(key, None)
                else:
                    settings, former = codec.unpack(row)
                    self.groups[key] = RemoteGroup(settings_of(settings), tuple(former))
                self.group_changes.note(key)
        elif table == RULES:
            rules = {rule.topics: rule for rule in self.purged.rules}
            for topics, row in rows:
                if row is None:
                    rules.pop(topics, None)
                else:
                    rules[topics] = TopicRule(topics, *codec.unpack(row))
            self.purged = self.purged.with_rules(Rules(rules.values()))

    def adopt(self, table: str, other: _Tables) -> None:
        """Takes ``table`` from ``other``. An equal one stays, so that a change of nodes rechecks no client's rights."""
        if table == ACCESS and not self.access.has_same_rows(other.access):
            self.access = other.access
        elif table == PURGES and self.purged.filters != other.purged.filters:
            self.purged, self.purge_changes = other.purged.with_rules(self.purged.rules), other.purge_changes
        elif table == RULES and list(self.purged.rules) != list(other.purged.rules):
            self.purged = self.purged.with_rules(other.purged.rules)
        elif table == GROUPS and self.groups != other.groups:
            self.groups, self.group_changes = other.groups, other.group_changes


class FeedFollower:
    """Keeps the state of the remote log ``name``, with or without its ``messages``, from the frames of a feed. ``now``
    is monotonic seconds, and not negative.

    Send `follow` on each new connection, then `ping` regularly, and pass all frames to `receive`.
    """

    def __init__(
        self, name: str, *, messages: bool = True, ring_bytes_max: int = RING_BYTES_MAX, is_slow: bool = False
    ) -> None:
        self.name = name
        self.has_messages = messages
        self.is_slow = is_slow
        self.ring = Ring(0, ring_bytes_max)
        self.tables = _Tables()
        self.routes = NO_ROUTES
        self.view = ClusterView()
        self.lineage: Lineage = ()
        """Empty until the first state has come."""
        self.applied = self.level = 0
        self.first_seq = 1
        self.contact_at = self.answered_at = -math.inf
        """The second is when the newest ping that has been answered was sent."""
        self.is_following = False
        """Whether the present feed has brought a state."""
        self._ring_bytes_max = ring_bytes_max
        self._goal = 0  # the log's last seq when the present feed began
        self._wall: tuple[WallTime, float] | None = None
        self._replacement, self._replaced = _Tables(), set[str]()
        self._changes: list[FeedRows] = []

    @property
    def last_seq(self) -> int:
        return self.ring.tail.last_seq

    @property
    def is_catching_up(self) -> bool:
        """Whether the feed is still sending messages from before it began."""
        return self.last_seq < self._goal

    def is_cut_off(self, now: float) -> bool:
        age_s = now - self.contact_at
        return age_s >= CUT_OFF_TIMEOUTS * self.view.election_timeout_s and (
            not self.is_slow or age_s >= slow_link.STALE_S
        )

    def wall_time(self, now: float) -> WallTime | None:
        """The node's wall time, advanced by this process's monotonic clock. None before the first state."""
        if self._wall is None:
            return None
        (low, high, earliest, alternatives, steady_s), at = self._wall
        ns = round((now - at) * 1e9)
        return WallTime(
            low + ns, high + ns, earliest + ns, tuple(time_ns + ns for time_ns in alternatives), steady_s + now - at
        )

    def follow(self, now: float) -> Follow:
        """The request that opens a feed. The frames of the previous one must not be passed to `receive` afterwards."""
        self.is_following = False
        self._replacement, self._replaced, self._changes = _Tables(), {RULES}, []
        after = self.last_seq if now - self.contact_at < RESUME_S_MAX else None
        return Follow(
            self.name,
            self.has_messages,
            self.lineage,
            self.applied,
            after,
            self.ping(now).sent_us,
            self.is_slow or None,
            FeatureLevel.KNOWN,
        )

    def ping(self, now: float) -> FeedPing:
        return FeedPing(int(now * 1e6))

    def receive(self, message: WireMessage, now: float) -> None:
        """Takes a frame of the feed: appends its runs, stages its rows, or commits its state. Raises a `LanyingError`
        if the feed must end: the node's own, or `NoLeader` or `ProtocolError`.
        """
        if isinstance(message, FeedRuns | Push) and self.is_following:
            self.ring.append(message)
            self._hide_deleted()
            return
        if isinstance(message, Error):
            raise message.exception()
        try:
            if isinstance(message, FeedRows):
                self._stage(message)
            elif isinstance(message, FeedState):
                self._commit(message, now)
            else:
                raise ProtocolError(f"a feed has no place for the frame {message.NAME} here")
        except (BadRequest, TypeError, ValueError, LookupError, AttributeError) as error:
            raise ProtocolError(f"{message.NAME} is malformed: {error!r:.200}") from error

    def _stage(self, rows: FeedRows) -> None:
        """Keeps ``rows`` until the next state commits them. A whole table is decoded as it arrives, because it may be
        too large for one step. Changes are few, and wait.
        """
        if rows.replaces:
            self._replaced.add(rows.table)
            self._replacement.adopt(rows.table, _Tables())
        if rows.table in self._replaced:
            self._replacement.put(rows.table, rows.rows)
        else:
            self._changes.append(rows)

    def _commit(self, state: FeedState, now: float) -> None:
        if state.level < LEVEL_FLOOR and self.name == MAIN and self.has_messages:
            raise NoLeader(f"the log has feature level {state.level}: upgrade the nodes first")
        is_same = continues_state(state.eras, state.entry, known_eras=self.lineage, known_entry=self.applied)
        if is_same and state.after < self.last_seq:
            raise ProtocolError(f"the feed goes back from seq {self.last_seq} to {state.after}")
        if not (self.is_following and is_same) and not self._replaced >= {ACCESS, PURGES, GROUPS}:
            raise ProtocolError("the feed began without all rows")
        values = state.values
        view = ClusterView.of(values["view"]) if "view" in values else self.view
        routes = Routes.of(values["routes"]) if "routes" in values else self.routes
        low, high, earliest, alternatives, steady_s = values["wall"]
        wall = WallTime(int(low), int(high), int(earliest), tuple(map(int, alternatives)), float(steady_s))
        self._commit_rows()
        if not is_same or state.after > self.last_seq:
            self.ring = Ring(state.after, self._ring_bytes_max)
        self._hide_deleted()
        if not is_same:
            self.lineage = state.eras
        if routes != self.routes:
            self.routes = routes
        if not self.is_following:
            self.is_following, self._goal = True, state.last_seq
        self.first_seq = max(self.first_seq, state.first_seq) if is_same else state.first_seq
        self.applied, self.level, self.view = state.entry, state.level, view
        if state.echo_us is not None:
            self.answered_at = min(now, state.echo_us / 1e6)
            self.contact_at = max(self.contact_at, self.answered_at - state.silent_us / 1e6)
        self._wall = wall, now

    def _hide_deleted(self) -> None:
        self.tables.purged = self.tables.purged.with_deleted(self.ring.deleted)

    def _commit_rows(self) -> None:
        if not (self._replaced or self._changes):
            return
        for table in sorted(self._replaced):
            self.tables.adopt(table, self._replacement)
        for rows in self._changes:
            self.tables.put(rows.table, rows.rows)
        self._replacement, self._replaced, self._changes = _Tables(), set(), []
