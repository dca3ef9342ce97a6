"""The part of `leak_probe` that runs in each node, edge and pusher. Python imports it from ``PYTHONPATH``."""

from __future__ import annotations

import fcntl
import gc
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import FrameType, FunctionType
from typing import Any, TextIO

FREEZE_S = 0.5
TRACEBACK_S = 5.0

_set_threshold = gc.set_threshold
_thread_time = time.thread_time
_reporting = threading.local()


def _thread_time_without_report() -> float:
    """Replaces `time.thread_time`. A node would otherwise log the search for cycles as a stall of its own."""
    return _thread_time() - getattr(_reporting, "cpu_s", 0.0)


def _start_with_gc_tuning(*thresholds: int) -> None:
    """Replaces `gc.set_threshold`, which a process calls in its event loop when it begins to freeze objects."""
    _set_threshold(*thresholds)
    if (
        sys._getframe(1).f_globals["__name__"] == "lanyinglog.process.gc_tuning"
        and "LEAK_PROBE_DIRECTORY" in os.environ
    ):
        sys.modules["trio"].lowlevel.spawn_system_task(_probe)


async def _probe() -> None:
    import trio

    from lanyinglog.process import gc_tuning

    def report_and_stop(*arguments: Any) -> None:
        _report(file)  # first, because what the shutdown leaves behind is no leak
        stop(*arguments)

    gc_tuning.TRACEBACK_S = TRACEBACK_S  # a cycle that hangs on an error shows only after this time
    directory = Path(os.environ["LEAK_PROBE_DIRECTORY"])
    with (directory / f"{os.getpid()}.cycles").open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # until the report is complete, or the process is killed
        stop = None
        while not (directory / "ended").exists():
            if not callable(stop) and callable(stop := signal.getsignal(signal.SIGTERM)):
                signal.signal(signal.SIGTERM, report_and_stop)
            await trio.sleep(FREEZE_S)
            _freeze()
        _report(file)


def _freeze() -> None:
    """Makes a collection count as slow, so that the process freezes its objects in its usual way."""
    from lanyinglog.process import gc_tuning

    usual, gc_tuning.COLLECTION_S_MAX = gc_tuning.COLLECTION_S_MAX, -1.0
    gc.collect()
    gc_tuning.COLLECTION_S_MAX = usual


def _report(file: TextIO) -> None:
    """Writes a line of types for each frozen cycle that nothing can reach, once. It searches all objects, and on a busy
    machine that pause would cause elections if it came before the end."""
    if file.closed:
        return
    began = _thread_time()
    _freeze()
    gc.unfreeze()
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    gc.freeze()
    with file:
        file.writelines(", ".join(sorted(set(map(_name, cycle)))) + "\n" for cycle in _cycles(gc.garbage))
    _reporting.cpu_s = _thread_time() - began


def _cycles(garbage: list[object]) -> Iterator[list[object]]:
    """The strongly connected components of ``garbage``, by Kosaraju's algorithm. The rest only hangs on these."""
    objects = {id(one): one for one in garbage}
    referrers: dict[int, list[int]] = {key: [] for key in objects}
    finished, seen, stack = [], set(), [(key, False) for key in objects]
    while stack:
        key, is_finished = stack.pop()
        if is_finished:
            finished.append(key)
        elif key not in seen:
            seen.add(key)
            stack.append((key, True))
            for target in objects.keys() & map(id, gc.get_referents(objects[key])):
                referrers[target].append(key)
                stack.append((target, False))
    for first in reversed(finished):
        component, keys = [], [first]
        while keys:
            if (key := keys.pop()) in objects:
                component.append(objects.pop(key))
                keys += referrers[key]
        if len(component) > 1 or (component and first in referrers[first]):
            yield component


def _name(one: object) -> str:
    if type(one) is FrameType:
        return f"frame of {one.f_code.co_qualname}"
    named = one if type(one) is FunctionType else type(one)
    return f"{named.__module__}.{named.__qualname__}".removeprefix("builtins.")


gc.set_threshold = _start_with_gc_tuning
time.thread_time = _thread_time_without_report
