"""Lets ``publish`` and ``subscribe`` finish their output after SIGTERM."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from lanyinglog.cli.terminal import output


@contextmanager
def ended_by_sigterm() -> Iterator[None]:
    """Handles SIGTERM like Ctrl-C, so that the summary is printed. A second SIGTERM skips the wait for in-flight
    messages, and a third kills the process.
    """

    def end(number: int, _frame: FrameType | None) -> None:
        signal.signal(number, later.pop(0))
        raise SystemExit(output.TERMINATED)

    later: list[Any] = [end, signal.SIG_DFL]  # the handlers of the second and the third signal
    before = signal.signal(signal.SIGTERM, end)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
