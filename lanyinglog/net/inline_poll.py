"""Polls a node's busiest descriptors in one task, bypassing trio's scheduler while trio has nothing else to do.

A single publish wakes the leader three times and each follower once. Each time, trio would run a scheduler pass and
re-register the socket with epoll. The poller calls ``poll`` itself instead. It includes trio's epoll descriptor, waits
no longer than trio's next deadline, and hands control back as soon as any task can run.

trio has no public access to its epoll descriptor, and no cheap one to its next deadline, so `_Trio` reads both from its
runner. With a trio version that stores them elsewhere the poller always waits through trio, which is only slower.
"""

from __future__ import annotations

import select
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import trio

Step = Callable[[], bool]
"""Reads some of what has come, which may be nothing. Returns whether it wants to be called again."""
Attend = Callable[[int, Step], Awaitable[None]]
"""`attend_alone` or `InlinePoller.attend`."""

INLINE_S_MAX = 1.0
"""After this long without an event, waiting is handed back to trio."""


async def attend_alone(descriptor: int, step: Step) -> None:
    """Calls ``step`` whenever ``descriptor`` can be read, until it returns False or raises an error. The descriptor
    must stay open for that long."""
    while True:
        await trio.lowlevel.wait_readable(descriptor)
        if not step():
            return


@dataclass(slots=True)
class _Waiter:
    task: trio.lowlevel.Task
    step: Step
    error: Exception | None = None


class InlinePoller:
    """Runs read callbacks for registered descriptors from one task. It suits only a few descriptors, because ``poll``
    scans all of them on every wait.
    """

    def __init__(self) -> None:
        self._waiters: dict[int, _Waiter] = {}
        self._inline = select.poll()  # all descriptors, and trio's epoll descriptor
        self._for_trio: select.epoll  # all descriptors, combined into one for trio to wait on

    async def attend(self, descriptor: int, step: Step) -> None:
        """Calls ``step`` in the poller's task whenever ``descriptor`` can be read, until it returns False or raises an
        error. It is not called after a cancellation.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        self._for_trio.register(descriptor, select.EPOLLIN)
        self._inline.register(descriptor, select.POLLIN)
        waiter = self._waiters[descriptor] = _Waiter(trio.lowlevel.current_task(), step)
        await trio.lowlevel.wait_task_rescheduled(lambda _: self._forget(descriptor))
        if waiter.error is not None:
            raise waiter.error

    def _forget(self, descriptor: int) -> trio.lowlevel.Abort:
        del self._waiters[descriptor]
        self._inline.unregister(descriptor)
        if not self._for_trio.closed:
            self._for_trio.unregister(descriptor)
        return trio.lowlevel.Abort.SUCCEEDED

    async def run(self, task_status: trio.TaskStatus[Attend]) -> None:
        """Runs until cancelled. ``nursery.start`` returns the `Attend` function for tasks of the same nursery."""
        if not hasattr(select, "epoll"):
            task_status.started(attend_alone)
            return
        with select.epoll() as self._for_trio, _observed() as loop:
            if loop is not None:
                self._inline.register(loop.descriptor, select.POLLIN)
            await trio.lowlevel.checkpoint()  # run the tasks scheduled before the instrument was added
            task_status.started(self.attend)
            while True:
                await trio.lowlevel.wait_readable(self._for_trio.fileno())
                stays_inline = self._serve(0.0)
                while loop is not None and stays_inline and (wait_s := loop.idle_s()) > 0:
                    stays_inline = self._serve(wait_s)
                if loop is not None and loop.runnable:
                    await trio.lowlevel.checkpoint()  # they come first, or a push would wait for the next entry's sync

    def _serve(self, wait_s: float) -> bool:
        """Waits at most ``wait_s``, and runs the steps of ready descriptors. True if some were ready and trio's was
        not.
        """
        ready = self._inline.poll(wait_s * 1_000)
        stays_inline = bool(ready)
        for descriptor, _ in ready:
            waiter = self._waiters.get(descriptor)
            if waiter is None:  # trio's descriptor, or an earlier step cancelled this task
                stays_inline = False
                continue
            try:
                if waiter.step():
                    continue
            except Exception as error:
                waiter.error = error
            if descriptor in self._waiters:  # otherwise the step has cancelled its own task, which woke it
                self._forget(descriptor)
                trio.lowlevel.reschedule(waiter.task)
        return stays_inline


class _Trio(trio.abc.Instrument):
    """Tracks what trio's run loop is waiting for: I/O, deadlines and runnable tasks."""

    def __init__(self) -> None:
        runner = trio.lowlevel.current_task()._runner
        self.descriptor = runner.io_manager._epoll.fileno()
        """Can be read when a socket of a task is ready, a thread has called, or a signal has come."""
        self._next_deadline = runner.deadlines.next_deadline
        self._time_until = trio.lowlevel.current_clock().deadline_to_sleep_time
        self.runnable: set[trio.lowlevel.Task] = set()
        """The tasks that wait for their turn. trio's own queue lacks those of the present pass."""

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        self.runnable.add(task)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.runnable.discard(task)

    def idle_s(self) -> float:
        """How long no other task needs to run, unless `descriptor` says so."""
        return 0.0 if self.runnable else min(self._time_until(self._next_deadline()), INLINE_S_MAX)


@contextmanager
def _observed() -> Iterator[_Trio | None]:
    """Instruments the running loop. Yields None if this version of trio has different internals."""
    try:
        loop = _Trio()
    except AttributeError:
        yield None
        return
    trio.lowlevel.add_instrument(loop)
    try:
        yield loop
    finally:
        trio.lowlevel.remove_instrument(loop)
