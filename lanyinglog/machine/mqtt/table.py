"""The table of MQTT sessions: its indexes, its counts, and its rows. `sessions` decides what goes into it.

A session has two rows, so that a position that moves rewrites little, and each subscription has one. Before
`MQTT_SIZES_SINCE` the subscriptions are *inline*, in the session's first row. They move out with their first change
after that, and not at a checkpoint, so that the rows depend only on the entries.

Every operation costs at most the logarithm of the number of sessions, for each subscription that it changes or returns.
"""

from __future__ import annotations

import hashlib
import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Any

from sortedcontainers import SortedDict, SortedList

from lanyinglog.format import codec
from lanyinglog.format.mqtt_sessions import StoredSession, StoredSubscription
from lanyinglog.format.owners import add_held
from lanyinglog.machine.mqtt.subscriptions import SessionSubscriptions, SubscriptionChange

ENDED_SUBSCRIPTIONS_MAX = 10_000
"""A command of the leader takes no further session once those in it have this many subscriptions, which it may end."""
_SESSION, _PROGRESS, _SUBSCRIPTION = b"s", b"p", b"f"
_NUMBER = struct.Struct(">Q")
_PROGRESS_AT = StoredSession._fields.index("position")
"""The fields from here on are in the second row."""
_NO_SUBSCRIPTIONS = SessionSubscriptions(is_inline=False)


def session_name(owner: str, client_id: str) -> str:
    """The key of a session, made of its client id and owner. It sorts by client id, which has no NUL."""
    return f"{client_id}\0{owner}"


def owner_in_name(name: str) -> str:
    return name.partition("\0")[2]


