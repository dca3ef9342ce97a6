"""Calls from any thread into an event loop in a background thread, safe against Ctrl-C.

Python can raise `KeyboardInterrupt` between any two bytecodes of the calling thread. So this module uses only atomic
primitives: the loop's signal-safe "call soon", and ``SimpleQueue.get``, which is written in C. A
``concurrent.futures.Future`` would not do: its condition is Python code, which an interrupt can leave locked forever.

Timeouts are kept by the loop, which can't do that while a callback blocks its thread. So a waiting caller probes the
loop, and gives up once that has been silent for the call's timeout. A call that has not begun by then never will.

The garbage collector ends a generator, or calls a ``__del__``, in whichever thread allocates next. So closing works in
the loop's own thread too, where it is scheduled and not waited for.
"""

from __future__ import annotations

import atexit
import logging
import math
import sys
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from functools import partial
from queue import Empty
from threading import get_ident
from typing import Any, Generic, TypeVar
from weakref import WeakSet

import anyio
import anyio.lowlevel
from anyio import NoEventLoopError

from lanyinglog.client import redirection, tracing
from lanyinglog.client.arguments import check_timeout
from lanyinglog.client.eventloop import after_fork, call_soon, notice_fork, run_in_real_time
from lanyinglog.client.given_jobs import HANDLED
from lanyinglog.client.threads.native import ResultQueue, result_queue, start_thread
from lanyinglog.client.threads.runners import Callback, Runners
from lanyinglog.errors import BadRequest, LanyingError, NotSent, OutcomeUnknown, Unavailable
from lanyinglog.text.values import Duration

T = TypeVar("T")
Begin = Callable[[Callable[[T], object]], Callable[[], None]]
"""Starts work in the loop, which passes its result to the argument. It returns a function that cancels the work."""
INTERRUPTED_S_MAX = 0.5
"""The longest single wait. A signal that arrives just before a thread blocks does not wake it."""
BLOCKED = "the client's thread has not run within the timeout: does a callback such as on_ack block it?"


def wait_for(queue: ResultQueue[T], after_each_wait: Callable[[], None] = lambda: None) -> T:
    while True:
        try:
            return queue.get(timeout=INTERRUPTED_S_MAX)
        except Empty:
            pass  # Python handles signals between two waits
        after_each_wait()


class _LoopSilent(Exception):
    """The loop's thread is blocked or gone."""


class _Abandoned(OutcomeUnknown, Unavailable):
    """The error for a call that was given up, and may still take effect. Writers expect the first class after a
    timeout, and readers the second.
    """


