"""The newest runs of a remote log, within a limit of memory. No I/O.

Each push of the feed is kept as it came, and takes the place of an entry in a `log.tail.Tail`, which indexes and reads
them as on a node.
"""

from __future__ import annotations

from lanyinglog.errors import BadBatch, ProtocolError
from lanyinglog.format.batch import check_run
from lanyinglog.log.tail import Tail
from lanyinglog.machine.state_machine import Applied, RunLocation
from lanyinglog.store.types import Entry, EntryRecord
from lanyinglog.wire.replies import ITEM_HEAD_BYTES, Push

RING_BYTES_MAX = 64 << 20
RUN_OVERHEAD_BYTES = 400
PUSH_OVERHEAD_BYTES = 500
"""The memory of the objects for a run, with its place in the index, and of those for a push."""


class Ring:
    """Consecutive runs up to ``tail.last_seq``, which is ``after`` at first. The newest push is kept at any size."""

    def __init__(self, after: int, bytes_max: int) -> None:
        self.bytes = 0
        self._bytes_max = bytes_max
        self._pushes: dict[int, tuple[Entry, int]] = {}  # by number, each with its memory
        self._first, self._last = 1, 0
        self.tail = Tail(journal=self, last_seq=after, has_limits=False)

    def append(self, push: Push) -> None:
        """Raises `ProtocolError`, and changes nothing, unless ``push`` has exactly the next messages, undamaged."""
        first_seq = self.tail.last_seq + 1
        if push.prev + 1 != first_seq or push.messages != push.through - push.prev:
            raise ProtocolError(
                f"a push has {push.messages} of the messages {push.prev + 1} to {push.through}, but the next is"
                f" {first_seq}"
            )
        if not push.items:
            return
        if push.items[0].first_seq != first_seq:
            raise ProtocolError(f"a push begins with seq {push.items[0].first_seq}, but the next is {first_seq}")
        runs: list[RunLocation] = []
        stop = 0
        try:
            for item in push.items:
                # A damaged topic would keep the run from its subscribers, who could not notice.
                topic, start = check_run(bytes(item.run)).topic, stop + ITEM_HEAD_BYTES
                stop = start + len(item.run)
                runs.append((topic, item.first_seq, item.timestamp, item.count, start, stop))
        except BadBatch as error:
            raise ProtocolError(f"a push has a damaged run: {error.message}") from error
        body = push.items[0].run.obj
        assert isinstance(body, bytes) and len(body) == stop, "the items are views into the frame's body"
        self._last += 1
        size = PUSH_OVERHEAD_BYTES + len(body) + RUN_OVERHEAD_BYTES * len(runs)
        self._pushes[self._last] = Entry(self._last, 0, body, 0), size
        self.bytes += size
        while self.bytes > self._bytes_max and self._first < self._last:
            self.bytes -= self._pushes.pop(self._first)[1]
            self._first += 1
        self.tail.append(Applied(EntryRecord(self._last, first_seq, push.messages, runs[0][2], (), 0), (), tuple(runs)))
        self.tail.stored(self._last - 1)

    def cached(self, index: int) -> Entry | None:
        return self._pushes[index][0] if index >= self._first else None

    def entry(self, index: int) -> Entry:
        return self._pushes[index][0]
