"""Clients that run during a check: a command-line publisher, a latency probe, and subscribers that verify every
message."""

from __future__ import annotations

import _socket
import json
import socket
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import patch

import psutil
import trio

import lanyinglog
from acceptance.assertions import require
from acceptance.cluster import Cluster, command
from acceptance.log_lines import as_file
from acceptance.notifier import Notifier

LINES_TOPIC = "check.lines"
PROBE_TOPIC = "check.probe"
_CHUNK = 500


class CliPublisher:
    """Runs ``lanyinglog publish --file -``, and feeds it ``lines`` as fast as it takes them, up to a limit
    (`allow`)."""

    def __init__(self, cluster: Cluster, lines: Sequence[bytes], *, servers: Sequence[str] = ()) -> None:
        self._servers = ",".join(servers) or cluster.server_list
        self._lines = lines
        self._allowed = 0
        self._notifier = Notifier()
        self.fed = 0
        self.summary: dict[str, Any] | None = None
        """The last JSON object that the command printed."""

    def allow(self, share: float) -> None:
        """Allows it to feed the first ``share`` (0 to 1) of all lines."""
        self._allowed = max(self._allowed, round(share * len(self._lines)))
        self._notifier.notify()

    async def wait_fed(self, share: float) -> None:
        """Returns when the publisher has taken this share of the lines."""
        await self._notifier.until(lambda: self.fed >= round(share * len(self._lines)))

    async def wait_finished(self) -> None:
        """Returns when the publisher has ended."""
        await self._notifier.until(lambda: self.summary is not None)

    async def run(self) -> None:
        """Returns when all lines are acknowledged. `Violated` if the publisher reports anything else."""
        arguments = ["publish", LINES_TOPIC, "--file", "-", "--format", "json", "--server", self._servers]
        async with trio.open_nursery() as nursery:
            process = await trio.lowlevel.open_process(
                command(*arguments), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
            )
            try:
                errors: list[bytes] = []
                printed: list[bytes] = []
                nursery.start_soon(_collect, process.stdout, printed)
                nursery.start_soon(_collect, process.stderr, errors)
                await self._feed(process.stdin)
                code = await process.wait()
            finally:
                if process.returncode is None:
                    process.kill()
        text = b"".join(printed).decode()
        require(code == 0, f"publish ended with {code}: {b''.join(errors).decode().strip()[-1000:]} {text[-300:]}")
        summary = json.loads(text.splitlines()[-1])
        acknowledged = summary["acknowledged"]
        require(acknowledged == len(self._lines), f"{acknowledged} lines acknowledged, {len(self._lines)} were given")
        self.summary = summary
        self._notifier.notify()

    async def _feed(self, stdin: trio.abc.SendStream) -> None:
        async with stdin:
            while self.fed < len(self._lines):
                await self._notifier.until(lambda: self.fed < self._allowed)
                chunk = self._lines[self.fed : min(self.fed + _CHUNK, self._allowed)]
                await stdin.send_all(as_file(list(chunk)))
                self.fed += len(chunk)
                self._notifier.notify()


async def _collect(stream: trio.abc.ReceiveStream, into: list[bytes]) -> None:
    async for chunk in stream:
        into.append(bytes(chunk))


