"""Talks to a driver: a program that runs many instances of one client. See docs/internals/client-suite.md."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from acceptance.assertions import Violated

START_S_MAX = 120
SLOW = "slow"
"""A driver takes a second for an item that begins with this, before it commits or confirms it."""
HUNG, FAILING = "hung", "failing"
"""A worker's handler never returns from the first, and fails the second after two seconds."""
Line = dict[str, Any]


class Driver:
    def __init__(self, process: asyncio.subprocess.Process, hello: Line) -> None:
        self._process = process
        self.uses_tcp: bool = hello["transport"] == "tcp"
        self.takes_tokens: bool = hello["tokens"]
        self.pipelines: bool = hello.get("pipelines", False)
        """Whether it has several batches in flight, and so can't divide one whose refusal was lost."""
        self.version: int = hello.get("version", 1)
        """That of the drivers' protocol."""
        self.keeps_token: bool = hello.get("keeps_token", True)
        """Whether it calls its token function only when it must, and not for each connection and push call."""
        self.has_affinity: bool = hello.get("affinity", False)
        """Whether all its requests steer nginx to the next node after a failure."""
        self.finishes_calls: bool = hello.get("finishes_calls", False)
        """Whether closing waits for the calls that have begun."""
        self.starts_at_times: list[str] = hello.get("starts_at_times", [])
        """The roles whose start can be a time that lacks its zone."""
        self.lacks: dict[str, str] = hello.get("lacks", {})
        """Why the client does not have a role, or a scenario does not apply to it."""
        self.listeners: dict[str, Callable[[Line], None]] = {}
        """Gets the events of each client."""
        self._ids = itertools.count(1)
        self._replies: dict[int, asyncio.Future[Line]] = {}

    def send(self, client: str, op: str, **arguments: object) -> asyncio.Future[Line]:
        reply = self._replies[number := next(self._ids)] = asyncio.get_running_loop().create_future()
        line = json.dumps({"id": number, "client": client, "op": op, **arguments})
        if not self._process.stdin.is_closing():
            self._process.stdin.write(line.encode() + b"\n")
        return reply

    async def _read(self, log: Path) -> None:
        async for text in self._process.stdout:
            line = json.loads(text)
            if "id" not in line:
                self.listeners[line["client"]](line)
            elif not (reply := self._replies.pop(line["id"])).done():
                reply.set_result(line)
        raise _has_ended(log)


def _has_ended(log: Path) -> Violated:
    return Violated(f"{log.read_text()[-2_000:]}\nthe driver {log.stem} has ended")


@asynccontextmanager
async def running_driver(command: Sequence[str], log: Path) -> AsyncIterator[Driver]:
    """Its standard error goes to ``log``, because clients warn of the faults that they are given."""
    pipe = asyncio.subprocess.PIPE
    with log.open("w") as errors:
        process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=errors)
    try:
        if not (hello := await asyncio.wait_for(process.stdout.readline(), START_S_MAX)):
            raise _has_ended(log)
        driver = Driver(process, json.loads(hello))
        async with asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(driver._read(log))
            yield driver
            reading.cancel()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