class SessionTable:
    """The sessions by the epoch of their newest connection."""

    def __init__(self) -> None:
        self.by_epoch: dict[int, StoredSession] = {}
        self.connected: dict[int, dict[int, None]] = {}
        """Incarnation -> the epochs that it serves."""
        self.untimed: dict[int, None] = {}
        """The epochs of the offline sessions whose timers have not begun."""
        self.timers = SortedList()
        """For the other offline sessions: when their will or expiry is due, and their epoch."""
        self.of_owner: Counter[str] = Counter()
        self.of_group: Counter[str] = Counter()
        """The number of subscriptions in each shared group."""
        self.subscriptions = 0
        self.held_subscriptions: Counter[str] = Counter()
        self.changed: dict[bytes, StoredSession | None] = {}
        self.changed_subscriptions: dict[tuple[int, str, int | None], StoredSubscription | None] = {}
        """By the session's number, the filter and ``until``."""
        self._subscriptions: dict[int, SessionSubscriptions] = {}  # by number, for the sessions that have some
        self._epochs = SortedDict()  # by name
        self._deadlines: dict[int, int] = {}  # `timers` by epoch

    def named(self, name: str) -> StoredSession | None:
        return self.by_epoch.get(self._epochs.get(name, 0))

    def after(self, name: str) -> Iterator[StoredSession]:
        """The sessions whose names follow ``name``, in order."""
        return (self.by_epoch[self._epochs[later]] for later in self._epochs.irange(name, inclusive=(False, True)))

    def subscriptions_of(self, session: StoredSession) -> SessionSubscriptions:
        """The subscriptions of ``session``, which the caller must not change."""
        return self._subscriptions.get(session.number, _NO_SUBSCRIPTIONS)

    def whole(self, session: StoredSession) -> StoredSession:
        """``session`` with all its subscriptions."""
        found = self.subscriptions_of(session)
        return session._replace(subscriptions=tuple(found)) if found else session

    def for_one_command(self, epochs: Iterable[int], most: int) -> list[int]:
        """Takes up to ``most`` of ``epochs``, or fewer if their sessions are large."""
        taken, subscriptions = [], 0
        for epoch in epochs:
            taken.append(epoch)
            if (session := self.by_epoch.get(epoch)) is not None:
                subscriptions += len(self.subscriptions_of(session))
            if len(taken) >= most or subscriptions >= ENDED_SUBSCRIPTIONS_MAX:
                break
        return taken

    def put(self, session: StoredSession, deadline_ms: int | None = None) -> None:
        """Adds ``session``, or replaces the one of its name. An offline one with timers needs ``deadline_ms``."""
        self._index(session, deadline_ms)
        key = _NUMBER.pack(session.number)
        self.changed[_SESSION + key] = self.changed[_PROGRESS + key] = session
        self._drop_passed(session)

    def put_progress(self, session: StoredSession) -> None:
        """Replaces ``session`` when only its progress has changed, so that only its second row is rewritten."""
        self.by_epoch[session.epoch] = self.changed[_PROGRESS + _NUMBER.pack(session.number)] = session
        self._drop_passed(session)

    def _drop_passed(self, session: StoredSession) -> None:
        subscriptions = self.subscriptions_of(session)
        if passed := subscriptions.passed(session.position):
            change = SubscriptionChange(passed, (), -len(passed), session.position)
            self.change_subscriptions(session, change, is_inline=subscriptions.is_inline)

    def change_subscriptions(self, session: StoredSession, change: SubscriptionChange, *, is_inline: bool) -> set[str]:
        """Applies ``change`` to the subscriptions of ``session``. Returns the groups that may have lost their last."""
        number = session.number
        subscriptions = self._subscriptions.setdefault(number, SessionSubscriptions(is_inline=is_inline))
        if subscriptions.is_inline:
            self.changed[_SESSION + _NUMBER.pack(number)] = session
        left = self._apply(session, subscriptions, change.removed, change.put)
        if not (subscriptions.is_inline or is_inline):
            self.changed_subscriptions.update(
                {(number, subscription.filter, subscription.until): None for subscription in change.removed}
            )
        if not is_inline:
            written = subscriptions if subscriptions.is_inline else change.put
            self.changed_subscriptions.update(
                {(number, subscription.filter, subscription.until): subscription for subscription in written}
            )
        subscriptions.is_inline = is_inline
        if not subscriptions:
            del self._subscriptions[number]
        return left

    def _apply(
        self,
        session: StoredSession,
        subscriptions: SessionSubscriptions,
        removed: Iterable[StoredSubscription],
        put: Iterable[StoredSubscription],
    ) -> set[str]:
        before, groups = len(subscriptions), Counter[str]()
        for subscription in removed:
            subscriptions.remove(subscription)
            groups[subscription.group] -= 1
        for subscription in put:
            groups[subscription.group] += 1
            if (old := subscriptions.put(subscription)) is not None:
                groups[old.group] -= 1
        del groups[""]
        for group, step in groups.items():
            _add(self.of_group, group, step)
        self.subscriptions += len(subscriptions) - before
        add_held(self.held_subscriptions, session.owner, len(subscriptions) - before)
        return set(groups)

    def remove(self, session: StoredSession) -> set[str]:
        """Removes ``session`` and its subscriptions, and returns the groups of the shared ones."""
        left: set[str] = set()
        if subscriptions := self.subscriptions_of(session):
            change = SubscriptionChange(list(subscriptions), (), -len(subscriptions), session.position)
            left = self.change_subscriptions(session, change, is_inline=subscriptions.is_inline)
        self._unindex(self.by_epoch[session.epoch])
        del self._epochs[session_name(session.owner, session.client_id)]
        key = _NUMBER.pack(session.number)
        self.changed[_SESSION + key] = self.changed[_PROGRESS + key] = None
        return left

    def _index(self, session: StoredSession, deadline_ms: int | None) -> None:
        name, epoch = session_name(session.owner, session.client_id), session.epoch
        if (old := self.named(name)) is not None:
            self._unindex(old)
        self._epochs[name] = epoch
        self.by_epoch[epoch] = session
        _add(self.of_owner, session.owner, 1)
        if session.incarnation:
            self.connected.setdefault(session.incarnation, {})[epoch] = None
        elif deadline_ms is None:
            self.untimed[epoch] = None
        else:
            self._deadlines[epoch] = deadline_ms
            self.timers.add((deadline_ms, epoch))

    def _unindex(self, session: StoredSession) -> None:
        epoch = session.epoch
        del self.by_epoch[epoch]
        _add(self.of_owner, session.owner, -1)
        if session.incarnation:
            del self.connected[session.incarnation][epoch]
            if not self.connected[session.incarnation]:
                del self.connected[session.incarnation]
        elif epoch in self.untimed:
            del self.untimed[epoch]
        else:
            self.timers.remove((self._deadlines.pop(epoch), epoch))

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changed, self.changed = self.changed, {}
        rows = {
            key: None if session is None else codec.pack(self._row(key, session)) for key, session in changed.items()
        }
        subscriptions, self.changed_subscriptions = self.changed_subscriptions, {}
        rows.update(
            (_key(*key), None if subscription is None else codec.pack(subscription))
            for key, subscription in subscriptions.items()
        )
        return rows

    def _row(self, key: bytes, session: StoredSession) -> tuple[Any, ...]:
        if key.startswith(_PROGRESS):
            return session.to_encode()[_PROGRESS_AT:]
        if self.subscriptions_of(session).is_inline:
            session = self.whole(session)
        return (*session[1:_PROGRESS_AT], self._deadlines.get(session.epoch))

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        in_rows: dict[bytes, list[StoredSubscription]] = {}
        for key, row in rows.items():
            if key.startswith(_SUBSCRIPTION):
                subscription = StoredSubscription._make(codec.unpack_own(row))
                in_rows.setdefault(key[1 : 1 + _NUMBER.size], []).append(subscription)
        for key, row in rows.items():
            if key.startswith(_SESSION):
                *first, deadline_ms = codec.unpack_own(row)
                second = codec.unpack_own(rows[_PROGRESS + key[1:]])
                session = StoredSession.of((*_NUMBER.unpack_from(key, 1), *first, *second))
                self._index(session._replace(subscriptions=()), deadline_ms)
                inline = session.subscriptions
                if found := inline or sorted(in_rows.get(key[1:], ()), key=attrgetter("since", "filter")):
                    self._subscriptions[session.number] = SessionSubscriptions(is_inline=bool(inline))
                    self._apply(session, self._subscriptions[session.number], (), found)


def _key(number: int, name: str, until: int | None) -> bytes:
    """The key of a subscription's row. A filter may be longer than a key of the store."""
    return _SUBSCRIPTION + _NUMBER.pack(number) + hashlib.sha256(codec.pack([name, until])).digest()[:16]


def _add(counts: Counter[str], name: str, step: int) -> None:
    counts[name] += step
    if not counts[name]:
        del counts[name]
