"""A monotonic clock that goes on while an application's test has frozen the time, as freezegun does.

freezegun replaces `time.monotonic` and `time.perf_counter` in all threads and modules, which stops every timeout.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial

monotonic: Callable[[], float]
"""Seconds since an arbitrary moment."""
if sys.platform == "win32":
    monotonic = partial(time.monotonic)  # freezegun finds only the function itself
else:
    monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
