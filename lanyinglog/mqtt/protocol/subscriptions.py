"""A session's subscriptions, as far as its client's rights allow them, and which of them select a message.

Rights to rooms change during a connection, and MQTT can't end a subscription. So one that some membership would allow
is always scanned for, and the user's current rooms decide whether it selects a message.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple

from lanyinglog.access.rights import Rights
from lanyinglog.errors import Forbidden, LanyingError
from lanyinglog.format.mqtt_sessions import StoredSubscription
from lanyinglog.format.topics import covers, subject_of
from lanyinglog.log.filter_set import FilterSet
from lanyinglog.log.subscriber_index import SubscriberIndex
from lanyinglog.mqtt.protocol.names import QUEUE_PREFIX, group_name, is_hidden, log_filter
from lanyinglog.mqtt.protocol.packets import PacketError

_AGE = attrgetter("since", "identifier")


class AllowedFilter(NamedTuple):
    """The log's filters for an MQTT filter, and its consumer group if it is shared."""

    patterns: tuple[str, ...]
    group: str = ""


def allowed_filter(name: str, rights: Rights) -> AllowedFilter:
    """Translates and authorizes the MQTT filter ``name``. Raises `PacketError`, and `LanyingError` if it is forbidden.

    ``a/#`` includes ``a`` only if the client may read that too, or the right ``user.anna.>`` would not allow
    ``user/anna/#``.
    """
    found = log_filter(name)
    rights.check_subscribe([found.pattern])
    patterns = tuple(pattern for pattern in found.patterns if pattern == found.pattern or rights.may_see(pattern))
    if found.share is None:
        return AllowedFilter(patterns)
    patterns = tuple(filter(rights.without_rooms.may_see, patterns))
    if found.pattern not in patterns:
        raise Forbidden(f"a shared subscription to {found.pattern!r} needs a right that does not depend on rooms")
    group = group_name(found.share, patterns, is_queue=name.startswith(QUEUE_PREFIX))
    rights.check_group(found.share, patterns)
    return AllowedFilter(patterns, group)


def _possible_filter(name: str, rights: Rights) -> AllowedFilter:
    """Translates and authorizes the MQTT filter ``name`` as `allowed_filter` does, but as if the user were in every
    room with every role.
    """
    if rights.rooms is not None and (found := log_filter(name)).share is None:
        patterns = tuple(
            pattern for pattern in found.patterns if rights.may_see(pattern) or _is_of_room(pattern, rights)
        )
        if found.pattern in patterns:
            return AllowedFilter(patterns)
    return allowed_filter(name, rights)


def _is_of_room(pattern: str, rights: Rights) -> bool:
    pattern = subject_of(pattern)
    tokens = ((right, right.token_in(pattern)) for right in rights.room_rights if right.kind == "subscribe")
    return any(covers(right.for_token(token), pattern) for right, token in tokens if token and token not in ("*", ">"))


class ActiveSubscription(NamedTuple):
    stored: StoredSubscription
    patterns: tuple[str, ...]


_Key = tuple[str, int | None]
"""The filter and ``until`` of a subscription."""


class ChangedSubscriptions(NamedTuple):
    """The subscriptions that a change has removed and added, among those of `SubscriptionSet.plain` that have not
    ended. One that was replaced is in both.
    """

    removed: list[ActiveSubscription]
    added: list[ActiveSubscription]


