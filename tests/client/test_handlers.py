"""However a message ends its handler, that is a failed attempt. A shutdown is none."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any

import anyio
import pytest
from client.loopback import PATIENT
from support.client.handler_server import WAIT_S, letters
from support.client.handler_server import name as name
from support.client.handler_server import server as server

import lanyinglog
import lanyinglog.sync
from lanyinglog.client import blocking
from lanyinglog.client.consumer import worker
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.timing import Timing
from lanyinglog.net.address import Address
from lanyinglog.wire.requests import Ping


class Odd(BaseException):
    pass


class Unprintable(Exception):
    def __str__(self) -> str:
        raise TypeError("no text")


async def await_cancelled_task() -> None:
    task = asyncio.create_task(asyncio.Event().wait())
    task.cancel()
    await task


async def cancel_own_task() -> None:
    task = asyncio.current_task()
    assert task is not None
    task.cancel()
    await asyncio.Event().wait()


def raising(error: BaseException) -> Callable[[], Awaitable[None]]:
    async def raises() -> None:
        raise error

    return raises


async def run_until_good(server: str, name: str, bad: Callable[[], Awaitable[None]]) -> None:
    """Works until a message behind the bad one is handled."""
    async with lanyinglog.connect(server) as client, client.work(name) as jobs:
        await client.publish(name, b"good")
        with anyio.fail_after(WAIT_S), anyio.CancelScope() as scope:

            async def handle(job: Job) -> None:
                await bad() if job.payload == b"bad" else scope.cancel()

            await jobs.run(handle)
        assert scope.cancel_called, "run() has returned by itself"


@pytest.mark.parametrize(
    "bad",
    [
        await_cancelled_task,
        cancel_own_task,
        raising(BaseExceptionGroup("two", [asyncio.CancelledError(), ValueError()])),
        raising(Unprintable()),
    ],
    ids=["cancelled task", "own task", "group", "no text"],
)
def test_run_goes_on_after_a_handler_has_failed(server: str, name: str, bad: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(run_until_good(server, name, bad))
    assert letters(server, name) == 1


@pytest.mark.parametrize("kind", [SystemExit, Odd, GeneratorExit])
def test_what_ends_the_program_is_raised_by_run_and_counts(
    server: str, name: str, backend: str, kind: type[BaseException]
) -> None:
    async def main() -> None:
        with pytest.RaisesGroup(kind, allow_unwrapped=True, flatten_subgroups=True):
            await run_until_good(server, name, raising(kind()))

    anyio.run(main, backend=backend)
    assert letters(server, name) == 1


@pytest.mark.parametrize("with_run", [True, False], ids=["run", "loop"])
def test_a_cancelled_worker_counts_no_failure(server: str, name: str, backend: str, with_run: bool) -> None:
    async def main() -> None:
        async def handle(job: Job) -> None:
            scope.cancel()
            await anyio.sleep_forever()

        async with lanyinglog.connect(server) as client:
            with anyio.CancelScope() as scope:
                async with client.work(name) as jobs:
                    if with_run:
                        await jobs.run(handle, concurrency=2)
                    with await anext(jobs) as job:
                        await handle(job)

    for _ in range(4):  # a message that workers keep leaving behind counts from the third time on
        anyio.run(main, backend=backend)
    assert letters(server, name) == 0


def test_a_timeout_around_one_job_is_a_failure(
    server: str, name: str, backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "INTERRUPTED_S", 0.0)

    async def main() -> None:
        async def take(jobs: worker.Jobs) -> None:
            async for job in jobs:
                with anyio.move_on_after(0), job:
                    await anyio.sleep_forever()

        async with (
            lanyinglog.connect(server, timing=Timing(silence_s=0.4)) as client,
            client.work(name) as jobs,
            client.subscribe(f"$dead.{name}") as dead,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(take, jobs)
            with anyio.fail_after(WAIT_S):
                assert "Cancelled" in (await anext(dead)).headers["dead-reason"]
            tasks.cancel_scope.cancel()

    anyio.run(main, backend=backend)


def in_a_block(jobs: blocking.Jobs, handle: Callable[[], object]) -> None:
    with jobs.next_job(WAIT_S):
        handle()


def without_a_block(jobs: blocking.Jobs, handle: Callable[[], object]) -> None:
    jobs.next_job(WAIT_S)
    handle()


def behind_a_generator(jobs: blocking.Jobs, handle: Callable[[], object]) -> None:
    def each() -> Iterator[None]:
        with jobs.next_job(WAIT_S):
            yield

    for _ in each():
        handle()


Loop = Callable[[blocking.Jobs, Callable[[], object]], None]
LOOPS = [in_a_block, without_a_block, behind_a_generator]


def live(server: str, name: str, loop: Loop, handle: Callable[[], object], ends_with: type[BaseException]) -> None:
    with pytest.raises(ends_with), lanyinglog.sync.connect(server) as client, client.work(name) as jobs:
        loop(jobs, handle)


@pytest.mark.parametrize("loop", LOOPS)
def test_a_blocking_handler_that_exits_has_failed(server: str, name: str, loop: Loop) -> None:
    live(server, name, loop, sys.exit, SystemExit)
    assert letters(server, name) == 1


def exits(number: int, frame: FrameType | None) -> None:
    del number, frame
    sys.exit(0)


def exits_once(*given: Any) -> None:
    signal.signal(given[0], signal.SIG_IGN)
    sys.exit(0)


@pytest.mark.parametrize("loop", LOOPS[:2])
@pytest.mark.parametrize("handler", [signal.default_int_handler, exits, exits_once])
def test_a_signal_counts_no_failure(server: str, name: str, loop: Loop, handler: Any) -> None:
    ends_with = KeyboardInterrupt if handler is signal.default_int_handler else SystemExit
    before = signal.getsignal(signal.SIGUSR1)
    try:
        for _ in range(3):
            signal.signal(signal.SIGUSR1, handler)
            live(server, name, loop, partial(signal.raise_signal, signal.SIGUSR1), ends_with)
    finally:
        signal.signal(signal.SIGUSR1, before)
    with lanyinglog.sync.connect(server) as client, client.work(name) as jobs:
        assert jobs.next_job(WAIT_S).topic == name
    assert letters(server, name) == 0


def test_a_message_that_raises_keyboard_interrupt_every_time_becomes_a_dead_letter(server: str, name: str) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    for _ in range(3):
        assert letters(server, name) == 0
        live(server, name, in_a_block, interrupt, KeyboardInterrupt)
    with lanyinglog.sync.connect(server) as client, client.subscribe(f"$dead.{name}") as dead:
        assert "without saying" in dead.next_batch(WAIT_S)[0].headers["dead-reason"]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_keep_a_connection_open(server: str, backend: str) -> None:
    async def main() -> None:
        host, _, port = server.partition(":")
        conn = await NodeConnection.open(Address(host, int(port)), PATIENT)
        descriptors = [conn._socket.fileno(), *([conn._reader.fileno()] if conn._reader else [])]
        if (child := os.fork()) == 0:
            sockets = 0
            for descriptor in descriptors:
                with suppress(OSError):
                    sockets += bool(socket.socket(fileno=descriptor))
            os._exit(sockets)
        assert (await anyio.to_thread.run_sync(os.waitpid, child, 0))[1] == 0
        assert (await conn.ask(Ping())).NAME == "pong"
        await conn.aclose()

    anyio.run(main, backend=backend)
