"""What a client has learnt about its link to the cluster, from how its connections behave. No I/O.

On a fast link, large frames and short timeouts are best. On a slow one both can stop a client for good: no frame passes
before the connection breaks, or each connection is given up before its reply comes. So a client has two further modes,
each of which ends `MEMORY_S` after the last sign of it:

- `Link.wants_small_frames`: pushes, pages, deliveries and batches are small. The signs are that data trickles, or that
  connections keep breaking inside a frame.
- `Link.patience`: timeouts are `PATIENCE` times as long. The signs are that data trickles, or that a node keeps
  greeting and then falling silent.

A node that dies or freezes must cause neither, because failover would take longer (P9). So one failure on a
quick link is no sign, however many connections it ends.
"""

from __future__ import annotations

import math
from collections.abc import Callable

FRAME_BYTES = 4 << 10
"""The size of a small frame. It takes 1.6 s at 20 kbit/s."""
SLOW_BYTES_S = 32_000
"""Below this rate, data trickles. The largest frame would take more than half a minute."""
STEP_S, SLOW_STEPS = 0.025, 4
"""A transfer trickles after this many slow steps in a row. A pause of a process, or a lost packet, is one step."""
PATIENCE = 12
MEMORY_S = 60.0
BREAKS_MAX, SILENCES_MAX = 2, 3
"""How many connections, each opened after the last one failed, are a sign."""
SILENCES_APART_S = 20.0
SLOW_GREETING_S, YOUNG_S = 0.15, 15.0
"""A connection that took long to open, and soon fell silent behind an upload, is a sign by itself. Where both
directions share the link, as on a radio, no reply trickles in before the upload has passed."""
PROVEN_BYTES = 2 << 20
"""A connection that carries this much has room for any frame."""


class TransferMeter:
    """Tells whether one transfer trickles."""

    __slots__ = ("_bytes", "_seconds", "_slow_steps")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._bytes, self._seconds, self._slow_steps = 0, 0.0, 0

    def add(self, size: int, waited_s: float) -> bool:
        """Records that ``size`` bytes took ``waited_s``. Returns `is_slow`."""
        self._bytes, self._seconds = self._bytes + size, self._seconds + waited_s
        if self._seconds >= STEP_S:
            self._slow_steps = self._slow_steps + 1 if self._bytes < SLOW_BYTES_S * self._seconds else 0
            self._bytes, self._seconds = 0, 0.0
        return self.is_slow

    @property
    def is_slow(self) -> bool:
        return self._slow_steps >= SLOW_STEPS


class _Streak:
    """Counts the failures of successive connections."""

    def __init__(self, apart_s: float) -> None:
        self._apart_s = apart_s
        self._last: tuple[float, object] = -math.inf, None
        self.length = 0

    def add(self, opened_at: float, now: float, where: object = None) -> int:
        failed_at, there = self._last
        if opened_at >= failed_at:
            self.length = self.length + 1 if now - failed_at <= self._apart_s and where == there else 1
            self._last = now, where
        return self.length


class Link:
    """The state of one client's link. ``now`` returns monotonic seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._small_until = self._patient_until = -math.inf
        self._breaks, self._silences = _Streak(MEMORY_S), _Streak(SILENCES_APART_S)
        self.silent_at = -math.inf
        """When a connection last timed out. Idle ones may have died with it, as after a change of network."""
        self._silent_nodes: dict[object, float] = {}

    @property
    def wants_small_frames(self) -> bool:
        return self._small_until > -math.inf and self._now() < self._small_until  # most clients never need the clock

    @property
    def patience(self) -> int:
        """The factor for timeouts."""
        return PATIENCE if self._patient_until > -math.inf and self._now() < self._patient_until else 1

    def was_silent(self, address: object) -> bool:
        """Whether a connection to ``address`` has timed out lately."""
        return address in self._silent_nodes and self._now() - self._silent_nodes[address] < MEMORY_S

    def note_trickle(self) -> None:
        self._small_until = self._patient_until = self._now() + MEMORY_S

    def note_break(self, opened_at: float) -> None:
        """A connection was lost while a frame was on its way."""
        if self._breaks.add(opened_at, self._now()) >= BREAKS_MAX:
            self._small_until = self._now() + MEMORY_S

    def note_silence(self, opened_at: float, address: object) -> None:
        """A node has greeted a connection, and then let it time out."""
        self.silent_at = self._now()
        self._silent_nodes = {node: at for node, at in self._silent_nodes.items() if self.was_silent(node)}
        self._silent_nodes[address] = self.silent_at
        if self._silences.add(opened_at, self._now(), address) >= SILENCES_MAX:
            self._patient_until = self._now() + MEMORY_S

    def note_stuck_upload(self, opened_at: float, greeted_at: float) -> None:
        """A connection has timed out while it was uploading."""
        if greeted_at - opened_at >= SLOW_GREETING_S and self._now() - greeted_at <= YOUNG_S:
            self.note_trickle()

    def note_carried(self, size: int, seconds: float) -> None:
        """One connection has carried ``size`` bytes, at least `PROVEN_BYTES`, in ``seconds``."""
        self._breaks.length = 0
        if size >= 2 * SLOW_BYTES_S * seconds:
            self._small_until = self._patient_until = -math.inf
