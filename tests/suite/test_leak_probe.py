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
