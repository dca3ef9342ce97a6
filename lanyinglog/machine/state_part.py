"""The interface of the parts of the state machine, and a base class for parts that fit into one row.

Each part has its own module, and `state_machine.PARTS` lists them all. Commands change a part, and checkpoints store it
as rows. A part depends only on the command and the state, so that it is the same on every node.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import SkimmedRun
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.producers import Producers

RunLocation = tuple[str, int, int, int, int, int]
"""Topic, first seq, first timestamp (ns) and messages of a run, and where it lies: bytes start to stop of the entry's
command. A plain tuple: see `format.batch.SkimmedRun`."""


class Part(Protocol):
    """A part of the state machine that can be checkpointed as key-value rows, and restored from them."""

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        """The rows that changed since the last call, by their keys. None stands for a row that is gone."""

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        """Restores the part from ``rows``, which are empty if it never changed."""


class ApplyContext(NamedTuple):
    """The context of a command: its entry's index, the last seq before it, the topic and producer tables, the timestamp
    (ns), and the feature level. ``admit`` is `LogTable.admit`, or None in a cluster of one log.
    """

    entry: int
    last_seq: int
    topics: TopicTable
    producers: Producers
    timestamp: int
    level: int = 0
    admit: Callable[[Sequence[SkimmedRun], int], LanyingError | None] | None = None


class OneRow(ABC):
    """A part that fits into one row. Its commands set ``changed``."""

    changed = False

    @abstractmethod
    def encode(self) -> bytes:
        """Encodes the whole part as one row."""

    @abstractmethod
    def decode(self, row: bytes) -> None:
        """Restores the part from ``row``."""

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changed, self.changed = self.changed, False
        return {b"": self.encode()} if changed else {}

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        if rows:
            self.decode(rows[b""])
