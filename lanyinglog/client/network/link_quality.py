"""What a client has learnt about its link to the cluster, from how its connections behave. No I/O.

On a fast link, large frames are best. On a slow one they can stop a client for good, because no frame passes before the
connection breaks. So pushes, pages, deliveries and batches are small while data trickles, or while connections keep
breaking inside a frame. That ends `MEMORY_S` after the last such sign.

Silence alone is no sign of anything, because a frozen node causes it too (`liveness`).
"""

from __future__ import annotations

import math
from collections.abc import Callable

from lanyinglog.client.network.replacements import Replacements

FRAME_BYTES = 4 << 10
"""The size of a small frame. It takes 1.6 s at 20 kbit/s."""
SLOW_BYTES_S = 32_000
"""Below this rate, data trickles. The largest frame would take more than half a minute."""
STEP_S, SLOW_STEPS = 0.025, 4
"""A transfer trickles after this many slow steps in a row. A pause of a process, or a lost packet, is one step."""
QUEUE_BYTES = 4 * FRAME_BYTES
"""What a client has in flight on a slow link."""
QUEUE_S_MAX = 8.0
MEMORY_S = 60.0
BREAKS_MAX = 2
"""After this many connections have broken inside a frame, each opened after the last one failed, frames are small."""
PROVEN_BYTES = 2 << 20
"""A connection that carries this much has room for any frame."""


class TransferMeter:
    """Tells whether one transfer trickles."""

    __slots__ = ("_bytes", "_seconds", "_slow_bytes", "_slow_seconds", "_slow_steps")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._bytes = self._slow_bytes = self._slow_steps = 0
        self._seconds = self._slow_seconds = 0.0

    def add(self, size: int, waited_s: float) -> bool:
        """Records that ``size`` bytes took ``waited_s``. Returns `is_slow`."""
        self._bytes += size
        self._seconds += waited_s
        if self._seconds < STEP_S:
            return self.is_slow
        if self._bytes >= SLOW_BYTES_S * self._seconds:
            self.reset()
            return False
        self._slow_steps += 1
        self._slow_bytes += self._bytes
        self._slow_seconds += self._seconds
        self._bytes, self._seconds = 0, 0.0
        return self.is_slow

    @property
    def bytes_s(self) -> float:
        """The rate of a transfer that `is_slow`."""
        return self._slow_bytes / self._slow_seconds

    @property
    def is_slow(self) -> bool:
        return self._slow_steps >= SLOW_STEPS


class Link:
    """The state of one client's link. ``now`` returns monotonic seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._small_until = self._slow_until = -math.inf
        self._queue_s = 0.0
        self._breaks = 0
        self._broke_at = -math.inf
        self.replacements = Replacements(now)

    @property
    def wants_small_frames(self) -> bool:
        return self._small_until > -math.inf and self._now() < self._small_until  # most clients never need the clock

    @property
    def queue_s(self) -> float:
        """How long a frame may wait behind others, at the rate at which data has trickled. 0 on other links."""
        if self._slow_until > -math.inf and self._now() < self._slow_until:
            return self._queue_s
        return 0.0

    def note_trickle(self, bytes_s: float) -> None:
        self._small_until = self._slow_until = self._now() + MEMORY_S
        self._queue_s = min(QUEUE_BYTES / bytes_s, QUEUE_S_MAX)

    def note_break(self, opened_at: float) -> None:
        """Records that a connection was lost while a frame was on its way. `BREAKS_MAX` of those make frames small."""
        if opened_at < self._broke_at:
            return  # one failure may end many connections
        now = self._now()
        if now - self._broke_at > MEMORY_S:
            self._breaks = 0
        self._breaks += 1
        self._broke_at = now
        if self._breaks >= BREAKS_MAX:
            self._small_until = now + MEMORY_S

    def note_carried(self, size: int, seconds: float) -> None:
        """Records that one connection has carried ``size`` bytes, at least `PROVEN_BYTES`, in ``seconds``. That clears
        the breaks, and ends small frames if it was fast.
        """
        self._breaks = 0
        if size >= 2 * SLOW_BYTES_S * seconds:
            self._small_until = self._slow_until = -math.inf