class LoopThread:
    """An event loop in a background thread. `_close_all` stops it when the interpreter exits."""

    def __init__(
        self, backend: str, manager: AbstractAsyncContextManager[Any] | None = None, timeout: Duration = math.inf
    ) -> None:
        """Starts the loop, and enters ``manager`` in it until `close`. ``timeout`` is the default of all calls."""
        notice_fork()
        self._timeout = timeout
        self._probes_answered, self._probe_sent = 0, -1
        self._is_gone = False
        self._soon: Callable[..., object]
        self._thread: int
        self._runners = Runners()
        self._closing: anyio.Event
        self._calls: set[_Call[Any] | _TasklessCall[Any]] = set()  # calls whose callers are waiting
        self._open = True  # read by callers
        self._end = "the client is closed"
        self._ends_with_python = False
        self._stopped: ResultQueue[BaseException | None] = result_queue()
        self._start_loop(backend, manager or nullcontext())

    def _start_loop(self, backend: str, manager: AbstractAsyncContextManager[Any]) -> None:
        if sys.is_finalizing():  # the thread would never run
            raise NotSent("Python is exiting, so the client can't open: use it before the program ends")
        self._join = start_thread(partial(self._run, backend, manager), "lanyinglog-client")
        _open_loops.add(self)
        error = wait_for(self._stopped)
        if error is not None:
            self._open = False
            raise error

    def _run(self, backend: str, manager: AbstractAsyncContextManager[Any]) -> None:
        """Runs the event loop, as the body of the thread. It reports to `_stopped` twice: when the loop has started or
        failed to, and when it has ended.
        """
        try:
            run_in_real_time(partial(self._serve, manager), backend)
        except BaseException as error:
            self._stopped.put(error)
        else:
            self._stopped.put(None)
        finally:
            self._is_gone = True

    async def _serve(self, manager: AbstractAsyncContextManager[Any]) -> None:
        self._soon, self._thread, self._closing = call_soon(), get_ident(), anyio.Event()
        async with self._working(), manager:
            self._stopped.put(None)
            await self._closing.wait()

    def call(
        self,
        function: Callable[..., Awaitable[T]],
        *args: Any,
        timeout: Duration | None = None,
        must_run: bool = False,
        undo: Callable[[T], None] | None = None,
    ) -> T:
        """Runs ``function`` in the loop, and waits for its result. An interrupt cancels it there.

        So does a loop that is blocked for ``timeout``, unless the call ``must_run``. If it has a result all the same,
        ``undo`` gets that in the loop.
        """
        self.check_open()
        self._check_thread()
        return self._wait(self._call_of(function, args, undo), timeout, must_run)

    def _call_of(
        self, function: Callable[..., Awaitable[T]], args: tuple[Any, ...], undo: Callable[[T], None] | None = None
    ) -> _Call[T]:
        if tracing.API in sys.modules:
            function = tracing.in_callers_context(function)
        if redirection.blocked:
            function = redirection.for_calling_test(function)
        return _Call(function, args, undo)

    def finish(self, function: Callable[..., Awaitable[object]], *args: Any, timeout: Duration | None = None) -> None:
        """Runs ``function``, which closes something, as `call` does with ``must_run``, but from any thread.

        In the loop's own thread it returns at once, and an error is logged.
        """
        self.check_open()
        if get_ident() == self._thread:
            self._try_soon(self._runners.submit, partial(self._begin_unawaited, function, args))
        else:
            self._wait(self._call_of(function, args), timeout, must_run=True)

    def _begin_unawaited(
        self, function: Callable[..., Awaitable[object]], args: tuple[Any, ...]
    ) -> Coroutine[Any, Any, None] | None:
        if self._runners.have_ended:  # closing the client has closed everything
            return None
        return _log_failure(function, args)

    def call_without_task(self, begin: Begin[T], timeout: Duration | None = None) -> T:
        """Runs ``begin`` in the loop, and waits for its result. It costs a fraction of `call`, for work that the loop
        can finish in a callback.
        """
        self.check_open()
        self._check_thread()
        return self._wait(_TasklessCall(begin), timeout)

    def call_in_order(self, begin: Begin[T], timeout: Duration | None = None) -> T:
        """Runs ``begin`` in the loop and waits, like `call_without_task`, but after what was passed to `start`. It may
        not start tasks.
        """
        self.check_open()
        self._check_thread()
        return self._wait(_OrderedCall(begin), timeout)

    def _schedule(self, call: _Call[T] | _TasklessCall[T]) -> bool:
        """Has the loop begin ``call``. False if the loop has ended."""
        begin = partial(self._begin, call)
        if isinstance(call, _OrderedCall):
            return self._try_soon(begin)
        if isinstance(call, _Call):  # a runner that is awake must not begin it before what was passed to `start`
            return self._try_soon(self._runners.submit, begin)
        self._runners.callbacks.append(begin)
        # The loop runs all callbacks once it is woken, and the caller of the first one wakes it.
        if self._runners.have_ended or self._is_first(begin):
            return self._try_soon(self._runners.wake)
        return True

    def _wait(self, call: _Call[T] | _TasklessCall[T], timeout: Duration | None = None, must_run: bool = False) -> T:
        try:
            self._calls.add(call)
            if not self._schedule(call):
                raise _withdrawn(call, "the client is closed")
            error, value = wait_for(call.outcome, self._silence_check(timeout, call))
        except _LoopSilent as silent:
            if must_run:
                raise _Abandoned(str(silent)) from None
            self._try_soon(self._cancel, call)
            raise _withdrawn(call, str(silent)) from None
        except BaseException:
            self._try_soon(self._cancel, call)
            raise
        finally:
            self._calls.discard(call)
        if error is not None:
            # At interpreter exit, a daemon thread that is still waiting ends silently.
            if self._ends_with_python:
                raise SystemExit
            raise error
        return value  # type: ignore[return-value]  # without an error there is one

    def _silence_check(self, timeout: Duration | None, call: object = None) -> Callable[[], None]:
        """Returns a check for `wait_for`, which probes the loop, and raises `_LoopSilent` once that has ended or not
        run for ``timeout``.

        It counts waits and not time, so that a pause of the whole process does no harm.
        """
        answered, waits = -1, 0

        def check() -> None:
            nonlocal answered, waits
            if self._is_gone or sys.is_finalizing():
                raise _LoopSilent("the client's thread has ended")
            if answered != self._probes_answered or (isinstance(call, _Call) and call.is_computing):
                answered, waits = self._probes_answered, 0
            else:
                waits += 1
                if waits * INTERRUPTED_S_MAX >= check_timeout(timeout or self._timeout):
                    raise _LoopSilent(BLOCKED)
            if self._probe_sent != answered:  # a blocked loop must not collect them
                self._try_soon(self._answer_probe)
                self._probe_sent = answered

        return check

    def _answer_probe(self) -> None:
        self._probes_answered += 1

    def _is_first(self, callback: Callback) -> bool:
        try:
            return self._runners.callbacks[0] is callback
        except IndexError:  # the loop has taken it already
            return False

    @property
    def is_open(self) -> bool:
        return self._open

    def check_open(self) -> None:
        notice_fork()
        if not self._open:
            raise NotSent(self._end)

    def _check_thread(self) -> None:
        """Raises `BadRequest` in the loop's own thread, where waiting would deadlock. Warns if the call would block
        another event loop that runs in this thread.
        """
        if get_ident() == self._thread:
            raise BadRequest(
                "code in the client's own thread, such as on_ack or a finalizer, may not wait for that client: use"
                " another thread"
            )
        try:
            anyio.lowlevel.current_token()
        except NoEventLoopError:
            return
        if "ipykernel" not in sys.modules:  # a notebook has nothing else to do meanwhile
            text = "the blocking client would block this event loop: use lanyinglog.connect() here"
            warnings.warn(text, RuntimeWarning, stacklevel=4)

    def make(self, function: Callable[[], T], timeout: Duration | None = None) -> T:
        """Runs the synchronous ``function`` in the loop, and waits for its result, like `call`."""

        async def called() -> T:
            return function()

        return self.call(called, timeout=timeout)

    def start(self, function: Callable[[], None]) -> None:
        """Runs ``function`` in the loop soon. It must not raise."""
        notice_fork()
        if self._open:
            self._try_soon(function)

    def close(self) -> None:
        """Exits the context, cancels all calls, and stops the thread. A blocked thread does that when it resumes."""
        notice_fork()
        if self._open:
            self._open = False
            _open_loops.discard(self)
            if get_ident() == self._thread:
                self._try_soon(self._closing.set)
                return
            try:
                self._stopped = result_queue()  # this thread may not be the one that has started the loop
                self._try_soon(self._closing.set)
                error = wait_for(self._stopped, self._silence_check(None))
                if error is not None:
                    raise error
                self._join()
            except _LoopSilent:
                return
            finally:
                for call in list(self._calls):  # submitted while the loop was shutting down
                    call.outcome.put((_withdrawn(call, "the client is closed"), None))

    def _try_soon(self, function: Callable[..., object], *args: object) -> bool:
        """Schedules ``function`` in the loop. Returns False if the loop has ended."""
        try:
            self._soon(function, *args)
        except RuntimeError:
            if not self._runners.have_ended:  # a signal handler of the application has raised it
                raise
            return False
        return True

    @asynccontextmanager
    async def _working(self) -> AsyncIterator[None]:
        async with anyio.create_task_group() as tasks:
            self._runners.start(tasks)
            try:
                yield
            finally:
                tasks.cancel_scope.cancel()

    def _cancel(self, call: _Call[Any] | _TasklessCall[Any]) -> None:
        """Cancels ``call`` through the queue that has begun it, so that the caller's next one can't come between."""
        if isinstance(call, _OrderedCall):
            call.cancel()
        else:
            self._runners.submit(call.cancel)

    def _begin(self, call: _Call[Any] | _TasklessCall[Any]) -> Coroutine[Any, Any, None] | None:
        """Begins ``call`` unless it is withdrawn, and returns what a runner has to await for it."""
        if self._runners.have_ended:
            call.outcome.put((NotSent("the client is closed"), None))
        elif call.fate.setdefault("begins", True):
            HANDLED.set(call.handled)  # the call's context inherits it
            return call.begin()
        return None


