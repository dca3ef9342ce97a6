"""Stops glibc from returning freed buffers to the kernel after every batch.

glibc trims the heap when 128 KiB or more at its end is free, and grows it again for the next batch. Each new 4 KiB page
then causes a page fault, which costs more than filling the buffer. Freeing one large mmapped block raises the trim
threshold to twice that block's size (mallopt(3), "dynamic mmap threshold").
"""

from __future__ import annotations

BLOCK_BYTES = 16 << 20
"""The size of the block that is freed. At most twice as much free memory stays in the process."""


def keep_freed_memory() -> None:
    """Raises the trim threshold, for processes that churn large buffers. Touches no page, and only affects glibc."""
    bytes(BLOCK_BYTES)
