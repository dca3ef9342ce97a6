"""Polls for a change that nothing announces. A test that can wait for an event should do that instead."""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable
from typing import Any

import trio

WAIT_S_MAX = 120.0
"""Only guards against a hang, so it allows for a busy machine."""


def until(
    read: Callable[[], Any],
    holds: Callable[[Any], object] = bool,
    *,
    what: str = "",
    despite: tuple[type[Exception], ...] = (),
    within_s: float = WAIT_S_MAX,
    poll_s: float = 0.05,
) -> Any:
    """Calls ``read`` until its result ``holds``, and returns that result. Errors in ``despite`` count as "not yet".

    After ``within_s`` it fails with the last result, and with ``what`` it waited for or else the source of ``read``.
    """
    deadline = time.monotonic() + within_s
    while True:
        try:
            value = read()
        except despite as error:
            value = error
        else:
            if holds(value):
                return value
        if time.monotonic() >= deadline:
            raise _timed_out(read, what, within_s, value)
        time.sleep(poll_s)


async def until_in_trio(
    read: Callable[[], Any],
    holds: Callable[[Any], object] = bool,
    *,
    within_s: float = WAIT_S_MAX,
    poll_s: float = 0.02,
) -> Any:
    """`until` on trio's clock. ``read`` may be a coroutine function."""
    deadline = trio.current_time() + within_s
    while True:
        value = read()
        if inspect.isawaitable(value):
            value = await value
        if holds(value):
            return value
        if trio.current_time() >= deadline:
            raise _timed_out(read, "", within_s, value)
        await trio.sleep(poll_s)


def _timed_out(read: Callable[[], Any], what: str, within_s: float, last_value: object) -> AssertionError:
    if not what:
        try:
            what = inspect.getsource(read).strip()
        except (OSError, TypeError):
            what = repr(read)
    return AssertionError(f"waited {within_s:g} s in vain for: {what}\nthe last value was {last_value!r}")