class Probe:
    """Publishes one message at a time, ``pause_s`` apart. The times of its acknowledgements show gaps in writes."""

    def __init__(self, servers: Sequence[str], *, pause_s: float, topic: str = PROBE_TOPIC) -> None:
        self._topic = topic
        self._servers = servers
        self._pause_s = pause_s
        self.acked: list[tuple[float, int]] = []
        """Trio's clock and the seq at each acknowledgement, in order."""
        self.waits_s: list[float] = []
        self._notifier = Notifier()

    async def run(self) -> None:
        """Publishes until cancelled. An error of any publish fails the check."""
        async with lanyinglog.connect(list(self._servers)) as client:
            number = 0
            while True:
                number += 1
                began = trio.current_time()
                ack = await client.publish(self._topic, b"%d" % number)
                now = trio.current_time()
                self.acked.append((now, ack.seq))
                self.waits_s.append(now - began)
                self._notifier.notify()
                if self._pause_s:
                    await trio.sleep(self._pause_s)

    @asynccontextmanager
    async def without_pauses(self) -> AsyncIterator[None]:
        """Keeps a publish in flight throughout the block, so that a fault in it interrupts one."""
        pause_s, self._pause_s = self._pause_s, 0.0
        try:
            await self.wait_more(2)
            yield
        finally:
            self._pause_s = pause_s

    async def wait_begun_and_acked(self, since: float) -> None:
        """Returns when a publish that began after ``since`` (trio's clock) is acknowledged."""
        await self._notifier.until(lambda: bool(self.acked) and self.acked[-1][0] - self.waits_s[-1] > since)

    async def wait_more(self, count: int) -> None:
        """Returns when ``count`` more are acknowledged."""
        wanted = len(self.acked) + count
        await self._notifier.until(lambda: len(self.acked) >= wanted)

    def gap_s(self, since: float, until: float) -> float:
        """The longest time without an acknowledgement that overlaps the time from ``since`` to ``until``."""
        times = [at for at, _ in self.acked]
        pairs = zip(times, [*times[1:], until], strict=True)
        return max(
            (after - before for before, after in pairs if after >= since and before <= until), default=until - since
        )

    async def require_seen(self, subscribers: Sequence[Subscriber]) -> None:
        """Returns when ``subscribers`` are as far as the last acknowledgement. `Violated` if they missed anything."""
        acked = {b"%d" % number for number in range(1, len(self.acked) + 1)}
        seq = self.acked[-1][1]
        for subscriber in subscribers:
            await subscriber.wait_seq(seq)
            require(acked <= subscriber.probes, f"{len(acked - subscriber.probes)} acknowledged messages are lost")


class Subscriber:
    """Subscribes to everything, and checks it: the seqs are 1, 2, 3 ..., and each line comes once, in order."""

    def __init__(self, servers: Sequence[str], lines: Sequence[bytes], *, zone: str | None = None) -> None:
        self._servers = servers
        self._zone = zone
        self._lines = lines
        self.last_seq = 0
        self.last_timestamp = 0
        self.lines_seen = 0
        self.probes: set[bytes] = set()
        self._notifier = Notifier()

    async def run(self) -> None:
        """Reads until cancelled; `Violated` if a message is wrong."""
        async with (
            lanyinglog.connect(list(self._servers), zone=self._zone) as client,
            client.subscribe(">", start="first") as subscription,
        ):
            async for batch in subscription.batches():
                for message in batch:
                    self._take(message)
                self._notifier.notify()

    def _take(self, message: Any) -> None:
        require(message.seq == self.last_seq + 1, f"a subscriber got seq {message.seq} after {self.last_seq}")
        require(message.timestamp > self.last_timestamp, f"the timestamp of seq {message.seq} does not rise")
        self.last_seq, self.last_timestamp = message.seq, message.timestamp
        if message.topic == LINES_TOPIC:
            wanted = self._lines[self.lines_seen] if self.lines_seen < len(self._lines) else None
            require(
                message.payload == wanted, f"line {self.lines_seen + 1}: got {message.payload[:99]!r}, not {wanted!r}"
            )
            self.lines_seen += 1
        elif message.topic == PROBE_TOPIC:
            require(message.payload not in self.probes, f"probe {message.payload!r} came twice")
            self.probes.add(message.payload)

    async def wait_seq(self, seq: int) -> None:
        """Returns when it has seen ``seq``."""
        await self._notifier.until(lambda: self.last_seq >= seq)

    async def wait_lines(self, count: int) -> None:
        """Returns when it has seen ``count`` lines."""
        await self._notifier.until(lambda: self.lines_seen >= count)


def connections_of(process: psutil.Process) -> list[Any]:
    """Its established TCP connections."""
    # Once PySyncObj is imported, the function that psutil calls works only on Windows.
    with patch.object(socket, "inet_ntop", _socket.inet_ntop):
        return [one for one in process.net_connections("tcp") if one.raddr and one.status == psutil.CONN_ESTABLISHED]


def own_connections(port: int) -> int:
    """The number of connections from this process to a node's client port."""
    return sum(one.raddr.port == port for one in connections_of(psutil.Process()))


@asynccontextmanager
async def background(*tasks: Any) -> AsyncIterator[trio.Nursery]:
    """Runs ``tasks`` (async functions without arguments) during the block, and cancels them after it."""
    async with trio.open_nursery() as nursery:
        for task in tasks:
            nursery.start_soon(task)
        yield nursery
        nursery.cancel_scope.cancel()