class SubscriptionSet:
    """The ``stored`` subscriptions that ``rights`` allow. The others are `forbidden`, and select nothing.

    A change and a look-up take no longer for thousands of subscriptions than for a few.
    """

    def __init__(self, stored: Sequence[StoredSubscription], rights: Rights) -> None:
        self.shared: Mapping[str, ActiveSubscription] = {}
        """By consumer group. Each change makes a new dictionary."""
        self.names: dict[str, str] = {}
        """The filters of all that have not ended, each with its group."""
        self.filters = FilterSet()
        """The patterns of `plain`."""
        self.changes = 0
        self._rights = rights
        self._had_qos = frozenset(subscription.filter for subscription in stored if subscription.qos)
        self._plain: dict[_Key, ActiveSubscription] = {}
        self._ended: deque[_Key] | None = None  # by ``until``
        self._index: SubscriberIndex[_Key] = SubscriberIndex()
        self._rooms_version = 0
        self._in_rooms: dict[_Key, tuple[str, ...]] = {}  # the patterns that those rooms allow, as far as asked for
        self._topic = ""
        self._of_topic: Sequence[StoredSubscription] = ()
        if stored:
            self.change((), stored, 0)

    @property
    def plain(self) -> Iterable[ActiveSubscription]:
        """The subscriptions that are not shared, including the ended ones."""
        return self._plain.values()

    def change(self, names: Iterable[str], stored: Sequence[StoredSubscription], position: int) -> ChangedSubscriptions:
        """Replaces the subscriptions to ``names`` by ``stored``, and forgets those that end by ``position``."""
        self.changes += 1
        self._topic = ""
        removed = [old for name in names if (old := self._remove(name)) is not None]
        added = [
            new
            for subscription in sorted(stored, key=lambda subscription: subscription.until or 0)
            if (new := self._add(subscription)) is not None
        ]
        while self._ended and (self._ended[0][1] or 0) <= position:
            self._unindex(self._ended.popleft())
        return ChangedSubscriptions(removed, added)

    def _remove(self, name: str) -> ActiveSubscription | None:
        if (group := self.names.pop(name, "")) in self.shared:
            self.shared = {key: subscription for key, subscription in self.shared.items() if key != group}
        return self._unindex((name, None)) if (name, None) in self._plain else None

    def _unindex(self, key: _Key) -> ActiveSubscription:
        old = self._plain.pop(key)
        self._index.discard(key, old.patterns)
        self.filters.discard(old.patterns)
        self._in_rooms.pop(key, None)
        return old

    def _add(self, stored: StoredSubscription) -> ActiveSubscription | None:
        if stored.until is None:
            self.names[stored.filter] = stored.group
        try:
            patterns, group = _possible_filter(stored.filter, self._rights)
        except (PacketError, LanyingError):
            return None
        key, new = (stored.filter, stored.until), ActiveSubscription(stored, patterns)
        if group != stored.group or key in self._plain:
            return None
        if group:
            self.shared = {**self.shared, group: new}
            return None
        self._plain[key] = new
        self._index.add(key, patterns)
        self.filters.add(patterns)
        if stored.until is None:
            return new
        self._ended = self._ended or deque()
        self._ended.append(key)
        return None

    def _follow_rooms(self) -> None:
        if (rooms := self._rights.rooms) is not None and rooms.version != self._rooms_version:
            self._rooms_version, self._in_rooms, self._topic = rooms.version, {}, ""

    def _allowed_patterns(self, key: _Key) -> tuple[str, ...]:
        patterns = self._plain[key].patterns
        if self._rights.rooms is None:
            return patterns
        if key not in self._in_rooms:
            is_allowed = self._rights.may_see
            self._in_rooms[key] = tuple(filter(is_allowed, patterns)) if is_allowed(patterns[0]) else ()
        return self._in_rooms[key]

    def _allows(self, key: _Key, topic: str) -> bool:
        """Whether the user's rooms allow ``topic`` for the subscription ``key``. One of its patterns must match that
        topic.
        """
        allowed = self._allowed_patterns(key)
        return allowed == self._plain[key].patterns or any(covers(pattern, topic) for pattern in allowed)

    @property
    def work(self) -> int:
        """The work of all look-ups so far. One is costly if thousands of filters match its topic."""
        return self._index.work

    @property
    def allowed(self) -> Iterator[ActiveSubscription]:
        """The part of `plain` that the user's rooms allow now."""
        self._follow_rooms()
        for key, subscription in self._plain.items():
            if patterns := self._allowed_patterns(key):
                yield ActiveSubscription(subscription.stored, patterns)

    @property
    def forbidden(self) -> list[str]:
        allowed = {subscription.stored.filter for subscription in (*self.allowed, *self.shared.values())}
        return [name for name in self.names if name not in allowed]

    def has_backlog_of(self, subscription: StoredSubscription) -> bool:
        """Whether ``subscription`` gets the messages above QoS 0 from before this connection.

        One that the client replaces by QoS 0 still does, because no message may be lost by that (MQTT 5.0, 3.8.4).
        """
        return bool(subscription.qos) or subscription.filter in self._had_qos

    def withholds(self, subscription: StoredSubscription, topic: str) -> bool:
        """Whether the user's rooms keep ``topic`` from ``subscription``, whose filter matches it."""
        return self._rights.rooms is not None and all(
            selecting.filter != subscription.filter for selecting in self.of_topic(topic)
        )

    def filters_of(self, topic: str) -> list[str]:
        """The MQTT filters through which a message of ``topic`` may have come."""
        return [subscription.filter for subscription in self.of_topic(topic)] or [
            subscription.stored.filter for subscription in self.shared.values()
        ]

    def has_filter_for(self, topic: str) -> bool:
        """Whether the filter of any unshared subscription matches ``topic``, whatever the user's rooms become."""
        return bool(self._index.among((topic,)))

    def of_topic(self, topic: str) -> Sequence[StoredSubscription]:
        """The `allowed` subscriptions whose filter matches ``topic``, whatever seqs they select, the oldest first."""
        if has_rooms := self._rights.rooms is not None:
            self._follow_rooms()
        if topic != self._topic:
            keys: Iterable[_Key] = self._index.among((topic,))
            if has_rooms:
                keys = [key for key in keys if self._allows(key, topic)]
            found = [
                subscription.stored
                for subscription in map(self._plain.__getitem__, keys)
                if not is_hidden(topic, subscription.patterns[0])
            ]
            self._topic, self._of_topic = topic, sorted(found, key=_AGE) if len(found) > 1 else found
        return self._of_topic
