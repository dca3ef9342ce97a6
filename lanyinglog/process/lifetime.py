"""Runs the event loop of a process, until SIGTERM or Ctrl-C tells it to stop."""

from __future__ import annotations

import os
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

from lanyinglog.process.open_files import allow_files

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def run_event_loop(main: Callable[[], Awaitable[None]]) -> None:
    """Runs ``main`` with as many open files as are allowed. If its tasks fail, it raises the first error by itself."""
    allow_files()
    try:
        return trio.run(main, strict_exception_groups=True)
    except BaseExceptionGroup as group:
        error = first_error(group)
    raise error  # outside of the handler, so that it keeps its own cause and context


def run_until_signal(
    serve: Callable[[trio.Event], Awaitable[None]], *, on_signal: Callable[[], object] = lambda: None
) -> None:
    """Runs ``serve`` in an event loop, as `run_event_loop` does. The first SIGTERM or SIGINT sets its event, and it
    should then finish and return.

    A second signal does not interrupt that: it takes its usual effect afterwards.
    """

    async def main() -> None:
        stop = trio.Event()

        async def stop_at_signal() -> None:
            await anext(signals)
            on_signal()
            stop.set()

        with trio.open_signal_receiver(*_STOP_SIGNALS) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stop_at_signal)
                await serve(stop)
                nursery.cancel_scope.cancel()

    with outliving_sighup():
        run_event_loop(main)


@contextmanager
def outliving_sighup() -> Iterator[None]:
    """Lets SIGHUP end a server only if its terminal has closed.

    Operators and renewal hooks send that signal to ask for a reload, and systemd does not restart what it has ended.
    """
    had_terminal = _has_terminal()

    def on_sighup(*_: object) -> None:
        if had_terminal and not _has_terminal():
            signal.signal(signal.SIGHUP, signal.SIG_DFL)
            signal.raise_signal(signal.SIGHUP)

    if (before := signal.getsignal(signal.SIGHUP)) is signal.SIG_DFL:  # nohup has chosen otherwise
        signal.signal(signal.SIGHUP, on_sighup)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, before)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


async def wait_for_signal() -> None:
    """Returns at the next SIGTERM or SIGINT. It is for a process that a signal may end at once before and after this
    call, as it may a node.
    """
    with trio.open_signal_receiver(*_STOP_SIGNALS) as signals:
        await anext(signals)


def first_error(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