class BorrowedLoop(LoopThread):
    """The event loop that creates it, into which other threads may call while it is `serving`."""

    def __init__(self) -> None:
        super().__init__(backend="")

    def _start_loop(self, backend: str, manager: AbstractAsyncContextManager[Any]) -> None:
        self._soon, self._thread = call_soon(), get_ident()

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        try:
            async with self._working():
                yield
        except BaseExceptionGroup as group:  # calls pass their errors to their threads, so this is the block's own
            raise group.exceptions[0] from group.exceptions[0].__cause__
        finally:
            self._open = False

    def close(self) -> None:
        """Does nothing, because the loop and its client belong to the lender."""


async def _log_failure(function: Callable[..., Awaitable[object]], args: tuple[Any, ...]) -> None:
    try:
        await function(*args)
    except Exception:
        logging.getLogger("lanyinglog").exception("closing has failed in the client's thread, where no caller waits")


def _withdrawn(call: _Call[Any] | _TasklessCall[Any], why: str) -> LanyingError:
    """The error for a call that is given up (P7). `setdefault` is atomic, so the caller and the loop agree."""
    has_begun = call.fate.setdefault("begins", False)
    if has_begun:
        return _Abandoned(why)
    return NotSent(why)


class _Call(Generic[T]):
    """One call into the loop. Its outcome is set once: ``(error or None, value)``."""

    def __init__(
        self, function: Callable[..., Awaitable[T]], args: tuple[Any, ...], undo: Callable[[T], None] | None = None
    ) -> None:
        self.fate: dict[str, bool] = {}
        self.handled = HANDLED.get()
        self._undo = undo
        self._results: list[T] = []  # for `_undo`
        self._running: Awaitable[T] | None = None
        self._function = function
        self._args = args
        self._scope: anyio.CancelScope | None = None
        self._cancelled = False
        self.outcome: ResultQueue[tuple[BaseException | None, T | None]] = result_queue()

    @property
    def is_computing(self) -> bool:
        """Whether the loop is busy with this very call, as with encoding a million messages. No timeout counts that."""
        return getattr(self._running, "cr_running", False)

    def cancel(self) -> None:
        """Cancels the call, because its caller no longer waits."""
        self._cancelled = True
        if self._scope is not None:
            self._scope.cancel()
        self._undo_if_cancelled()

    def _undo_if_cancelled(self) -> None:
        if self._cancelled and self._undo is not None and self._results:
            self._undo(self._results.pop())

    async def begin(self) -> None:
        outcome: tuple[BaseException | None, T | None] = (Unavailable("the client was closed"), None)
        try:
            with anyio.CancelScope() as self._scope:
                if self._cancelled:
                    self._scope.cancel()
                self._running = self._function(*self._args)
                result = await self._running
                outcome = (None, result)
                self._results.append(result)
                self._undo_if_cancelled()
        except Exception as error:
            outcome = (error, None)
        finally:
            self.outcome.put(outcome)


