"""Holds back the components that send or expire while the cluster is a drill (`push.drill`). Others run as usual."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import structlog
import trio

from lanyinglog.client.client import Client
from lanyinglog.push.drill import DRILL_KEY, end_drill
from lanyinglog.push.names import SETUP_TABLE

HELD_BACK = frozenset({"webhooks", "webhook-test", "providers", "clock"})
"""The components that make requests, and the one whose timers expire inboxes, devices and broadcasts."""
CHECK_S = 1.0

log = structlog.get_logger()


class DrillGate:
    """Runs components only while the cluster is no drill. Nothing passes until the leader has said that there is no
    drill. While it does not answer, nothing changes.
    """

    def __init__(self, client: Client) -> None:
        self._table = client.table(SETUP_TABLE)
        self._is_drill: bool | None = None
        self._changed = trio.lowlevel.ParkingLot()

    async def follow(self) -> None:
        """Asks the leader each second whether the cluster is a drill. It runs for ever, because the cluster at these
        addresses may be replaced by a restored one.
        """
        while True:
            is_drill = await self._table.get(DRILL_KEY, linearizable=True) is not None
            if is_drill != self._is_drill:
                if is_drill:
                    log.warning("pusher_drill", advice=f"it sends nothing until you run: {end_drill()}")
                elif self._is_drill:
                    log.info("pusher_drill_ended")
                self._is_drill = is_drill
                self._changed.unpark_all()
            await trio.sleep(CHECK_S)

    async def run(self, component: Callable[[], Awaitable[object]]) -> None:
        """Runs ``component`` whenever there is no drill, and cancels it when one begins."""
        while True:
            await self._wait(is_drill=False)
            async with trio.open_nursery() as tasks:
                tasks.start_soon(component)
                await self._wait(is_drill=True)
                tasks.cancel_scope.cancel()

    async def _wait(self, *, is_drill: bool) -> None:
        while self._is_drill is not is_drill:
            await self._changed.park()
