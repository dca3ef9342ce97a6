"""Bounds a pass of the event loop, however many tasks can run.

trio runs every runnable task before it looks at a timer or a socket. Our steps are short, but one message may wake
thousands of tasks, and a leader that ran them all in one pass would miss its heartbeats.

So every step of every task is charged to the budget, and no task has to ask for that. Tasks of one name, which by
default is that of their function, are a *class*. When a class has spent its share of a pass, its other tasks wait in a
queue for later passes. A task that is alone in its class, such as the log's driver, therefore never waits, and 5,000
event streams delay only each other. To a task, the wait looks like a slow pass.

A task that itself loops over connections calls `yield_if_spent` in that loop.

The simulator runs without a budget, so that its schedule does not depend on the machine.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from typing import Any, cast

import trio
from trio.lowlevel import Task

PASS_S, PASS_S_MAX = 0.005, 0.025
"""The CPU time that the classes with waiting tasks share. Each may exceed its share by one step. It grows to what all
other classes took of the last pass, or a busy process would never finish a handshake in time."""

_BUDGET = trio.lowlevel.RunVar["LoopBudget | None"]("loop budget", None)


def is_spent() -> bool:
    """Whether the current step of this task has run for as long as a pass may."""
    budget = _BUDGET.get()
    return budget is not None and budget.clock() - budget.step_began >= PASS_S


def cpu_s() -> float:
    """The CPU time of the event loop when the current step began, or 0 without a budget."""
    budget = _BUDGET.get()
    return 0.0 if budget is None else budget.step_began


async def yield_if_spent() -> None:
    if is_spent():
        await trio.lowlevel.checkpoint()


@contextmanager
def in_class(name: str) -> Iterator[None]:
    """Moves the current task to the class ``name``, so that those of its earlier class do not wait behind it."""
    task = trio.lowlevel.current_task()
    earlier, task.name = task.name, name
    try:
        yield
    finally:
        task.name = earlier


@dataclass(slots=True)
class _Usage:
    """What a class has used of one pass."""

    seconds: float = 0.0
    steps: int = 0


@dataclass(slots=True)
class _Backlog:
    waiting: list[tuple[int, Task]] = field(default_factory=list)
    """A heap, because a task that was woken in vain returns to its place."""
    size: int = 0
    """Those, and the ones that were woken for this pass."""


class LoopBudget(trio.abc.Instrument):
    """Limits the CPU time that each class of tasks gets of a pass of the event loop. It applies to the tasks that start
    after `install`.
    """

    def __init__(self, clock: Callable[[], float] = time.thread_time) -> None:
        self.clock = clock
        self.step_began = clock()
        self.share_s = PASS_S
        self.usage = defaultdict[str, _Usage](_Usage)
        self.backlogs: dict[str, _Backlog] = {}
        self._places = count(1)
        self._is_polling = False

    def install(self) -> None:
        _BUDGET.set(self)
        trio.lowlevel.add_instrument(self)

    def task_spawned(self, task: Task) -> None:
        task.coro = cast(Any, _ChargedCoroutine(self, task))

    def after_io_wait(self, timeout: float) -> None:
        """Begins a pass. It wakes as many tasks of each class as would have fitted into the last one."""
        self.share_s = PASS_S
        if self.backlogs:
            others_s = sum(used.seconds for name, used in self.usage.items() if name not in self.backlogs)
            self.share_s = min(max(PASS_S, others_s), PASS_S_MAX) / len(self.backlogs)
        for name, backlog in self.backlogs.items():
            used = self.usage[name]
            fitting = int(used.steps * self.share_s / max(used.seconds, self.share_s / 4))
            for _ in range(min(fitting + 1, len(backlog.waiting))):
                trio.lowlevel.reschedule(heappop(backlog.waiting)[1])
        self.usage.clear()

    def enqueue(self, task: Task, place: int) -> int:
        """Queues ``task`` for a later pass, and returns its place, which is the last unless it has one."""
        backlog = self.backlogs.get(task.name) or self.backlogs.setdefault(task.name, _Backlog())
        if not place:
            place, backlog.size = next(self._places), backlog.size + 1
        heappush(backlog.waiting, (place, task))
        if not self._is_polling:
            self._is_polling = True
            trio.lowlevel.spawn_system_task(self._keep_polling)
        return place

    def dequeue(self, name: str) -> None:
        self.backlogs[name].size -= 1
        if not self.backlogs[name].size:
            del self.backlogs[name]

    async def _keep_polling(self) -> None:
        """Keeps the event loop running while tasks are queued. trio takes those for blocked, and would sleep."""
        while self.backlogs:
            await trio.lowlevel.cancel_shielded_checkpoint()
        self._is_polling = False


_WAIT = trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED).send(None)  # noqa: ASYNC105
"""What a task yields to trio in order to sleep. It can't be cancelled, because the task has yet to get the result that
it was woken with."""


class _ChargedCoroutine:
    """Wraps a task's coroutine: charges each step to its class, and defers the step if that has spent its share."""

    __slots__ = ("_budget", "_coroutine", "_place", "_result", "_task")

    def __init__(self, budget: LoopBudget, task: Task) -> None:
        self._budget, self._task = budget, task
        self._coroutine: Coroutine[object, Any, object] = task.coro
        self._place = 0  # in the queue, while it waits
        self._result: object = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)

    def send(self, result: object) -> object:
        budget, name = self._budget, self._task.name
        used = budget.usage[name]
        if self._place:
            result, self._result = self._result, None
        if used.seconds >= budget.share_s or (not self._place and name in budget.backlogs):
            self._place, self._result = budget.enqueue(self._task, self._place), result
            return _WAIT
        if self._place:
            self._place = 0
            budget.dequeue(name)
        began = budget.step_began = budget.clock()
        try:
            return self._coroutine.send(result)
        except BaseException:
            del self._task, result  # reference counting must free an ended task (`process.gc_tuning`)
            raise
        finally:
            used.seconds += budget.clock() - began
            used.steps += 1
