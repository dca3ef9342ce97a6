"""A node with many objects is never held up by the garbage collector for long."""

from __future__ import annotations

import subprocess
import sys

CODE = """
import gc, trio, trio.testing
from lanyinglog.process import gc_tuning

async def main():
    gc_tuning.settle()
    gc_tuning.COLLECTION_S_MAX = 0.0
    kept = [[number] for number in range(300_000)]
    print(len(gc.get_objects()))
    for number in range(len(kept)):  # as many are freed as are made
        kept[number] = [number]
        if number % 20_000 == 0:
            await trio.sleep(gc_tuning.PERIOD_S)
    print(len(gc.get_objects()))

trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
"""


def test_a_collection_has_few_objects_to_search_while_they_pile_up_or_replace_each_other() -> None:
    done = subprocess.run([sys.executable, "-c", CODE], capture_output=True, text=True, timeout=30, check=True)
    assert [int(count) < 100_000 for count in done.stdout.split()] == [True, True], done.stdout


BESIDE_A_THREAD = """
import gc, sys, threading, trio
from lanyinglog.process import gc_tuning

def build_tuples():
    while not has_ended.is_set():
        tuple([number] for number in range(100))

async def main():
    gc_tuning.settle()
    gc_tuning.COLLECTION_S_MAX = -1.0
    gc_tuning.TRACEBACK_S = 0.0
    sys.setswitchinterval(1e-5)
    try:
        raise KeyError("stored")
    except KeyError as error:
        stored = error
    (builder := threading.Thread(target=build_tuples)).start()
    for _ in range(100):
        kept = [[number] for number in range(5_000)]
        gc.collect()
    has_ended.set()
    builder.join()
    while stored.__traceback__ is not None:
        await trio.sleep(gc_tuning.PERIOD_S)

has_ended = threading.Event()
trio.run(main)
"""


def test_the_search_for_frozen_errors_finds_them_and_breaks_no_tuple_that_a_thread_is_building() -> None:
    done = subprocess.run([sys.executable, "-c", BESIDE_A_THREAD], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
