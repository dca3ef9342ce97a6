"""Decides whether a producer's concurrent calls travel as one joint batch, or in two halves that take turns. No I/O.

With one batch, the client idles while the nodes work, and they idle while its callers make their next calls. Halves
keep both busy, but each waits for the other's commit. So they gain only while the CPU is the wait, and not the network
or the disk. The time of encoding a batch stands for the speed of the CPU.
"""

from __future__ import annotations

import math

from lanyinglog.client.producer.joint import PARTS_MAX
from lanyinglog.client.producer.sequencer import JOINT_BATCHES_MIN

COMMIT_PER_ENCODING_MAX = 16
"""Halves are used only if a commit takes less than this many times its encoding. Nearby nodes with local disks commit a
joint batch in about ten times the time of its encoding."""


class JointOverlap:
    def __init__(self) -> None:
        self._quick_until = -math.inf

    def sent(self, now: float, *, encoding_since: float) -> None:
        self._quick_until = now + COMMIT_PER_ENCODING_MAX * (now - encoding_since)

    def is_worthwhile(self, acked_at: float) -> bool:
        return acked_at < self._quick_until

    def parts_max(self, calls: int, acked_at: float) -> int:
        """Returns the most parts of the next joint batch. ``calls`` were in the last one, or wait."""
        if not self.is_worthwhile(acked_at) or calls < 2 * JOINT_BATCHES_MIN:
            return PARTS_MAX
        return min(math.ceil(calls / 2), PARTS_MAX)
