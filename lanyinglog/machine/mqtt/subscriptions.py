"""The subscriptions of one MQTT session, and what an update changes of them.

A session may have thousands. So an update is first turned into a `SubscriptionChange`, which can still be refused, and
neither that nor applying it looks at the subscriptions that the update does not name.

Invariant: the ``until`` of each ended subscription lies beyond the session's position.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from lanyinglog.errors import Busy
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import NewSubscription, SessionUpdate, StoredSubscription

_ALWAYS, _IF_NEW = 0, 1  # Retain Handling, MQTT 5.0, 3.8.3.1


class SubscriptionChange(NamedTuple):
    """A planned change of one session's subscriptions.

    First the ``removed`` go. Then each of ``put`` is added, or replaces the active one of its filter.

    ``growth`` is what that adds to their number, and ``position`` is the session's afterwards.
    """

    removed: Sequence[StoredSubscription]
    put: Sequence[StoredSubscription]
    growth: int
    position: int


class SessionSubscriptions:
    """The active and the ended subscriptions of one session. ``active`` is by filter. While ``is_inline``, all are
    stored in the row of their session (`table`).
    """

    __slots__ = ("_ended", "_first_until", "_shared", "active", "is_inline")

    def __init__(self, *, is_inline: bool) -> None:
        self.is_inline = is_inline
        self.active: dict[str, StoredSubscription] = {}
        self._ended: dict[StoredSubscription, None] = {}
        self._first_until = SEQ_MAX  # none of them has a lower one
        self._shared = 0

    def __len__(self) -> int:
        return len(self._ended) + len(self.active)

    def __iter__(self) -> Iterator[StoredSubscription]:
        return chain(self._ended, self.active.values())

    @property
    def plain(self) -> int:
        """How many are not shared."""
        return len(self) - self._shared

    def put(self, subscription: StoredSubscription) -> StoredSubscription | None:
        """Adds ``subscription``, and returns the active one of the same filter that it replaces, if any."""
        if subscription.until is not None:
            self._ended[subscription], self._first_until = None, min(self._first_until, subscription.until)
            return None
        old, self.active[subscription.filter] = self.active.get(subscription.filter), subscription
        self._shared += bool(subscription.group) - bool(old and old.group)
        return old

    def remove(self, subscription: StoredSubscription) -> None:
        if subscription.until is None:
            del self.active[subscription.filter]
            self._shared -= bool(subscription.group)
        else:
            del self._ended[subscription]

    def passed(self, position: int) -> list[StoredSubscription]:
        """The ended subscriptions that select nothing beyond ``position``."""
        if position < self._first_until:
            return []
        self._first_until = min((ended.until or 0 for ended in self._ended), default=SEQ_MAX)
        return [ended for ended in self._ended if (ended.until or 0) <= position]

    def change_for(self, update: SessionUpdate, position: int, last_seq: int, most: int) -> SubscriptionChange:
        """Plans the change that ``update`` makes at ``position``, in a log that ends at ``last_seq``, without applying
        it. Raises `Busy` beyond ``most`` subscriptions.
        """
        passed = self.passed(position)
        if not (update.unsubscribe or update.retained_sent or update.subscribe):
            return SubscriptionChange(passed, (), -len(passed), position)
        gone: dict[str, StoredSubscription] = {}
        put: dict[str, StoredSubscription] = {}
        ended = []

        def current(name: str) -> StoredSubscription | None:
            return put.get(name) or (None if name in gone else self.active.get(name))

        for name, sent_seq in update.unsubscribe:
            if (subscription := current(name)) is not None:
                gone[name], until = subscription, min(sent_seq, last_seq)
                if not subscription.group and until > max(subscription.since, position):
                    ended.append(subscription._replace(until=until, retained_after=None))
        for name, retained_seq, after in update.retained_sent:
            subscription = current(name)
            if (
                subscription is not None
                and subscription.retained_seq == retained_seq
                and subscription.retained_after is not None
            ):
                put[name] = subscription._replace(retained_after=after)
        # Nothing older is for a session without subscriptions, and so it can't fall behind retention.
        if not ended and self.plain == len(passed) + sum(not subscription.group for subscription in gone.values()):
            position = last_seq
        for new in update.subscribe:
            put[new.filter] = _subscribed(current(new.filter), new, last_seq)
        more_active = sum(name in gone or name not in self.active for name in put) - len(gone)
        growth = more_active + len(ended) - len(passed)
        if update.subscribe and (len(self.active) + more_active > most or len(self) + growth > 2 * most):
            raise Busy(f"an MQTT session has at most {most} subscriptions")
        return SubscriptionChange([*passed, *gone.values()], [*ended, *put.values()], growth, position)


class FiltersAfter(Container[str]):
    """The active filters that ``subscriptions`` would have after ``change``."""

    def __init__(self, subscriptions: SessionSubscriptions, change: SubscriptionChange) -> None:
        self._before = subscriptions.active
        self._changed = {subscription.filter: False for subscription in change.removed if subscription.until is None}
        self._changed |= {subscription.filter: True for subscription in change.put if subscription.until is None}

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._changed.get(name, name in self._before)


def _subscribed(old: StoredSubscription | None, new: NewSubscription, last_seq: int) -> StoredSubscription:
    options = new.filter, new.qos, new.no_local, new.retain_as_published, new.identifier, new.group
    since = last_seq if old is None else old.since
    if not new.group and (new.retain_handling == _ALWAYS or (new.retain_handling == _IF_NEW and old is None)):
        return StoredSubscription(*options, since, None, last_seq, "")
    if old is None:
        return StoredSubscription(*options, since)
    return StoredSubscription(*options, since, None, old.retained_seq, old.retained_after)
