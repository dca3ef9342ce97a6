"""Runs a function in a process whose time of day can be set, along with that of all its descendants.

`clock_shim.c` does that below Python, so OpenSSL and Node.js see the same date. Monotonic clocks stay real.
"""

from __future__ import annotations

import mmap
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from acceptance.assertions import Skipped

_FILE = "SHIFTED_CLOCK_FILE"


def run_shifted(function: Callable[..., None], *arguments: str | bool) -> None:
    """Calls ``function``, which is at the top level of its module, in a new process."""
    if shutil.which("cc") is None:
        raise Skipped("needs a C compiler")
    with tempfile.TemporaryDirectory(prefix="lanyinglog-clock-") as directory:
        shim, offset, source = f"{directory}/shim.so", f"{directory}/offset", Path(__file__).with_name("clock_shim.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", shim, source, "-ldl"], check=True)
        Path(offset).write_bytes(bytes(8))
        call = f"import sys; sys.path = {sys.path}; import {function.__module__} as m; m.{function.__name__}{arguments}"
        subprocess.run([sys.executable, "-c", call], env=os.environ | {"LD_PRELOAD": shim, _FILE: offset}, check=True)


def set_day(day: int) -> None:
    """Puts the clock this many days after the real time. A single store does it, so no reader sees half of it."""
    with open(os.environ[_FILE], "r+b") as file, mmap.mmap(file.fileno(), 8) as shared:
        memoryview(shared).cast("q")[0] = day * 86_400
