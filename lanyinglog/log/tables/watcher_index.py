"""Maps a change in a table to the watchers of its key, at a cost that is independent of the watchers of other keys.

To the notifier, each watched prefix of a table is a topic of its own, which has the changes to those keys. Its name has
a space, so it is no real topic.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from lanyinglog.format.results import Item
from lanyinglog.format.tables import KeySet, keyed_messages
from lanyinglog.log.subscriber_index import STEP_WORK, SubscriberIndex

PrefixTopics = tuple[str, ...]
_ROW_WORK, _ITEM_WORK = 2, 6
"""Reading a change and encoding it alone, where looking up one prefix is 1."""


def prefix_topics(topic: str, keys: KeySet) -> PrefixTopics:
    """The names of the prefixes of ``keys``, in the table whose changes are on ``topic``."""
    return tuple(_name(topic, prefix) for prefix in keys.prefixes)


def _name(topic: str, prefix: bytes) -> str:
    return f"{topic} {prefix.hex()}"


class KeyIndex:
    """The sets of keys that are being watched. Each is added once, however many cursors have it."""

    def __init__(self) -> None:
        self._watched: SubscriberIndex[PrefixTopics] = SubscriberIndex()
        self._names: Counter[str] = Counter()
        self._lengths: dict[str, Counter[int]] = {}  # by a table's topic: only these prefixes of a key are looked up

    def __bool__(self) -> bool:
        return bool(self._lengths)

    def add(self, topic: str, keys: KeySet) -> None:
        names = prefix_topics(topic, keys)
        self._watched.add(names, names)
        self._names.update(names)
        self._lengths.setdefault(topic, Counter()).update(map(len, keys.prefixes))

    def discard(self, topic: str, keys: KeySet) -> None:
        names = prefix_topics(topic, keys)
        self._watched.discard(names, names)
        for name in names:
            self._names[name] -= 1
            if not self._names[name]:
                del self._names[name]
        self._lengths[topic] -= Counter(map(len, keys.prefixes))
        if not self._lengths[topic]:
            del self._lengths[topic]

    def collect(
        self, runs: Mapping[str, Sequence[Item]], changes: dict[str, list[Item]], watched: dict[Any, list[str]]
    ) -> Iterator[None]:
        """Adds the ``changes`` in ``runs`` by prefix, and each ``watched`` set of keys with those of its prefixes that
        changed. It yields like `SubscriberIndex.collect`."""
        work = 0
        for topic in filter(self._lengths.__contains__, runs):
            lengths = sorted(self._lengths[topic])
            for message in (keyed for item in runs[topic] for keyed in keyed_messages(item)):
                key, alone = message.key + b"\0", None
                for length in lengths:
                    if length > len(key):
                        break
                    work += 1
                    if (name := _name(topic, key[:length])) in self._names:
                        changes.setdefault(name, []).append(alone := alone or message.item())
                if (work := work + _ROW_WORK + (_ITEM_WORK if alone else 0)) >= STEP_WORK:
                    work = 0
                    yield
        yield from self._watched.collect(sorted(changes), watched)
