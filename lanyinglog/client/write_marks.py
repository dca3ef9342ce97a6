"""Lets a subscription at ``new`` start before everything that its client publishes after `Client.subscribe`.

The subscription asks the leader for the newest seq only when its block is entered, and a publish can overtake that
question. So `Client.subscribe` sets a *mark*, which learns the seqs of the writes that are first sent after it. The
subscription starts at the lowest of them, if the leader's answer is not lower. No publish waits for a subscription.
"""

from __future__ import annotations

from collections.abc import Sequence
from weakref import WeakSet, ref

import anyio


class WriteMark:
    """A moment in a client's life, and the writes that it has sent since."""

    def __init__(self) -> None:
        self.lowest_seqs: dict[str, int] = {}
        """By log, the lowest seq at which one of those writes is stored."""
        self.unanswered: set[MarkedWrite] = set()

    async def last_seq_before(self, log: str, newest: int) -> int:
        """Returns ``newest``, which the leader of ``log`` has just named, or a lower seq that precedes all the writes.

        It waits for those in flight, because ``newest`` may include them.
        """
        for write in [write for write in self.unanswered if write.log == log]:
            await write.ended.wait()
        return min(newest, self.lowest_seqs.get(log, newest + 1) - 1)


class MarkedWrite:
    """A write to ``log`` that is in flight, and was first sent after ``marks``."""

    def __init__(self, log: str, marks: Sequence[WriteMark]) -> None:
        self.log = log
        self.ended = anyio.Event()
        self._marks = marks
        for mark in marks:
            mark.unanswered.add(self)

    def note_stored(self, first_seq: int) -> None:
        for mark in self._marks:
            mark.lowest_seqs[self.log] = min(first_seq, mark.lowest_seqs.get(self.log, first_seq))

    def end(self) -> None:
        """Ends the wait for it, whatever its outcome."""
        for mark in self._marks:
            mark.unanswered.discard(self)
        self.ended.set()


class WriteMarks:
    """A client's marks: at most one for each subscription that has not started yet, which keeps it alive."""

    def __init__(self) -> None:
        self._marks: WeakSet[WriteMark] = WeakSet()
        self._unused: ref[WriteMark] | None = None  # the newest mark, until a write follows it

    def mark(self) -> WriteMark:
        """Returns a mark for this moment. Subscriptions that no write separates share one."""
        mark = None
        if self._unused is not None:
            mark = self._unused()
        if mark is None:
            mark = WriteMark()
            self._marks.add(mark)
            self._unused = ref(mark)
        return mark

    def begin_write(self, log: str) -> MarkedWrite | None:
        """Notes a write that is about to be sent for the first time. Returns None if there is no mark."""
        if not self._marks:
            return None
        self._unused = None
        return MarkedWrite(log, list(self._marks))
