"""The parent of an edge with several processes. It serves no client, but relays the feed and restarts children.

A child that exits is started again. One that stops answering is killed first, because the kernel would go on giving it
its share of new connections. If a child exits before the edge has ever served, the cause is likely to last, and the
edge ends.
"""

from __future__ import annotations

import os
import pickle
import secrets
import sys
import tempfile
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import structlog
import trio

from lanyinglog.edge.ports import Sockets
from lanyinglog.edge.process import credentials_of, log_ready, wait_for_feed
from lanyinglog.edge.settings import EdgeConfig
from lanyinglog.edge.worker import Assignment
from lanyinglog.errors import ConfigError, Unavailable
from lanyinglog.process.child import ChildProcess
from lanyinglog.process.child_calls import ChildChannel
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.remote.relay import FeedRelay
from lanyinglog.tasks.backoff import Backoff
from lanyinglog.tasks.racing import race

CHECK_S = 1.0
START_CHECK_S = 0.05
MISSED_MAX = 10
"""Checks in a row that a child may leave unanswered. They are counted, so that a pause of the parent does no harm."""
MISSED_AT_START_MAX = 60
"""The same while it imports its modules, which takes long when many children start together."""
RESTART_S_MIN, RESTART_S_MAX = 0.1, 5.0
STEADY_S = 30.0
STOP_S_MAX = 20.0
"""How long a child may take to stop, after ``drain_s``."""
TEMP_PATH_BYTES_MAX = 70
"""The whole path of a Unix socket may have 107 bytes."""
_PROGRAM = ("-c", "from lanyinglog.edge.worker import main; main()  # lanyinglog edge")

log = structlog.get_logger()


@dataclass(slots=True)
class Child:
    """One of the edge's processes, across restarts. ``channel`` is None between two starts."""

    number: int
    sockets: Sockets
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
        """Relays the feed and keeps the child processes running, until ``stop`` is set and all of them have exited."""
        config = self._config
        relay = FeedRelay(lambda: config.servers, self.credentials)
        with _socket_directory() as directory:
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
        backoff = Backoff(RESTART_S_MIN, RESTART_S_MAX)
        backoff.next_s()  # only a process that has run steadily gets the shortest pause
        while not stop.is_set():
            began = trio.current_time()
            child.last_exit = await self._run_once(child, relay, stop)
            if stop.is_set():
                return
            if not (self._is_ready or child.has_served.is_set()):
                raise Unavailable(f"process {child.number} could not start: {child.last_exit}")
            if trio.current_time() - began >= STEADY_S:
                backoff.reset()
            pause_s = backoff.next_s()
            log.error("edge_process_ended", process=child.number, how=child.last_exit, restart_in_s=pause_s)
            child.restarts += 1
            with trio.move_on_after(pause_s):
                await stop.wait()

    async def _run_once(self, child: Child, relay: Path, stop: trio.Event) -> str:
        """Starts the child, waits until it exits, freezes or is stopped, and returns how it has ended."""
        listeners = {key: [listener.fileno() for listener in found] for key, found in child.sockets.items()}
        start = partial(
            ChildProcess, _PROGRAM, pass_fds=[descriptor for found in listeners.values() for descriptor in found]
        )
        try:
            process = await trio.to_thread.run_sync(start)  # or many starts in a row would hold up the feed
        except OSError as error:
            return f"it could not be started: {error.strerror}"
        try:
            channel = child.channel = process.channel
            await process.send_assignment(pickle.dumps(Assignment(self._config, child.number, listeners, relay)))
            how: str = await race(
                process.wait_exit, partial(_wait_frozen, child, channel), partial(self._stop, process, stop)
            )
            return how
        finally:
            child.channel = None
            await process.aclose()

    async def _stop(self, process: ChildProcess, stop: trio.Event) -> str:
        await stop.wait()
        process.terminate()
        await trio.sleep(self._config.drain_s + STOP_S_MAX)
        return "it was killed, because it did not stop in time"


def _socket_directory() -> AbstractContextManager[str]:
    """Returns a context manager for a private temporary directory for the relay's socket.

    If nothing is writable, it is a name in Linux's abstract namespace, which needs no disk.
    """
    try:
        where = None if len(os.fsencode(tempfile.gettempdir())) <= TEMP_PATH_BYTES_MAX else "/tmp"
        return tempfile.TemporaryDirectory(prefix="lanyinglog-edge-", dir=where)
    except OSError:
        if sys.platform != "linux":
            raise ConfigError("an edge with several processes needs a writable directory: set TMPDIR") from None
        return nullcontext(f"\0lanyinglog-edge-{secrets.token_hex(16)}")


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
