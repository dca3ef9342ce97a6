"""A session's subscriptions, as far as its client's rights allow them, and which of them select a message."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from lanyinglog.access.rights import Rights
from lanyinglog.errors import LanyingError
from lanyinglog.format.mqtt_sessions import StoredSubscription
from lanyinglog.log.subscriber_index import SubscriberIndex
from lanyinglog.mqtt.protocol.names import group_name, is_hidden, log_filter
from lanyinglog.mqtt.protocol.packets import PacketError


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
    patterns = tuple(one for one in found.patterns if one == found.pattern or rights.may_see(one))
    if found.share is None:
        return AllowedFilter(patterns)
    group = group_name(found.share, patterns)
    rights.check_group(found.share, patterns)
    return AllowedFilter(patterns, group)


class ActiveSubscription(NamedTuple):
    stored: StoredSubscription
    patterns: tuple[str, ...]


class SubscriptionSet:
    """The ``stored`` subscriptions that ``rights`` allow. The others are ``forbidden``, and select nothing."""

    def __init__(self, stored: Iterable[StoredSubscription], rights: Rights) -> None:
        self.plain: list[ActiveSubscription] = []
        self.shared: dict[str, ActiveSubscription] = {}
        """By consumer group."""
        self.forbidden: list[str] = []
        self.names: set[str] = set()
        """The filters of all that have not ended."""
        for one in stored:
            self._add(one, rights)
        self.filters = tuple(sorted({pattern for one in self.plain for pattern in one.patterns}))
        self._index: SubscriberIndex[int] = SubscriberIndex()
        for number, active in enumerate(self.plain):
            self._index.add(number, active.patterns)
        self._topic = ""
        self._of_topic: Sequence[StoredSubscription] = ()

    def _add(self, stored: StoredSubscription, rights: Rights) -> None:
        try:
            allowed = allowed_filter(stored.filter, rights)
        except (PacketError, LanyingError):
            allowed = None
        is_allowed = allowed is not None and allowed.group == stored.group
        if stored.until is None:
            self.names.add(stored.filter)
        if allowed is None or not is_allowed:
            self.forbidden += [stored.filter] if stored.until is None else []
        elif not stored.group:
            self.plain.append(ActiveSubscription(stored, allowed.patterns))
        elif stored.until is None:
            self.shared[stored.group] = ActiveSubscription(stored, allowed.patterns)

    def of_topic(self, topic: str) -> Sequence[StoredSubscription]:
        """Those of `plain` whose filter matches ``topic``, whatever seqs they select."""
        if topic != self._topic:
            found = [self.plain[number] for number in sorted(self._index.among((topic,)))]
            self._topic, self._of_topic = topic, [one.stored for one in found if not is_hidden(topic, one.patterns[0])]
        return self._of_topic
