"""Detects whether a follower keeps up with its leader, or is still catching up.

Its lag in entries is no measure, because an entry holds one message or 100,000. So a follower works in rounds: in each
it has to apply what was committed when the round began (Raft dissertation, 4.2.1). While the follower gains on the log,
each round is shorter than the last. It is caught up once a round takes no longer than `ROUND_S`.
"""

from __future__ import annotations

import math

ROUND_S = 1.0
"""The default election timeout. A healthy follower may lag by this much, because its disk stalls at times."""


class CatchUpRounds:
    """Measures whether this node keeps up, from the commit indexes that its leader sends."""

    __slots__ = ("_began_at", "_goal", "_late", "keeps_up")

    def __init__(self) -> None:
        self.keeps_up = False
        self._goal = 0
        self._began_at = -math.inf
        self._late = True  # a node that has just started may have been away for long

    def hear(self, commit: int, *, applied: int, now: float) -> None:
        """Updates `keeps_up`, given that a leader has committed entry ``commit``, and this node has applied entry
        ``applied``.
        """
        if applied >= self._goal:
            self.keeps_up = not self._late
            self._goal, self._began_at, self._late = commit, now, False
        elif now - self._began_at > ROUND_S:
            self.keeps_up, self._late = False, True


class RecentIndex:
    """Tracks the ``last`` index that a log had between one and two ``span_s`` ago.

    A leader compares its followers with that index. While the response of a distant or busy node is in flight, the log
    may grow by 100 entries. Measured against the current end, such a node would never keep up with a busy log.
    """

    __slots__ = ("_newer", "_noted_at", "_span_s", "last")

    def __init__(self, last: int, now: float, *, span_s: float) -> None:
        self.last = self._newer = last
        self._noted_at, self._span_s = now, span_s

    def note(self, last: int, now: float) -> None:
        """Notes that the log now ends with entry ``last``. Call this at every heartbeat."""
        if now - self._noted_at >= self._span_s:
            self.last, self._newer, self._noted_at = self._newer, last, now
