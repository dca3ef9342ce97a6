"""A log of one node, with its service."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.machine.members import Members
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.store.lmdb_store import LmdbStore
from support.encoded_runs import encode_columns

MESSAGE = 100_000


async def with_log(directory: Path, use: Callable[[LogService], Awaitable[None]]) -> None:
    """``use`` on a log of one node that leads, which is then stopped cleanly."""
    store = LmdbStore.open(directory, node="n1", map_bytes=1 << 30)
    core = LogCore(
        node="n1",
        members=Members.of({"n1": "n1:1"}),
        store=store,
        timing=ElectionTiming(),
        uniform=lambda low, high: low,
        now=trio.current_time(),
        newcomer=not store.joined(),
        hooks=CoreHooks(),
    )
    loop = Driver(core=core, store=store, send=lambda to, message: None)
    service = LogService(
        "main",
        driver=loop,
        store=store,
        environment=NodeEnvironment("x:1", "x:2"),
    )
    try:
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(loop.run)
                while not core.replica.leads:
                    await loop.wait_turn()
                await use(service)
                nursery.cancel_scope.cancel()
            await loop.finish()
    finally:
        store.close()


async def publish(service: LogService, count: int) -> None:
    producer = os.urandom(16)
    for number in range(1, count + 1):
        run = encode_columns("t", [os.urandom(MESSAGE)])
        batch = parse_batch(encode_batch(producer, number, [run]))
        await service.proposer.submit(batch, received=trio.current_time()).wait()
