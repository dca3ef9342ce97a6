"""The tasks that wait for a worker's next job. Each has an event of its own, so that one job wakes one task."""

from __future__ import annotations

from collections import OrderedDict

from lanyinglog.client.eventloop import NativeEvent, events


class FreeSlots:
    def __init__(self) -> None:
        self.count = 0
        """The tasks that wait, including those that have been woken and have not run yet."""
        self._sleeping: OrderedDict[NativeEvent, None] = OrderedDict()
        self._new_event = events()

    @property
    def are_all_asleep(self) -> bool:
        """Whether tasks wait, and none of them is about to look for a job."""
        return 0 < self.count == len(self._sleeping)

    async def wait(self) -> None:
        woken = self._new_event()
        self._sleeping[woken] = None
        self.count += 1
        try:
            await woken.wait()
        finally:
            self.count -= 1
            self._sleeping.pop(woken, None)

    def wake(self, tasks: int) -> None:
        """Wakes up to this many ``tasks``, first those that have waited longest."""
        for _ in range(min(tasks, len(self._sleeping))):
            woken, _ = self._sleeping.popitem(last=False)
            woken.set()

    def wake_all(self) -> None:
        self.wake(self.count)
