"""`Changes`: the messages, puts and deletes that one transaction will commit."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple, Protocol

from lanyinglog.format.topics import TABLE_PREFIX
from lanyinglog.push.names import EVENTS_TOPIC
from lanyinglog.push.rows import encode_json

FULL_BYTES = 400 << 10
"""A batch has 1 MiB. The rest is for the step that crosses this line, which writes less than 400 KiB."""
_MESSAGE_BYTES = 12


class PushMessage(NamedTuple):
    """A message to publish. It is also an item for `Client.publish_batch`, unless its topic is a table's."""

    topic: str
    payload: bytes
    key: bytes | None = None


class ChangeSink(Protocol):
    """The part of a transaction to which `Changes` adds its messages."""

    def _add_run(self, topic: str, payloads: list[bytes], keys: list[bytes | None]) -> None: ...


class Changes:
    """Collects changes by topic, because a batch has at most 1,024 runs. Each topic keeps its order."""

    def __init__(self) -> None:
        self._by_topic: dict[str, list[PushMessage]] = {}
        self.bytes = 0
        self.counts: defaultdict[tuple[str | None, str], int] = defaultdict(int)
        """For metrics, once the changes are committed: how often each (provider or None, word) has happened."""

    @property
    def is_full(self) -> bool:
        """Whether further work must go into the next transaction."""
        return self.bytes >= FULL_BYTES

    def add(self, message: PushMessage) -> None:
        self._by_topic.setdefault(message.topic, []).append(message)
        self.bytes += len(message.payload) + len(message.key or b"") + _MESSAGE_BYTES

    def extend(self, later: Changes) -> None:
        for topic, messages in later._by_topic.items():
            self._by_topic.setdefault(topic, []).extend(messages)
        for what, count in later.counts.items():
            self.counts[what] += count
        self.bytes += later.bytes

    def put(self, table: str, key: str, value: object) -> None:
        """Sets a row to the JSON of ``value``."""
        self.add(PushMessage(TABLE_PREFIX + table, encode_json(value), key.encode()))

    def delete(self, table: str, key: str) -> None:
        self.add(deletion(table, key))

    def event(self, type: str, **fields: object) -> None:
        """Tells the operator of something that no receipt can, on `EVENTS_TOPIC`."""
        self.add(PushMessage(EVENTS_TOPIC, encode_json({"type": type, **fields})))
        self.counts[None, type] += 1

    def __iter__(self) -> Iterator[PushMessage]:
        return (message for messages in self._by_topic.values() for message in messages)

    def add_to(self, transaction: ChangeSink) -> None:
        for topic, messages in self._by_topic.items():
            transaction._add_run(
                topic, [message.payload for message in messages], [message.key for message in messages]
            )


def deletion(table: str, key: str) -> PushMessage:
    """The message that deletes a row."""
    return PushMessage(TABLE_PREFIX + table, b"", key.encode())
