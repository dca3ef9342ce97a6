"""Estimates the age of messages whose timestamps lie in the future, by this node's monotonic clock. No I/O.

After a leader's clock has been ahead, timestamps rise by one nanosecond per message until wall time catches up, and say
nothing about age. So each node records marks: how far the log had grown at which moment. The marks give a lower bound
for a message's age, so their users retain or read too much, never too little. They are in memory only: after a restart,
all such messages count as just arrived.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right

AHEAD_NS_MIN = 2 * 10**9
"""Timestamps that are ahead by less than this are used as they are."""
MARKS_MAX = 4_096


class Arrivals:
    """Marks of the form "all messages up to this seq were here at that time". ``now`` is monotonic seconds."""

    def __init__(self) -> None:
        self._seqs: list[int] = []
        self._times: list[float] = []

    def note(self, last_seq: int, ahead_ns: int, now: float) -> None:
        """Marks that the log ends at ``last_seq`` now, but only if its timestamp is at least `AHEAD_NS_MIN` in the
        future.
        """
        if ahead_ns >= AHEAD_NS_MIN:
            self.mark(last_seq, now)

    def mark(self, last_seq: int, now: float) -> None:
        """Marks that all messages up to ``last_seq`` are here now, whatever their timestamps."""
        if self._seqs and last_seq <= self._seqs[-1]:
            return
        if len(self._seqs) >= MARKS_MAX:
            self._downsample(now)
        self._seqs.append(last_seq)
        self._times.append(now)

    def _downsample(self, now: float) -> None:
        """Keeps marks that are 1 % of their age apart, which leaves about 2,000 for ten years."""
        kept = [0]
        for position in range(1, len(self._times)):
            if self._times[position] - self._times[kept[-1]] >= (now - self._times[position]) / 100:
                kept.append(position)
        kept = kept[-MARKS_MAX * 3 // 4 :]
        self._seqs, self._times = [self._seqs[index] for index in kept], [self._times[index] for index in kept]

    def age_s(self, seq: int, now: float) -> float:
        """A lower bound for the age of message ``seq``."""
        position = bisect_left(self._seqs, seq)
        return now - self._times[position] if position < len(self._seqs) else 0.0

    def last_seq_before(self, moment: float) -> int:
        """The highest seq known to have arrived by ``moment``, or 0."""
        position = bisect_right(self._times, moment)
        return self._seqs[position - 1] if position else 0
