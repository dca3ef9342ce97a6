"""The result types of a log: acknowledgements, pages of messages and topic statistics."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

import msgspec

from lanyinglog.format.per_log import MAIN


class Stored(msgspec.Struct, frozen=True):
    """A committed batch of ``count`` messages. The first has ``first_seq`` and ``timestamp`` (ns).

    ``duplicate`` means that an earlier attempt had already stored it. The numbers are then those of that attempt.
    They count in ``log``, which only clients fill in.
    """

    first_seq: int
    count: int
    timestamp: int
    duplicate: bool = False
    log: str = MAIN


class Item(msgspec.Struct, frozen=True, gc=False):
    """One run to be pushed to a subscriber. ``run`` has the producer's bytes, as a view into the stored entry."""

    first_seq: int
    timestamp: int
    count: int
    run: memoryview


class Page(NamedTuple):
    """A part of the log for one subscription, in order.

    It covers all seqs after the requested one, up to and including ``through``. Messages that are not in ``items`` do
    not match the filters, or are among the ``purged`` ones, which nobody reads any more. ``items`` may be empty
    although ``through`` has moved on.
    """

    items: Sequence[Item]
    through: int
    messages: int
    bytes: int
    purged: int = 0


@dataclass(frozen=True, slots=True)
class TopicStat:
    """The size and the newest message of a topic, as `Client.topics` lists them."""

    topic: str
    """The name of the topic."""
    messages: int
    """The number of its messages."""
    bytes: int
    """The size of its messages, in bytes."""
    last_seq: int
    """The seq of its newest message."""
    last_timestamp: int
    """The timestamp of its newest message, in nanoseconds since the epoch."""
    log: str = MAIN
    """The log that stores the topic."""

    def as_dict(self) -> dict[str, Any]:
        """Returns the fields as a dict for JSON. It has no ``log`` if that is ``main``."""
        return {name: getattr(self, name) for name in self.__slots__ if name != "log" or self.log != MAIN}

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> Self:
        """Builds the statistics from ``row``, ignoring extra keys."""
        return cls(**{name: row[name] for name in cls.__slots__ if name != "log" or name in row})