class _TasklessCall(Generic[T]):
    """A `_Call` whose result comes from a callback."""

    def __init__(self, begin: Begin[T]) -> None:
        self.fate: dict[str, bool] = {}
        self.handled = HANDLED.get()
        self._begin = begin
        self._cancel: Callable[[], None] | None = None
        self.outcome: ResultQueue[tuple[BaseException | None, T | None]] = result_queue()

    def begin(self) -> None:
        put = self.outcome.put
        try:
            self._cancel = self._begin(lambda value: put((None, value)))
        except Exception as error:
            put((error, None))

    def cancel(self) -> None:
        if self._cancel is not None:
            self._cancel()


class _OrderedCall(_TasklessCall[T]):
    """A call that takes its place among the loop's own callbacks."""


_open_loops: WeakSet[LoopThread] = WeakSet()


def _close_after_fork() -> None:
    """Marks all loops closed in a forked child, which lacks their threads: every call would block forever."""
    for loop in _open_loops:
        loop._open = False
        loop._end = "this belongs to the process that created it: get another from the client after the fork"
    _open_loops.clear()


after_fork(_close_after_fork)


@atexit.register
def _close_all() -> None:
    """Closes all clients when Python ends. Otherwise their threads would wait for work forever."""
    for loop in list(_open_loops):
        loop._ends_with_python = True
        loop.close()
