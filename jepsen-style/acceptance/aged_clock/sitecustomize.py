"""On ``PYTHONPATH``, this puts all clocks of a Python process ahead by the seconds in the file ``AGED_CLOCK_FILE``.

The monotonic clocks move with the time of day, so a node sees time pass, and no jump that it would distrust.
"""

import mmap
import os
import time
from collections.abc import Callable

with open(os.environ["AGED_CLOCK_FILE"], "rb") as _file:
    _ahead_s = memoryview(mmap.mmap(_file.fileno(), 8, prot=mmap.PROT_READ)).cast("q")


def _ahead(read: Callable[[], float], ticks_per_s: int) -> Callable[[], float]:
    return lambda: read() + _ahead_s[0] * ticks_per_s


for _name in ("time", "monotonic", "perf_counter"):
    setattr(time, _name, _ahead(getattr(time, _name), 1))
    setattr(time, f"{_name}_ns", _ahead(getattr(time, f"{_name}_ns"), 10**9))
