"""Runs trio on virtual time, as a guest of the simulator's scheduler (`trio.lowlevel.start_guest_run`).

The simulator's own code stays synchronous. After each event, the scheduler runs passes of trio's loop until all tasks
wait. Then time jumps to the next event or trio deadline.
"""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Awaitable, Callable

import trio
from outcome import Outcome
from trio._core import _run as trio_run

from simulator.history import Violation
from simulator.scheduler import Scheduler


class _RunQueue(deque[trio.lowlevel.Task]):
    """Trio's queue of runnable tasks, which leaves out those that ``hold`` has taken."""

    hold: Callable[[trio.lowlevel.Task], bool]

    def append(self, task: trio.lowlevel.Task) -> None:
        if not self.hold(task):
            super().append(task)


class TrioScheduler(Scheduler):
    """Orders events and trio's deadlines by time."""

    nursery: trio.Nursery
    """The parent of all tasks of the run."""

    def __init__(self) -> None:
        super().__init__()
        self.failed: Violation | None = None
        """A violation inside a task. If the task raised it, it would look like a defect of its connection."""
        self.next_pass: Callable[[], object] | None = None
        """The next pass of trio's loop. None after the last one."""
        self._deadline = math.inf

    def host(self, main: Callable[[], Awaitable[None]], clock: trio.abc.Clock) -> None:
        """Begins trio's run with ``main``, up to the first moment at which all tasks wait."""

        def take(next_pass: Callable[[], object]) -> None:
            self.next_pass = next_pass

        def ended(outcome: Outcome[None]) -> None:
            self.next_pass = None
            outcome.unwrap()

        trio.lowlevel.start_guest_run(main, run_sync_soon_threadsafe=take, done_callback=ended, clock=clock)
        self._runner = trio_run.GLOBAL_RUN_CONTEXT.runner
        self._run_tasks()

    def hold_tasks(self, hold: Callable[[trio.lowlevel.Task], bool]) -> None:
        """Offers each task that becomes runnable to ``hold``. If that returns True, the task waits for `release`, as
        if its process had got SIGSTOP. Call it between two events."""
        self._runner.runq = queue = _RunQueue(self._runner.runq)
        queue.hold = hold

    def release(self, tasks: list[trio.lowlevel.Task]) -> None:
        self._runner.runq.extend(tasks)

    def _run_tasks(self) -> None:
        """Lets trio's tasks run until all of them wait."""
        runnable, deadlines = self._runner.runq, self._runner.deadlines
        while runnable or deadlines.next_deadline() <= self.now:
            assert self.next_pass is not None
            self.next_pass()
        self._deadline = self.now + (deadlines.next_deadline() - self.now)

    def run_until(self, until: float, done: Callable[[], bool] | None = None) -> None:
        while (when := min(self._deadline, self._heap[0][0] if self._heap else math.inf)) <= until:
            self.now = max(self.now, when)
            self.steps += 1
            if self._heap and self._heap[0][0] <= self.now:
                _, _, action, arguments = heapq.heappop(self._heap)
                action(*arguments)
            self._run_tasks()
            if self.failed is not None:
                raise self.failed
            if done is not None and done():
                return
        self.now = until


class VirtualClock(trio.abc.Clock):
    """The scheduler's time, as a trio clock. Trio itself never sleeps."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.over = False
        """Whether the run has ended. Then time jumps ahead, so that all deadlines expire."""
        self._flown_s = 0.0

    def start_clock(self) -> None: ...

    def current_time(self) -> float:
        if self.over:
            self._flown_s += 1e6
        return self._scheduler.now + self._flown_s

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return 0.0  # the scheduler decides when the next pass is due
