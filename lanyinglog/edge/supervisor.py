"""The parent of an edge with several processes. It serves no client, but relays the feed and restarts children.

A child that exits is started again. One that stops answering is killed first, because the kernel would go on giving it
its share of new connections. If a child exits before the edge has ever served, the cause is likely to last, and the
edge ends.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import structlog
import trio

from lanyinglog.client.task_group import race
from lanyinglog.edge.ports import Sockets
from lanyinglog.edge.process import credentials_of, log_ready, wait_for_feed
from lanyinglog.edge.settings import EdgeConfig
from lanyinglog.edge.worker import Assignment
from lanyinglog.errors import Unavailable
from lanyinglog.log.remote.reader import RemoteReader
from lanyinglog.log.remote.relay import FeedRelay
from lanyinglog.net.child_calls import ChildChannel
from lanyinglog.net.child_environment import child_environment

CHECK_S = 1.0
START_CHECK_S = 0.05
MISSED_MAX = 10
"""Checks in a row that a child may leave unanswered. They are counted, so that a pause of the parent does no harm."""
MISSED_AT_START_MAX = 60
"""The same while it imports its modules, which takes long when many children start together."""
RESTART_S_MIN, RESTART_S_MAX = 0.1, 5.0
"""The pause before a restart doubles each time, until a child has served for `STEADY_S`."""
STEADY_S = 30.0
STOP_S_MAX = 10.0
"""How long a child may take to stop, after ``drain_s``."""
TEMP_PATH_BYTES_MAX = 70
"""The whole path of a Unix socket may have 107 bytes."""
_PROGRAM = (sys.executable, "-P", "-c", "from lanyinglog.edge.worker import main; main()  # lanyinglog edge")

log = structlog.get_logger()


@dataclass(slots=True)
class Child:
    """One of the edge's processes, across restarts. ``process`` and ``channel`` are None between two starts."""

    number: int
    sockets: Sockets
    process: trio.Process | None = None
    channel: ChildChannel | None = None
    restarts: int = 0
    last_exit: str | None = None
    has_served: trio.Event = field(default_factory=trio.Event)


class EdgeSupervisor:
    def __init__(self, config: EdgeConfig, sockets: Sequence[Sockets]) -> None:
        self._config = config
        self.children = [Child(number, own) for number, own in enumerate(sockets, start=1)]
        self.credentials = credentials_of(config, config.name)
        self.main: RemoteReader | None = None
        self._is_ready = False

    async def run(self, stop: trio.Event) -> None:
        """Runs until ``stop`` is set and all children have exited."""
        config = self._config
        relay = FeedRelay(lambda: config.servers, self.credentials)
        where = None if len(os.fsencode(tempfile.gettempdir())) <= TEMP_PATH_BYTES_MAX else "/tmp"
        with tempfile.TemporaryDirectory(prefix="lanyinglog-edge-", dir=where) as directory:
            path = Path(directory) / "feed"
            async with trio.open_nursery() as services:
                await services.start(relay.run, path)
                self.main = relay.main
                await race(partial(wait_for_feed, relay.main), stop.wait)
                services.start_soon(self._announce)
                async with trio.open_nursery() as children:
                    for child in self.children:
                        children.start_soon(self._keep_running, child, path, stop)
                services.cancel_scope.cancel()

    async def _announce(self) -> None:
        for child in self.children:
            await child.has_served.wait()
        self._is_ready = True
        log_ready(self._config)

    async def _keep_running(self, child: Child, relay: Path, stop: trio.Event) -> None:
        pause_s = RESTART_S_MIN
        while not stop.is_set():
            began = trio.current_time()
            child.last_exit = await self._run_once(child, relay, stop)
            if stop.is_set():
                return
            if not (self._is_ready or child.has_served.is_set()):
                raise Unavailable(f"process {child.number} could not start: {child.last_exit}")
            pause_s = RESTART_S_MIN if trio.current_time() - began >= STEADY_S else min(2 * pause_s, RESTART_S_MAX)
            log.error("edge_process_ended", process=child.number, how=child.last_exit, restart_in_s=pause_s)
            child.restarts += 1
            with trio.move_on_after(pause_s):
                await stop.wait()

    async def _run_once(self, child: Child, relay: Path, stop: trio.Event) -> str:
        """Starts the child, and returns how it has ended."""
        channel = ChildChannel()
        listeners = {key: [one.fileno() for one in found] for key, found in child.sockets.items()}
        try:
            process = await trio.lowlevel.open_process(
                _PROGRAM,
                stdin=subprocess.PIPE,
                env=child_environment(),
                pass_fds=[channel.child_fd, *(one for found in listeners.values() for one in found)],
                start_new_session=True,  # Ctrl-C must reach the parent first, or it would restart the child
            )
        except OSError as error:
            channel.close()
            return f"it could not be started: {error.strerror}"
        try:
            channel.started()
            child.process, child.channel = process, channel
            assignment = Assignment(self._config, child.number, listeners, channel.child_fd, relay)
            assert process.stdin is not None
            with suppress(trio.BrokenResourceError):  # its exit code says why
                await process.stdin.send_all(pickle.dumps(assignment))
            how: str = await race(
                partial(_wait_exit, process), partial(_wait_frozen, child, channel), partial(self._stop, process, stop)
            )
            return how
        finally:
            child.process = child.channel = None
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
                if process.stdin is not None:
                    await process.stdin.aclose()
            channel.close()

    async def _stop(self, process: trio.Process, stop: trio.Event) -> str:
        await stop.wait()
        process.terminate()
        await trio.sleep(self._config.drain_s + STOP_S_MAX)
        return "it was killed, because it did not stop in time"


async def _wait_exit(process: trio.Process) -> str:
    code = await process.wait()
    return f"signal {-code}" if code < 0 else f"exit code {code}"


async def _wait_frozen(child: Child, channel: ChildChannel) -> str:
    missed, missed_max = 0, MISSED_AT_START_MAX
    while missed < missed_max:
        next_at = trio.current_time() + CHECK_S
        try:
            if await channel.call("is_serving"):
                child.has_served.set()
            else:
                next_at = trio.current_time() + START_CHECK_S
            missed, missed_max = 0, MISSED_MAX
        except Unavailable:
            missed += 1
        await trio.sleep_until(next_at)
    return f"it was killed, because it did not answer for {missed * CHECK_S:g} s"
