"""Talks to a driver: a program that runs many instances of one client. docs/reference/clients.md has its protocol."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from acceptance.assertions import require

START_S_MAX = 120
Line = dict[str, Any]


class Driver:
    def __init__(self, process: asyncio.subprocess.Process, hello: Line) -> None:
        self._process = process
        self.uses_tcp: bool = hello["transport"] == "tcp"
        self.takes_tokens: bool = hello["tokens"]
        self.lacks: dict[str, str] = hello.get("lacks", {})
        """Why the client does not have a role, or a scenario does not apply to it."""
        self.listeners: dict[str, Callable[[Line], None]] = {}
        """Gets the events of each client."""
        self._ids = itertools.count(1)
        self._replies: dict[int, asyncio.Future[Line]] = {}

    def send(self, client: str, op: str, **arguments: object) -> asyncio.Future[Line]:
        reply = self._replies[number := next(self._ids)] = asyncio.get_running_loop().create_future()
        self._process.stdin.write(json.dumps({"id": number, "client": client, "op": op, **arguments}).encode() + b"\n")
        return reply

    async def _read(self) -> None:
        async for text in self._process.stdout:
            line = json.loads(text)
            if "id" not in line:
                self.listeners[line["client"]](line)
            elif not (reply := self._replies.pop(line["id"])).done():
                reply.set_result(line)


@asynccontextmanager
async def running_driver(command: Sequence[str], log: Path) -> AsyncIterator[Driver]:
    """Its standard error goes to ``log``, because clients warn of the faults that they are given."""
    pipe = asyncio.subprocess.PIPE
    with log.open("w") as errors:
        process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=errors)
    try:
        hello = await asyncio.wait_for(process.stdout.readline(), START_S_MAX)
        require(bool(hello), f"the driver {' '.join(command)} did not start: {log.read_text()[-2_000:]}")
        driver = Driver(process, json.loads(hello))
        reading = asyncio.create_task(driver._read())
        yield driver
        if reading.done():
            require(False, f"the driver {log.stem} has ended: {reading.exception() or log.read_text()[-2_000:]}")
        reading.cancel()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
