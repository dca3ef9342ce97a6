"""The table of topics that a log has below the feature level `UNLIMITED_TOPICS_SINCE`.

Nothing reads topics from it: that is the job of `log.topic_index`. It is kept for two reasons. It decided which batches
were refused and which messages a purge hid, and old entries are applied again by trims and by new nodes. And until the
level rises, a node may be downgraded to a release that needs its rows and its postings. When the level rises, it is
emptied.

A topic gets a number when it is first seen, the same on every node. A topic whose messages are all trimmed may be
dropped in favour of new ones. If it returns, it is a new topic with a new number.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from lanyinglog.format import codec
from lanyinglog.format.batch import SkimmedRun
from lanyinglog.store.types import BLOCK_ENTRIES

TOPICS_MAX = 100_000
"""Topics that the table may hold at a time."""
FORGOTTEN_PER_NEW = 2
"""Old topics dropped per new one: enough to free capacity whenever possible, with bounded work per batch."""
INDEX_NUMBERS = 1 << 32
"""Postings store topic numbers in four bytes."""


@dataclass(slots=True)
class Topic:
    number: int
    messages: int = 0
    bytes: int = 0
    last_seq: int = 0
    last_timestamp: int = 0
    purged_seq: int = 0
    """All messages up to this one are purged. The next two fields count them."""
    purged_messages: int = 0
    purged_bytes: int = 0


class TopicTable:
    """Topic name -> `Topic`."""

    def __init__(self) -> None:
        self._table: OrderedDict[str, Topic] = OrderedDict()  # in the order of their last messages
        self._newest = 0  # the highest number of a topic
        self._changed: set[str] = set()
        self._postings: list[tuple[int, int]] = []
        self._block = -1
        self._in_block: set[int] = set()

    def __len__(self) -> int:
        return len(self._table)

    def __iter__(self) -> Iterator[str]:
        return iter(self._table)

    def new_among(self, runs: Sequence[SkimmedRun]) -> int:
        """How many topics of ``runs`` are not known yet."""
        return len({run[0] for run in runs if run[0] not in self._table})

    def forget(self, *, before: int, new: int) -> None:
        """Drops some topics whose last message is before seq ``before``, in favour of ``new`` ones. The newest topic
        stays, because the next number is derived from it.
        """
        oldest = islice(self._table.items(), FORGOTTEN_PER_NEW * new + 1)
        for name in [name for name, topic in oldest if topic.last_seq < before and topic.number != self._newest]:
            del self._table[name]
            self._changed.add(name)

    def count(self, name: str, index: int, messages: int, bytes: int, last_seq: int, last_timestamp: int) -> None:
        """Records a run of ``messages`` of topic ``name`` in entry ``index``."""
        topic = self._table.get(name)
        if topic is None:
            self._newest += 1
            topic = self._table[name] = Topic(self._newest)
        topic.messages += messages
        topic.bytes += bytes
        topic.last_seq = last_seq
        topic.last_timestamp = last_timestamp
        self._table.move_to_end(name)
        self._changed.add(name)
        block = index // BLOCK_ENTRIES
        if block != self._block:
            self._block = block
            self._in_block.clear()
        if topic.number not in self._in_block:
            self._in_block.add(topic.number)
            self._postings.append((topic.number % INDEX_NUMBERS, block))

    def purge(self, matches: Callable[[str], bool]) -> None:
        """Hides all messages that the matching topics have so far."""
        for name, topic in self._table.items():
            if topic.messages > topic.purged_messages and matches(name):
                topic.purged_seq = topic.last_seq
                topic.purged_messages, topic.purged_bytes = topic.messages, topic.bytes
                self._changed.add(name)

    def purged_seqs(self) -> dict[str, int]:
        """Purged topic -> the seq up to which it is purged."""
        return {name: topic.purged_seq for name, topic in self._table.items() if topic.purged_seq}

    def clear(self) -> None:
        """Removes all rows. Postings stay until their entries are trimmed."""
        self._changed.update(self._table)
        self._table = OrderedDict()

    # ------------------------------------------------------------------------------------------- checkpoint
    @property
    def changed(self) -> Collection[str]:
        """The topics that changed since `take_changes`."""
        return self._changed

    def take_changes(self) -> dict[bytes, bytes | None]:
        """Topic -> its row, for all that changed since the last call."""
        rows: dict[bytes, bytes | None] = {}
        for name in sorted(self._changed):
            topic = self._table.get(name)
            if topic is None:
                rows[name.encode()] = None
                continue
            row = [topic.number, topic.messages, topic.bytes, topic.last_seq, topic.last_timestamp]
            if topic.purged_seq:
                row += [topic.purged_seq, topic.purged_messages, topic.purged_bytes]
            rows[name.encode()] = codec.pack(row)
        self._changed.clear()
        return rows

    def take_postings(self) -> list[tuple[int, int]]:
        """For each topic that has messages in another block since the last call: its number and that block."""
        postings, self._postings = self._postings, []
        # Post again for later entries of the same block, because a trim deletes the postings of what it removed.
        self._block = -1
        return postings

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        """Replaces the table with the stored ``rows`` (`Part`). Blocks may be posted again after this, which does no
        harm: postings are a set.
        """
        loaded = [(key.decode(), Topic(*codec.unpack(value))) for key, value in rows.items()]
        self._table = OrderedDict(sorted(loaded, key=lambda pair: pair[1].last_seq))
        self._newest = max((topic.number for _, topic in loaded), default=0)
