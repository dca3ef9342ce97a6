"""Threads that take turns with a large buffer need its memory only once."""

from __future__ import annotations

import platform
import subprocess
import sys

BUFFER_MB = 8
CODE = f"""
import sys
from concurrent.futures import ThreadPoolExecutor
import psutil
from lanyinglog.process.malloc_arenas import use_one_arena

def fill_buffer():
    return len(b"x" * ({BUFFER_MB} << 20))

if sys.argv[1] == "one":
    use_one_arena()
fill_buffer()  # glibc maps only the first block of a size on its own
threads = [ThreadPoolExecutor(1) for _ in range(8)]
before = psutil.Process().memory_info().rss
for thread in threads:
    thread.submit(fill_buffer).result()
print((psutil.Process().memory_info().rss - before) >> 20)
"""


def growth_mb(arenas):
    return int(subprocess.check_output([sys.executable, "-c", CODE, arenas], timeout=60))


def test_threads_reuse_what_others_have_freed():
    assert growth_mb("one") < 3 * BUFFER_MB
    if platform.libc_ver()[0] == "glibc":
        assert growth_mb("default") > 3 * BUFFER_MB
