"""The probe names the cycles that a process has frozen, and the process itself frees those of errors."""

from __future__ import annotations

import subprocess
import sys

import leak_probe
import pytest

CODE = """
import signal, sys, trio, trio.testing
from lanyinglog.process import gc_tuning

class Stream:
    __module__ = "lanyinglog.example"

    def cleanly(self):
        self.buffer = []

    def with_callback(self):
        self.callback = self.cleanly

    def with_error(self):
        try:
            raise ValueError
        except ValueError as error:
            self.error = error

async def main():
    signal.signal(signal.SIGTERM, lambda *_: None)
    gc_tuning.settle()
    streams = [Stream() for _ in range(5)]
    await trio.sleep(1)
    gc_tuning.TRACEBACK_S = 0
    while streams:
        getattr(streams.pop(), sys.argv[1])()
    await trio.sleep(2)
    signal.raise_signal(signal.SIGTERM)

trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
"""


@pytest.mark.parametrize(
    ("ending", "expected"),
    [
        ("cleanly", []),
        ("with_error", []),
        ("with_callback", ["a process left 5 unreachable cycles of lanyinglog.example.Stream, method"]),
    ],
)
def test_only_objects_that_are_never_freed_are_reported(ending: str, expected: list[str]) -> None:
    with leak_probe.probing() as leaks:
        subprocess.run([sys.executable, "-c", CODE, ending], timeout=60, check=True)
        assert leaks() == expected


def test_a_run_in_which_no_process_was_probed_fails() -> None:
    with leak_probe.probing() as leaks:
        assert leaks() == ["the leak probe ran in no process"]


SEARCHED = """
import signal, time, trio, trio.testing
from lanyinglog.node.loop_lag import LoopLag
from lanyinglog.process import gc_tuning

async def main():
    signal.signal(signal.SIGTERM, lambda *_: None)
    gc_tuning.settle()
    state = [[] for _ in range(1_000_000)]
    await trio.sleep(1)
    cpu_clock = LoopLag(election_timeout_s=1)._cpu_clock
    own, whole = cpu_clock(), time.process_time()
    signal.raise_signal(signal.SIGTERM)
    print((cpu_clock() - own) / (time.process_time() - whole))

trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
"""


def test_the_search_for_cycles_does_not_count_as_a_nodes_own_work() -> None:
    with leak_probe.probing():
        own_share = subprocess.check_output([sys.executable, "-c", SEARCHED], timeout=60)
    assert float(own_share) < 0.5
