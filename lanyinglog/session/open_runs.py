"""Keeps large runs decoded for the readers that take a few of their messages at a time.

A run may have 65,536 messages, and a page or a push on a slow link only ten. Without this cache, each of those would
decompress and check the whole run again.
"""

from __future__ import annotations

import threading

from lanyinglog.format.batch import DECODED_BYTES_MAX, decoded_size
from lanyinglog.format.decoded_run import DecodedRun

INLINE_BYTES_MAX = 64 << 10
"""A run that decompresses to more than this is cached, and must be opened in a thread, because it may wait."""
CACHED_RUNS_MAX = 8
"""Together they decompress to at most `DECODED_BYTES_MAX`."""

_lock = threading.Lock()
_runs: dict[bytes, DecodedRun] = {}  # the least recently used first


def open_run(run: bytes | memoryview) -> DecodedRun:
    """Decodes ``run``, from a cache if it is large. Raises `BadBatch`."""
    if (size := decoded_size(run)) <= INLINE_BYTES_MAX:
        return DecodedRun(run)
    run = bytes(run)
    with _lock:
        opened = _runs.pop(run, None)
        if opened is None:
            while _runs and (len(_runs) >= CACHED_RUNS_MAX or sum(map(decoded_size, _runs)) + size > DECODED_BYTES_MAX):
                del _runs[next(iter(_runs))]
            opened = DecodedRun(run)
        _runs[run] = opened
        return opened
