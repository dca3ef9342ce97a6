"""Makes the threads of a process reuse each other's freed memory.

glibc gives each thread an arena of its own, up to eight for each core, and each arena keeps large blocks that were
freed in it. So a pool of threads that take turns with buffers of megabytes grows until every arena has some
(mallopt(3), ``M_ARENA_MAX``).
"""

from __future__ import annotations

import sys
from contextlib import suppress

_M_ARENA_MAX = -8


def use_one_arena() -> None:
    """Makes all threads allocate from one malloc arena. Call it before the threads start, because an arena that exists
    stays in use. It only affects glibc.
    """
    if sys.platform != "linux":
        return
    with suppress(ImportError, OSError, AttributeError):  # a Python without ctypes, or musl
        import ctypes

        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)
