"""Measures for how long the processes of a run wait for a core.

Linux counts that for each thread, as the second number of ``schedstat``. A thread that sleeps, is stopped or computes
adds nothing to it. So neither a deadlock nor an endless loop looks like a slow machine. Other systems measure nothing.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil


class Thread(NamedTuple):
    """``process`` is the name of a node or an edge, or of a script."""

    process: str
    id: int


def waited_s(root_pid: int) -> dict[Thread, float]:
    """The seconds that each thread of a process and its descendants has been runnable without running."""
    root, found = psutil.Process(root_pid), {}
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.Error, OSError):  # it may end at any moment
            name = _name(process)
            for file in Path(f"/proc/{process.pid}/task").glob("*/schedstat"):
                found[Thread(name, int(file.parent.name))] = int(file.read_text().split()[1]) / 1e9
    return found


def _name(process: psutil.Process) -> str:
    script = next((Path(word).stem for word in process.cmdline() if word.endswith(".py")), process.name())
    return Path(process.cwd()).name if script == "node_launcher" else script
