"""The newest runs of a remote log, within a limit of memory. No I/O.

Each frame of the feed is kept as it came, and takes the place of an entry in a `log.tail.Tail`, which indexes and reads
them as on a node.

A deletion follows its message in the log. So the ring learns from its own runs which of its messages are deleted, and
needs no other seqs of the nodes' set (`machine.deletions`). Older messages come from a node, which leaves those out.
"""

from __future__ import annotations

from bisect import bisect_right

from lanyinglog.errors import BadBatch, ProtocolError
from lanyinglog.format.batch import check_run
from lanyinglog.log.tail import Tail
from lanyinglog.machine.deleted_seqs import NONE_DELETED
from lanyinglog.machine.state_machine import Applied
from lanyinglog.remote.run_columns import RunColumns, RunsByTopic, in_columns
from lanyinglog.store.types import Entry, EntryRecord
from lanyinglog.wire.feed import FeedRuns
from lanyinglog.wire.replies import Push

RING_BYTES_MAX = 64 << 20
RUN_OVERHEAD_BYTES = 400
FRAME_OVERHEAD_BYTES = 1_200
"""The memory of the objects for a run that has been read, with its place in the index, and of those for a frame."""


class _Frames(dict[int, tuple[Entry, RunColumns, int]]):
    """The frames by number, each with its memory. A tail that read them from the ring would form a cycle with it."""

    def cached(self, index: int) -> Entry | None:
        return self[index][0] if index in self else None

    def entry(self, index: int) -> Entry:
        return self[index][0]


class Ring:
    """Consecutive runs up to ``tail.last_seq``, which is ``after`` at first. The newest frame is kept at any size."""

    def __init__(self, after: int, bytes_max: int) -> None:
        self.bytes = 0
        self._bytes_max = bytes_max
        self._frames = _Frames()
        self._first, self._last = 1, 0
        self.deleted = NONE_DELETED
        self.last_deletion_seq = 0
        self.tail = Tail(journal=self._frames, last_seq=after, has_limits=False)

    def append(self, frame: FeedRuns | Push) -> None:
        """Adds the runs of ``frame``, and drops the oldest frames beyond the limit of memory. Raises `ProtocolError`,
        and changes nothing, unless it has exactly the next messages, undamaged.
        """
        first_seq = self.tail.last_seq + 1
        if frame.prev + 1 != first_seq:
            raise ProtocolError(f"a frame has the messages from {frame.prev + 1} on, but the next is {first_seq}")
        if isinstance(frame, Push):
            _check_push(frame)
            if not frame.items:
                return
            frame = in_columns(frame.prev, frame.items)
        runs = RunColumns(frame)
        deleted = runs.deleted_seqs()
        self._last += 1
        size = FRAME_OVERHEAD_BYTES + len(frame.columns) + RUN_OVERHEAD_BYTES * len(runs)
        self._frames[self._last] = Entry(self._last, 0, frame.columns, 0), runs, size
        self.bytes += size
        while self.bytes > self._bytes_max and self._first < self._last:
            self.bytes -= self._frames.pop(self._first)[2]
            self._first += 1
        record = EntryRecord(self._last, first_seq, frame.through - frame.prev, runs.timestamp(0), (), 0)
        self.tail.append(Applied(record, (), runs))
        self.tail.stored(self._last - 1)
        if deleted:
            oldest = self._frames[self._first][1].frame.prev + 1
            self.deleted = self.deleted.without_before(oldest).with_seqs(seq for seq in deleted if seq >= oldest)
            self.last_deletion_seq = frame.through

    def frame_after(self, seq: int) -> FeedRuns | None:
        """The frame that begins right after ``seq``, if it has one."""
        numbers = self._numbers_after(seq)
        return frame if numbers and (frame := self._frames[numbers[0]][1].frame).prev == seq else None

    def runs_by_topic(self, *, after: int) -> RunsByTopic:
        """The runs of all frames with messages after the seq ``after``, by topic. Unlike in `Tail.runs_by_topic`, those
        of a topic cost little until they are asked for.
        """
        return RunsByTopic([self._frames[number][1] for number in self._numbers_after(after)])

    def _numbers_after(self, seq: int) -> range:
        numbers = range(self._first, self._last + 1)
        return numbers[bisect_right(numbers, seq, key=lambda number: self._frames[number][1].frame.through) :]


def _check_push(push: Push) -> None:
    if push.messages != push.through - push.prev or (push.items and push.items[0].first_seq != push.prev + 1):
        raise ProtocolError(f"the runs of a push are not the messages {push.prev + 1} to {push.through}")
    try:
        for item in push.items:
            check_run(bytes(item.run))  # a damaged topic would keep the run from its subscribers, who could not notice
    except BadBatch as error:
        raise ProtocolError(f"a push has a damaged run: {error.message}") from error
