"""Distinguishes a handler's failure from a shutdown, by the exception that ended the handler.

The type is not enough. Awaiting a cancelled task raises `CancelledError` in a task that is not itself cancelled, and
`SystemExit` may come from a library that rejects the message as well as from a SIGTERM handler.
"""

from __future__ import annotations

import asyncio
import dis
import math
import signal
import sys
from collections.abc import Iterator
from enum import IntEnum
from itertools import pairwise
from traceback import walk_tb
from types import AsyncGeneratorType, FrameType, GeneratorType, TracebackType

import anyio

OUTER_FRAMES = 2
INNER_FRAMES = 3
"""How many outer and inner frames a trace keeps. The outer ones are the application's, and the inner ones may all be a
library's."""
FRAME_BYTES_MAX = 200


class Cause(IntEnum):
    """Why a handler ended. An exception group has the highest cause among its exceptions."""

    FAILURE = 1
    UNCLEAR = 2
    """A generator was closed, or code raised `KeyboardInterrupt`."""
    CANCELLED = 3
    """The running task is being cancelled: by a shutdown, or by a timeout."""
    SIGNAL = 4
    """Ctrl-C, or a signal handler that ends the program."""


def cause_of(error: BaseException) -> Cause:
    """The cause of ``error``. Call it in the task that ``error`` was raised in."""
    if isinstance(error, Exception):
        return Cause.FAILURE
    if isinstance(error, BaseExceptionGroup):
        return max(map(cause_of, error.exceptions))
    if _is_cancellation(error):
        return Cause.CANCELLED if _is_task_cancelled() else Cause.FAILURE
    if _is_from_signal(error):
        return Cause.SIGNAL
    return Cause.UNCLEAR if isinstance(error, KeyboardInterrupt | GeneratorExit) else Cause.FAILURE


def is_contained(failure: BaseException) -> bool:
    """Whether ``failure`` may be suppressed. Exceptions such as `SystemExit` must propagate."""
    return all(isinstance(leaf, Exception) or _is_cancellation(leaf) for leaf in _leaves(failure))


def is_interrupt(error: BaseException) -> bool:
    """Whether ``error`` is or contains a `KeyboardInterrupt`."""
    return any(isinstance(leaf, KeyboardInterrupt) for leaf in _leaves(error))


def describe(error: BaseException) -> str:
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # `__str__` is user code, and the job must end even if it raises
        return type(error).__name__


def trace_of(error: BaseException) -> str:
    """Where ``error`` arose (`AckRange.trace`). It has neither variables nor source text, which may hold secrets."""
    if isinstance(error.__cause__, StopIteration):  # a coroutine turns it into a `RuntimeError`
        error = error.__cause__
    frames = list(walk_tb(error.__traceback__))
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
        frames += walk_tb(error.__traceback__)
    lines = [_frame_line(frame, line) for frame, line in frames if not _is_own(frame)]
    if len(lines) > OUTER_FRAMES + INNER_FRAMES:
        lines[OUTER_FRAMES:-INNER_FRAMES] = ["..."]
    return "\n".join(lines)


def _is_own(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("lanyinglog.")


def _frame_line(frame: FrameType, line: int) -> str:
    text = f"{frame.f_code.co_filename}:{line} in {frame.f_code.co_name}"
    return text.encode(errors="replace")[-FRAME_BYTES_MAX:].decode(errors="ignore")


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error


def _is_cancellation(error: BaseException) -> bool:
    trio = sys.modules.get("trio")  # programs under asyncio need not load it
    return isinstance(error, asyncio.CancelledError) or (trio is not None and isinstance(error, trio.Cancelled))


def _is_task_cancelled() -> bool:
    try:
        task = asyncio.current_task()
    except RuntimeError:  # asyncio does not run here
        task = None
    if task is not None and task.cancelling():
        return True
    try:
        return anyio.current_effective_deadline() == -math.inf
    except anyio.NoEventLoopError:  # a thread of a blocking program
        return False


def _is_from_signal(error: BaseException) -> bool:
    """Whether a signal handler raised ``error``.

    Python's default SIGINT handler has no frame and raises at an arbitrary instruction. Other handlers appear in the
    traceback: they are still installed, or have the interrupted frame as an argument.
    """
    traces: list[TracebackType] = []
    trace = error.__traceback__
    while trace is not None:
        traces.append(trace)
        trace = trace.tb_next
    if isinstance(error, KeyboardInterrupt) and traces:
        last = traces[-1]
        if dis.opname[last.tb_frame.f_code.co_code[last.tb_lasti]] != "RAISE_VARARGS":
            return True
    installed = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    frames = [entry.tb_frame for entry in traces]
    return any(inner.f_code in installed or _was_given(inner, outer) for outer, inner in pairwise(frames))


def _was_given(callee: FrameType, caller: FrameType) -> bool:
    values = list(callee.f_locals.values())
    packed = [item for value in values if type(value) is tuple for item in value[:3]]  # `*args`
    return any(value is caller for value in (*values, *packed))


def check_has_run(result: object) -> None:
    """Raises `TypeError` if a handler has returned a generator. Its body has not run, so the job is not done."""
    if isinstance(result, GeneratorType | AsyncGeneratorType):
        raise TypeError(f"the handler {result.__name__} is a generator, whose body never runs: remove its yield")
