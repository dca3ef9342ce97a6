"""A node with many objects is never held up by the garbage collector for long."""

from __future__ import annotations

import subprocess
import sys

CODE = """
import gc, time
from lanyinglog.process import gc_tuning

gc_tuning.settle()
gc_tuning.COLLECTION_S_MAX = 0.0
kept = [[number] for number in range(200_000)]
gc.collect()
print(gc.get_freeze_count() > len(kept), len(gc.get_objects()) < 1_000)
more = [[number] for number in range(2_000)]
gc.collect()
print(len(gc.get_objects()) > len(more))
"""


def test_what_made_a_look_slow_is_skipped_later_but_not_every_little_more() -> None:
    done = subprocess.run([sys.executable, "-c", CODE], capture_output=True, text=True, timeout=30, check=True)
    assert done.stdout == "True True\nTrue\n", done.stderr
