"""MQTT sessions as replicated state, with their wills and the incarnations of the nodes that serve them.

A node that serves MQTT begins an *incarnation*, which ends its previous one, and numbers its updates within it
(`log.mqtt.link`). The leader ends an incarnation that has gone silent, and then its connections, a few at a time
(`mqtt.leader.duties`). Each edge process has an incarnation too (`machine.mqtt.edges`).

Will delays and session expiry are measured by the *session clock*. Only the leader advances it, by the time that its
monotonic clock has seen pass. So no wall clock matters, and a timer may end late but never early.

Invariants

1. The updates of an incarnation take effect in the order of their numbers, each at most once, and none after its end.
2. An update is atomic. One that is refused changes nothing, but uses up its number, so the refusal is definite (P7).
3. Only the newest connection of a session changes it, through the incarnation that opened that connection.
4. A will is published at most once, and after every update of its connection.
5. The work of a command does not grow with the number of sessions, apart from lookups in sorted lists.
6. Only opening and ending a session take time in proportion to its subscriptions.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from lanyinglog.errors import BadBatch, BadRequest, Busy, LanyingError, Lost, StorageFull
from lanyinglog.format import codec
from lanyinglog.format.batch import crc32c, skim_batch
from lanyinglog.format.groups import GroupSettings, check_group
from lanyinglog.format.levels import (
    JOINT_PUBLISH_SINCE,
    LATE_WILLS_SINCE,
    MQTT_OUTBOX_SINCE,
    MQTT_SIZES_SINCE,
    OWNERS_SINCE,
)
from lanyinglog.format.mqtt_sessions import (
    ALL_SUBSCRIPTIONS_MAX,
    ALL_WILLS_BYTES_MAX,
    EARLY_STARTS_MAX,
    EARLY_SUBSCRIPTIONS_MAX,
    EARLY_USER_SESSIONS_MAX,
    EDGES_MAX,
    EXPIRY_S_MAX,
    SESSIONS_MAX,
    SHARED_GROUPS_MAX,
    STARTS_MAX,
    SUBSCRIPTIONS_MAX,
    ClosedBy,
    CloseSession,
    LogPosition,
    NewSubscription,
    OpenSession,
    SessionResult,
    SessionUpdate,
    StoredSession,
)
from lanyinglog.format.owners import SharedLimit, is_owner
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import KIND_MQTT_UPDATE
from lanyinglog.machine.groups import GROUPS_MAX, Groups, encode_change
from lanyinglog.machine.logs import LogTable
from lanyinglog.machine.mqtt import commands
from lanyinglog.machine.mqtt.births import Lateness, keys_of
from lanyinglog.machine.mqtt.edges import EdgeEvent, EdgeIncarnation, EdgeIncarnations
from lanyinglog.machine.mqtt.outbox import Outbox
from lanyinglog.machine.mqtt.subscriptions import FiltersAfter
from lanyinglog.machine.mqtt.table import SessionTable, owner_in_name, session_name
from lanyinglog.machine.mqtt.updates import check_starts, interrupted, moved, moved_in_logs, updated, with_acknowledged
from lanyinglog.machine.mqtt.wills import Wills
from lanyinglog.machine.state_part import ApplyContext

RETAINED_BUCKETS = 1_024
"""`apply` can't read a row. So to delete an expired retained message unless it was replaced, the state remembers the
last change in each of this many buckets of keys.
"""
_OWN, _BUCKET, _SHARED_STARTS = b"", b"r", b"g"
_BUCKET_NUMBER = struct.Struct(">H")
_LATENESS_MAX = {"will": Lateness.ON_TIME, "overtaken_will": Lateness.OVERTAKEN}
"""Up to which these duties may have a batch."""

UpdateOutcome = SessionResult | LanyingError | None
"""The result of an update. None is for positions and joint publishes."""


class Incarnation(NamedTuple):
    """The newest incarnation of a node. The node chose ``id`` at random. ``number`` is that of its last update."""

    id: int = 0
    number: int = 0
    is_alive: bool = False


def shared_options(filters: Sequence[str]) -> dict[str, object]:
    """The options of the consumer group of a shared subscription."""
    return {"filters": list(filters), "mode": "shared", "max_deliver": 0}


class MqttLimits(NamedTuple):
    sessions: SharedLimit
    subscriptions: SharedLimit
    will_bytes: SharedLimit
    shared_groups: SharedLimit


def shared_limits() -> MqttLimits:
    """The limits that all owners share: on sessions, subscriptions, bytes of wills and shared subscriptions. Nothing is
    reserved for backends, because most MQTT clients are users.
    """
    return MqttLimits(
        SharedLimit(SESSIONS_MAX, "MQTT sessions", 0),
        SharedLimit(ALL_SUBSCRIPTIONS_MAX, "MQTT subscriptions", 0),
        SharedLimit(ALL_WILLS_BYTES_MAX, "bytes of MQTT wills", 0),
        SharedLimit(SHARED_GROUPS_MAX, "shared MQTT subscriptions", 0),
    )


def subscriptions_max(level: int) -> int:
    """The limit for one session, at a feature level."""
    return SUBSCRIPTIONS_MAX if level >= MQTT_SIZES_SINCE else EARLY_SUBSCRIPTIONS_MAX


def _owner_at(name: str, at: ApplyContext) -> str:
    """The owner whose share a session of ``name`` counts towards, if any."""
    return name if at.level >= OWNERS_SINCE and is_owner(name) else ""


def _check_share(limit: SharedLimit, owner: str, held: Counter[str], *, used: int, more: int) -> None:
    if owner and more > 0 and (why := limit.refusal(held=held[owner], used=used, more=more)):
        raise Busy(why)


class MqttSessions:
    """All MQTT sessions and wills, as a part of the state. The state machine sets ``groups`` and ``logs``, and stores
    the commands' batches.
    """

    groups: Groups
    logs: LogTable

    def __init__(self) -> None:
        self.table = SessionTable()
        self.wills = Wills()
        self.outbox = Outbox()
        self.shared_starts: dict[str, dict[str, int]] = {}
        """By the group of a shared subscription and the id of another log: the seq after which it begins there."""
        self._changed_starts: set[str] = set()
        self.nodes: dict[str, int] = {}
        """Node -> the id of its newest incarnation."""
        self.edges = EdgeIncarnations()
        self.alive: dict[int, int] = {}
        """The incarnations that have not ended, each with the number of its last update."""
        self.last_epoch = 0
        self.clock_ms = 0
        self._retained_seqs: dict[int, int] = {}  # by bucket
        self._changed_buckets: set[int] = set()
        self._has_changed = False
        self._has_changed_subscriptions = False  # in the current update
        # The rest is not replicated. It tells this node's link what has happened.
        self.watched = 0
        self.events: list[tuple[int, UpdateOutcome | ClosedBy]] = []
        """For the incarnation ``watched``: the results of updates by number, and ended connections by epoch."""
        self.has_news = False
        """Whether there are events, or incarnations or due wills have changed."""
        self.has_more_to_forward = False

    # ---------------------------------------------------------------------------------------------------------- reading
    def named(self, owner: str, client_id: str) -> StoredSession | None:
        """A session, with all its subscriptions."""
        session = self.table.named(session_name(owner, client_id))
        return None if session is None else self.table.whole(session)

    def incarnation_of(self, node: str) -> Incarnation:
        id = self.nodes.get(node, 0)
        return Incarnation(id, self.alive.get(id, 0), id in self.alive)

    def owner_at(self, epoch: int) -> str:
        """The owner of what the connection ``epoch`` or its will writes, or "" (`format.owners`)."""
        session, will = self.table.by_epoch.get(epoch), self.wills.terms.get(epoch)
        name = session.owner if session is not None else "" if will is None else owner_in_name(will.session)
        return name if is_owner(name) else ""

    def writer_of(self, kind: int, header: bytes) -> str:
        """The owner of the rows in the batch of a command, if any."""
        if kind == KIND_MQTT_UPDATE:
            return self.owner_at(commands.HEAD.unpack_from(header)[2]) if len(header) >= commands.HEAD.size else ""
        try:
            name, values = commands.decode_duty(header)
        except BadRequest:
            return ""
        return self.owner_at(values[0]) if name == "will" else ""

    @property
    def held_groups(self) -> Counter[str]:
        """How many of the shared subscriptions each owner has created."""
        return Counter(self.groups.table[name].owner for name in self.table.of_group if name in self.groups.table)

    def servers(self) -> dict[int, str]:
        """The name of the node or edge process of each incarnation that has not ended."""
        nodes = {id: node for node, id in self.nodes.items() if id in self.alive}
        return nodes | {id: edge.name for id, edge in self.edges.by_id.items()}

    def waits_for_will(self, session: StoredSession) -> bool:
        """Whether an earlier will of the session's client is not stored yet. Only a new connection can find one."""
        due = self.wills.due_of(session_name(session.owner, session.client_id))
        return bool(due) and due[0] < session.epoch and bool(session.incarnation)

    @property
    def online(self) -> int:
        """How many sessions have a connection."""
        return sum(len(epochs) for id, epochs in self.table.connected.items() if id in self.alive)

    def __len__(self) -> int:
        return len(self.table.by_epoch)

    # ---------------------------------------------------------------------------------------------------------- updates
    def update(self, header: bytes, at: ApplyContext, stored: Stored | BadRequest) -> LanyingError | None:
        """Applies an update. ``stored`` is what its batch would get, or why that can't be stored."""
        if len(header) < commands.HEAD.size:
            return BadRequest("malformed update of an MQTT session")
        incarnation, number, epoch, operation = commands.HEAD.unpack_from(header)
        if self.alive.get(incarnation) != number - 1:
            return Lost(f"update {number} is repeated or early, or its node incarnation has ended")
        self.alive[incarnation] = number
        self._has_changed = True
        outcome: UpdateOutcome
        is_at_edge = incarnation in self.edges.by_id
        was_open, self._has_changed_subscriptions = epoch in self.table.by_epoch, False
        try:
            if isinstance(stored, BadRequest):
                raise stored
            if bool(operation & commands.HAS_BATCH) != bool(stored.count):
                raise BadBatch("the batch of an MQTT session is malformed")
            outcome = self._update(incarnation, epoch, operation & commands.OPERATION_BITS, header, at, stored)
        except (BadRequest, Busy, Lost, StorageFull) as error:
            outcome = error.with_traceback(None)
        is_plain = (
            is_at_edge and was_open and isinstance(outcome, SessionResult) and not self._has_changed_subscriptions
        )
        self._report(incarnation, number, None if is_plain else outcome)
        return outcome if isinstance(outcome, LanyingError) else None

    def _update(
        self, incarnation: int, epoch: int, operation: int, header: bytes, at: ApplyContext, stored: Stored
    ) -> SessionResult | None:
        if operation == commands.PUBLISH:
            return SessionResult(self._connected(incarnation, epoch), stored)
        if operation == commands.DECLINED:
            raise StorageFull("the leader's disk, a majority's, the tables or this user's share of them are full")
        fields = commands.decode_fields(operation, header)
        if operation == commands.CHANGE:
            return SessionResult(self._change(self._connected(incarnation, epoch), fields, at), stored)
        if operation == commands.JOINT_PUBLISH:
            if at.level < JOINT_PUBLISH_SINCE:
                raise BadRequest("the log's feature level does not support joint publishes yet")
            for session_epoch in fields:
                self._connected(incarnation, session_epoch)
            return None
        if stored.count:
            raise BadRequest("this update of an MQTT session can't have a batch")
        if operation == commands.OPEN:
            session, is_present = self._open(incarnation, fields, at)
            return SessionResult(self.table.whole(session), stored, is_present)
        if operation == commands.CLOSE:
            return SessionResult(self._close(self._connected(incarnation, epoch), fields, at), stored)
        for session_epoch, position in fields:
            if (found := self.table.by_epoch.get(session_epoch)) is not None and found.incarnation == incarnation:
                if operation == commands.POSITIONS:
                    self._put(found, moved(found, position, at.last_seq))
                elif operation == commands.ACKNOWLEDGED:
                    self._put(found, with_acknowledged(found, [position]))
                else:
                    self._put(found, self._moved_in_logs(found, [position]))
        return None

    def _connected(self, incarnation: int, epoch: int) -> StoredSession:
        session = self.table.by_epoch.get(epoch)
        if session is None or session.incarnation != incarnation:
            raise Lost("the connection of this MQTT session has ended")
        return session

    def _report(self, incarnation: int, number: int, what: UpdateOutcome | ClosedBy) -> None:
        if incarnation == self.watched:
            self.events.append((number, what))
            self.has_news = True
        elif incarnation in self.edges.by_id:
            self.has_news |= self.edges.note(incarnation, None if what is None else EdgeEvent(number, what))

    def _open(self, incarnation: int, asked: OpenSession, at: ApplyContext) -> tuple[StoredSession, bool]:
        """Opens or resumes a session for a new connection, and returns it and whether it was resumed. A takeover breaks
        the old connection, and only a session that goes on can save its will (MQTT 5.0, 3.1.4).
        """
        name = session_name(asked.owner, asked.client_id)
        old = self.table.named(name)
        self._check_capacity(asked, old, at)
        if asked.will is not None and at.admit is not None and at.level < MQTT_OUTBOX_SINCE:
            will = skim_batch(asked.will.batch, 0, len(asked.will.batch))
            if will is not None and (foreign := at.admit(will[2], at.timestamp)) is not None:
                raise foreign
        if old is not None and old.incarnation:
            self._report(old.incarnation, old.epoch, ClosedBy.TAKEOVER)
            self._break(interrupted(old, at.last_seq), at)
            old = self.table.named(name)
        if old is not None and asked.clean_start:
            self._end(old, at)
            old = None
        epoch = self.last_epoch = self.last_epoch + 1
        connection = epoch, incarnation, min(asked.expiry_s, EXPIRY_S_MAX), at.last_seq
        if old is None:
            session = StoredSession(epoch, asked.owner, asked.client_id, *connection, position=at.last_seq)
        else:
            self.wills.withdraw(old.epoch)
            session = StoredSession._make((*old[:3], *connection, None, *old[8:]))
            if session.acknowledged and not asked.keeps_acknowledged:
                session = session._replace(acknowledged=())
        self.table.put(session)
        if asked.will is not None:
            keys = keys_of(asked.owner, asked.will.batch) if at.level >= LATE_WILLS_SINCE else ()
            self.wills.put(epoch, name, asked.will, keys)
        return session, old is not None

    def _check_capacity(self, asked: OpenSession, old: StoredSession | None, at: ApplyContext) -> None:
        owner, has_own_limit = _owner_at(asked.owner, at), asked.is_user and at.level < MQTT_SIZES_SINCE
        if old is None and len(self) >= SESSIONS_MAX:
            raise Busy(f"the log has {SESSIONS_MAX} MQTT sessions already: remove some, or lower their expiry")
        if old is None and has_own_limit and self.table.of_owner[asked.owner] >= EARLY_USER_SESSIONS_MAX:
            raise Busy(f"this user has {EARLY_USER_SESSIONS_MAX} MQTT sessions already: use the same client ids again")
        replaced = None if old is None else self.wills.waiting(old.epoch)
        freed = 0 if replaced is None else replaced.size
        if asked.will is not None and self.wills.bytes - freed + len(asked.will.batch) > ALL_WILLS_BYTES_MAX:
            raise Busy(f"the wills of all MQTT sessions have reached {ALL_WILLS_BYTES_MAX} bytes")
        limits, more = shared_limits(), 0 if asked.will is None else len(asked.will.batch) - freed
        _check_share(limits.sessions, owner, self.table.of_owner, used=len(self), more=int(old is None))
        _check_share(limits.will_bytes, owner, self.wills.held_bytes, used=self.wills.bytes, more=more)

    def _change(self, old: StoredSession, update: SessionUpdate, at: ApplyContext) -> StoredSession:
        """Applies ``update`` to the positions, packet ids and subscriptions of a session, and returns the session as a
        `SessionResult` has it.
        """
        is_early, before = at.level < MQTT_SIZES_SINCE, self.table.subscriptions_of(old)
        position = moved(old, update.position, at.last_seq).position
        change = before.change_for(update, position, at.last_seq, subscriptions_max(at.level))
        session, added = moved(updated(old, update), change.position, at.last_seq), change.growth
        if update.logs:
            session = moved_in_logs(session, update.logs, self.logs.routes, FiltersAfter(before, change))
            check_starts(session, EARLY_STARTS_MAX if is_early else STARTS_MAX)
        if added > 0 and self.table.subscriptions + added > ALL_SUBSCRIPTIONS_MAX:
            raise Busy(f"the MQTT sessions of the log have {ALL_SUBSCRIPTIONS_MAX} subscriptions already")
        owner, table = _owner_at(old.owner, at), self.table
        if added > 0:
            limit = shared_limits().subscriptions
            _check_share(limit, owner, table.held_subscriptions, used=table.subscriptions, more=added)
        shared = {subscription.filter: subscription for subscription in update.subscribe}.values()
        for name, filters in self._new_groups(shared, owner).items():
            values = (shared_options(filters), at.last_seq + 1, *([owner] if owner else []))
            self.groups.change(encode_change("create", name, *values), at)
            if update.logs and at.level >= MQTT_OUTBOX_SINCE:
                named = next(subscription.filter for subscription in shared if subscription.group == name)
                self.shared_starts[name] = {
                    place.log: dict(place.starts).get(named, place.position) for place in update.logs
                }
                self._changed_starts.add(name)
        if change.removed or change.put or (before and (update.unsubscribe or update.retained_sent)):
            self._has_changed_subscriptions = True
            self._remove_unused_groups(table.change_subscriptions(session, change, is_inline=is_early), at)
        self._put(old, session)
        if not (update.unsubscribe or update.subscribe):
            return session
        return session._replace(subscriptions=tuple(change.put), logs=())

    def _put(self, old: StoredSession, session: StoredSession) -> None:
        if session is not old:
            self.table.put_progress(session)

    def _moved_in_logs(self, session: StoredSession, positions: Sequence[LogPosition]) -> StoredSession:
        return moved_in_logs(session, positions, self.logs.routes, self.table.subscriptions_of(session).active)

    def _new_groups(self, subscriptions: Iterable[NewSubscription], owner: str) -> dict[str, Sequence[str]]:
        """The groups to create, with their filters. Raises now whatever creating them would raise."""
        wanted = {
            subscription.group: subscription.group_filters for subscription in subscriptions if subscription.group
        }
        for name, filters in wanted.items():
            GroupSettings.of(shared_options(filters))
            if check_group(name) in self.groups.table:
                self.groups.table[name].check_options(name, shared_options(filters))
        new = {name: filters for name, filters in wanted.items() if name not in self.groups.table}
        if wanted and len(self.table.of_group.keys() | wanted.keys()) > SHARED_GROUPS_MAX:
            raise Busy(f"the log has {SHARED_GROUPS_MAX} shared subscriptions already")
        if new and len(self.groups.table) + len(new) > GROUPS_MAX:
            raise Busy(f"the log has {GROUPS_MAX} groups already: remove some")
        if new and (why := self.groups.why_not_more(owner, len(new))):
            raise Busy(why)
        if more := len(wanted.keys() - self.table.of_group.keys()):
            limit, used = shared_limits().shared_groups, len(self.table.of_group)
            _check_share(limit, owner, self.held_groups, used=used, more=more)
        return new

    def _remove_unused_groups(self, names: Iterable[str], at: ApplyContext) -> None:
        for name in sorted(names):
            if name not in self.table.of_group and name in self.groups.table:
                self.groups.change(encode_change("remove", name), at)
            if name not in self.table.of_group and self.shared_starts.pop(name, None) is not None:
                self._changed_starts.add(name)

    def _close(self, session: StoredSession, asked: CloseSession, at: ApplyContext) -> StoredSession:
        if not asked.with_will:
            self.wills.withdraw(session.epoch)
        expiry_s = session.expiry_s if asked.expiry_s is None else min(asked.expiry_s, EXPIRY_S_MAX)
        sent_seq = max(session.sent_seq, min(asked.sent_seq, at.last_seq))
        session = moved(session, asked.position, at.last_seq)._replace(expiry_s=expiry_s, sent_seq=sent_seq)
        session = self._moved_in_logs(session, asked.logs) if asked.logs else session
        session = with_acknowledged(session, asked.acknowledged)
        return self._break(session, at, at.last_seq if asked.alive_seq is None else asked.alive_seq)

    def _break(self, session: StoredSession, at: ApplyContext, alive_seq: int | None = None) -> StoredSession:
        """Ends the connection of ``session``, and with it what has no delay. Unless its server says that it has
        outlived ``alive_seq``, it is known to have lived only as long as its incarnation.
        """
        heard_seq = self.wills.births.heard.get(session.incarnation, 0)
        self.wills.note_end(session.epoch, heard_seq if alive_seq is None else alive_seq)
        session = session._replace(incarnation=0)
        if not session.expiry_s:
            self._end(session, at)
            return session
        if (will := self.wills.waiting(session.epoch)) is not None and not will.delay_s:
            self._make_due(session.epoch)
        self.table.put(session)
        return session

    def _end(self, session: StoredSession, at: ApplyContext) -> None:
        self._make_due(session.epoch)
        self._remove_unused_groups(self.table.remove(session), at)

    def _make_due(self, epoch: int) -> None:
        if self.wills.waiting(epoch) is not None:
            self.wills.make_due(epoch)
            self.has_news = True

    # ----------------------------------------------------------------------------------------------------------- duties
    def duty(self, header: bytes, at: ApplyContext, stored: Stored | BadRequest) -> LanyingError | None:
        """Applies a command of the leader. ``stored`` is as in `update`. A command that is repeated does no harm."""
        try:
            name, values = commands.decode_duty(header)
            if isinstance(stored, BadRequest):
                raise stored
            if stored.count and name not in ("will", "overtaken_will", "expire"):
                raise BadBatch("the batch of an MQTT command is malformed")
            if name in ("overtaken_will", "heard") and at.level < LATE_WILLS_SINCE:
                raise BadRequest("the log's feature level does not support late wills yet")
            if stored.count and name in _LATENESS_MAX and self._is_later(values[0], _LATENESS_MAX[name]):
                raise Lost("a birth message has overtaken the will")
            getattr(self, f"_duty_{name}")(at, *values)
        except (BadRequest, Busy, Lost) as error:
            return error
        self._has_changed = True
        return None

    def _duty_begin(self, at: ApplyContext, node: str, previous: int, id: int) -> None:
        """Begins an incarnation. It names the ``previous`` one, so that a late request can't end a newer one."""
        if self.nodes.get(node, 0) != previous or self._is_used(id):
            raise Lost(f"node {node} has begun another incarnation")
        self.alive.pop(previous, None)
        self.nodes[node], self.alive[id], self.has_news = id, 0, True

    def _duty_begin_edge(self, at: ApplyContext, name: str, id: int) -> None:
        """Begins an incarnation of the edge process ``name``. It is proposed only once."""
        if self._is_used(id):
            raise Lost(f"the incarnation of the edge {name} has begun before")
        if len(self.edges.by_id) >= EDGES_MAX:
            raise Busy(f"{EDGES_MAX} edge processes serve MQTT already")
        self.edges.by_id[id], self.alive[id], self.has_news = EdgeIncarnation(name), 0, True

    def _is_used(self, id: int) -> bool:
        return id in self.alive or id in self.nodes.values() or id in self.table.connected

    def _duty_end(self, at: ApplyContext, id: int) -> None:
        """Ends an incarnation. Its sessions follow in ticks."""
        self.alive.pop(id, None)
        self.edges.remove(id)
        self.has_news = True

    def _duty_tick(self, at: ApplyContext, clock_ms: int, epochs: Sequence[int]) -> None:
        """Advances the session clock, and does what is due for the sessions of ``epochs``."""
        self.clock_ms = max(self.clock_ms, clock_ms)
        for epoch in epochs:
            session = self.table.by_epoch.get(epoch)
            if session is None or session.incarnation in self.alive:
                continue
            if session.incarnation:
                session = self._break(interrupted(session, at.last_seq), at)
            if epoch in self.table.by_epoch:
                self._run_timers(session, at)

    def _run_timers(self, session: StoredSession, at: ApplyContext) -> None:
        since_ms = self.clock_ms if session.offline_ms is None else session.offline_ms
        deadline_ms = since_ms + 1000 * session.expiry_s
        if deadline_ms <= self.clock_ms:
            self._end(session, at)
            return
        if (will := self.wills.waiting(session.epoch)) is not None:
            if since_ms + 1000 * will.delay_s <= self.clock_ms:
                self._make_due(session.epoch)
            else:
                deadline_ms = min(deadline_ms, since_ms + 1000 * will.delay_s)
        self.table.put(session._replace(offline_ms=since_ms), deadline_ms)

    def _duty_will(self, at: ApplyContext, epoch: int) -> None:
        """Removes a due will, whose messages are the command's batch."""
        if epoch not in self.wills.due:
            raise Lost("the will was already published")
        self.wills.remove(epoch)
        self.wills.published += 1
        self.has_news = True

    _duty_overtaken_will = _duty_will
    """The same, with a batch that lacks the retained row."""

    def _is_later(self, epoch: int, lateness: Lateness) -> bool:
        return epoch in self.wills.due and self.wills.lateness(epoch) > lateness

    def _duty_heard(self, at: ApplyContext, seq: int, incarnations: Sequence[int]) -> None:
        """Notes that the leader has heard from ``incarnations`` after ``seq`` was committed."""
        self.wills.births.hear(incarnations, seq, self.table.connected)

    def _duty_expire(self, at: ApplyContext, key: str, read_seq: int) -> None:
        """Raises `Lost` if the retained row ``key`` may have changed since the leader read it at ``read_seq``.
        Otherwise the command's batch deletes it.

        Only earlier releases propose it.
        """
        if self._retained_seqs.get(_bucket(key.encode()), 0) > read_seq:
            raise Lost("the retained message may have been replaced")

    def _duty_remove(self, at: ApplyContext, epochs: Sequence[int]) -> None:
        """Ends sessions for an administrator."""
        for epoch in epochs:
            if (session := self.table.by_epoch.get(epoch)) is not None:
                if session.incarnation:
                    self._report(session.incarnation, epoch, ClosedBy.ADMIN)
                self._end(session, at)

    def _duty_forwarded(self, at: ApplyContext, log: str, since: int, number: int, through: int, is_new: bool) -> None:
        """Records that the outbox's messages up to ``through`` have been forwarded to ``log`` (`Outbox.advance`)."""
        self.outbox.advance(log, since, number, through, new_since=at.entry if is_new else None)

    def note_retained(self, keys: Iterable[bytes], last_seq: int) -> None:
        """Notes that messages up to ``last_seq`` have changed the retained rows of ``keys``."""
        for bucket in map(_bucket, keys):
            self._retained_seqs[bucket] = last_seq
            self._changed_buckets.add(bucket)

    def note_birth(self, header: bytes, keys: Sequence[bytes], last_seq: int) -> None:
        """Records a birth message if the update ``header`` has changed the retained row of its own will's topic.
        ``keys`` are the rows that its messages up to ``last_seq`` have changed. Call it in addition to `note_retained`.
        """
        epoch = commands.HEAD.unpack_from(header)[2]
        if (will := self.wills.terms.get(epoch)) is not None and will.keys and will.keys[0] in keys:
            self.wills.births.note(will.keys, epoch, last_seq)

    # ------------------------------------------------------------------------------------------------------- checkpoint
    @property
    def rows_changed(self) -> int:
        of_sessions = len(self.table.changed) + len(self.table.changed_subscriptions)
        return of_sessions + len(self.wills.changes) + len(self.wills.births.changes)

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        """Returns the rows that have changed since the last call, and forgets the changes (`Part`). A log on which
        nobody has used MQTT has no rows.
        """
        rows = {**self.table.take_changes(), **self.wills.take_changes(), **self.outbox.take_changes()}
        for bucket in sorted(self._changed_buckets):
            rows[_BUCKET + _BUCKET_NUMBER.pack(bucket)] = codec.pack(self._retained_seqs[bucket])
        while self._changed_starts:
            starts = self.shared_starts.get(name := self._changed_starts.pop())
            rows[_SHARED_STARTS + name.encode()] = None if starts is None else codec.pack(starts)
        if self._has_changed:
            nodes = [[node, *self.incarnation_of(node)] for node in sorted(self.nodes)]
            edges = [[edge.name, id, self.alive[id], edge.events] for id, edge in sorted(self.edges.by_id.items())]
            rows[_OWN] = codec.pack([self.last_epoch, self.clock_ms, nodes, edges])
        self._changed_buckets, self._has_changed = set(), False
        return rows

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        if _OWN in rows:
            self.last_epoch, self.clock_ms, nodes, edges = codec.unpack_own(rows[_OWN])
            self.nodes = {node: id for node, id, _, _ in nodes}
            self.alive = {id: number for _, id, number, is_alive in nodes if is_alive}
            for name, id, number, events in edges:
                self.edges.by_id[id], self.alive[id] = EdgeIncarnation(name, events), number
        for key, row in rows.items():
            if key.startswith(_BUCKET):
                self._retained_seqs[_BUCKET_NUMBER.unpack_from(key, 1)[0]] = codec.unpack_own(row)
            elif key.startswith(_SHARED_STARTS):
                self.shared_starts[key[1:].decode()] = codec.unpack_own(row)
        self.table.load(rows)
        self.wills.load(rows)
        self.outbox.load(rows)


def _bucket(key: bytes) -> int:
    return int(crc32c(key) % RETAINED_BUCKETS)
