"""Virtual time for a program in Node.js, and for the scripted servers that it talks to.

Before its time may pass, the program (``virtual_clock.mjs``) sends its present time here. The answer comes when the
servers have nothing left to do. So no timeout ends because either process is slow, and waiting takes no real time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import trio
import trio.testing

Handler = Callable[[trio.SocketStream], Awaitable[None]]


class VirtualClock:
    """``serve`` starts a server in the trio loop of all the others, and returns its address."""

    def __init__(self, serve: Callable[[Handler], str]) -> None:
        self.serve = serve
        self.now = 1.0
        """In seconds. No real program sees the time 0, which the client takes for no time at all."""
        self._moved = trio.lowlevel.ParkingLot()
        port = serve(self._follow).rpartition(":")[2]
        self.module = f"{Path(__file__).with_suffix('.mjs').as_uri()}?port={port}&now={1_000 * self.now}"
        """What Node.js must import before the program."""

    async def sleep(self, seconds: float) -> None:
        """For a server. It returns with the program's first timer after ``seconds``."""
        end = self.now + seconds
        while self.now < end:
            await self._moved.park()

    async def _follow(self, stream: trio.SocketStream) -> None:
        async for milliseconds in stream:
            self.now = float(milliseconds) / 1_000
            self._moved.unpark_all()
            await trio.testing.wait_all_tasks_blocked()
            await stream.send_all(b".")
