"""Tasks that run the callbacks of other threads in an event loop, in the order of their arrival.

Only a task may start others, and a new task for each call costs more than a publish. So a *runner* takes a callback,
awaits what that returns, and then takes the next one.

1. One runner is always free, so a call that waits holds up no other.
2. Callbacks that wait together begin in the same pass of the loop, or the next, so that their calls can share a batch.
3. Each call has context variables of its own, as it would in a new task.
4. At most `IDLE_RUNNERS_MAX` runners outlast a burst of calls.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from anyio.abc import TaskGroup

from lanyinglog.client.copied_context import in_copied_context
from lanyinglog.client.eventloop import NativeEvent, events

Callback = Callable[[], Coroutine[Any, Any, None] | None]
IDLE_RUNNERS_MAX = 16


class Runners:
    """The tasks that run other threads' callbacks in the event loop. Any thread may append to ``callbacks``, and then
    has the loop call `wake`.
    """

    def __init__(self) -> None:
        self.callbacks: deque[Callback] = deque()
        self.have_ended = False
        """Whether their task group is cancelled. From then on, a callback must return None."""
        self._tasks: TaskGroup
        self._idle: list[NativeEvent] = []  # one for each sleeping runner
        self._awake = 0  # the runners that will look at `callbacks` before they sleep

    def start(self, tasks: TaskGroup) -> None:
        self._tasks = tasks
        self._add_runner()

    def submit(self, callback: Callback) -> None:
        """Appends ``callback`` and calls `wake`, in the loop's thread."""
        self.callbacks.append(callback)
        self.wake()

    def wake(self) -> None:
        """Has the callbacks run. It needs no task, so it may be a callback of the loop itself."""
        if self.have_ended:
            self._run_remaining()
        elif self.callbacks and not self._awake:
            self._add_runner()  # by rule 1, this finds an idle one

    def _add_runner(self) -> None:
        self._awake += 1
        if self._idle:
            self._idle.pop().set()
        else:
            self._tasks.start_soon(self._run)

    async def _run(self) -> None:
        new_event = events()
        try:
            await self._run_callbacks()
            while len(self._idle) < IDLE_RUNNERS_MAX:
                woken = new_event()
                self._idle.append(woken)
                await woken.wait()
                await self._run_callbacks()
        except BaseException:
            self.have_ended = True
            self._run_remaining()
            raise

    async def _run_callbacks(self) -> None:
        """Runs callbacks until none is left. The runner counts as awake at the start, and not at the end."""
        while self.callbacks:
            call = self.callbacks.popleft()()
            if call is None:
                continue
            self._awake -= 1
            while self._awake < len(self.callbacks) or not (self._awake or self._idle):  # rules 2 and 1
                self._add_runner()
            await in_copied_context(call)
            self._awake += 1
        self._awake -= 1

    def _run_remaining(self) -> None:
        while self.callbacks:
            self.callbacks.popleft()()
