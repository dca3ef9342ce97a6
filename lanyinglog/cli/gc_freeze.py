"""Keeps the garbage collector away from the modules that a command imports.

Imports create many objects and no garbage. Searching them, while they grow and again when Python exits, takes a fifth
of a short command's time. Whatever a command creates afterwards is collected as usual.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

_owns_process = False


def own_process() -> None:
    """Turns `uncollected` on. A program that only calls the command line keeps its collector as it is."""
    global _owns_process
    _owns_process = gc.isenabled()


@contextmanager
def uncollected() -> Iterator[None]:
    """Pauses the garbage collector for a block of imports, early in the process. All objects that exist at its end are
    never searched again.
    """
    if not _owns_process:
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
