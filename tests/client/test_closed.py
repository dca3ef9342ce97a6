"""After a close, no call hangs, and none fails without letting other tasks run."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from types import SimpleNamespace
from typing import Any

import anyio
import pytest
import trio
from client.loopback import PATIENT, Loopback
from support.client.scenarios import connect, go
from support.virtual_time import all_idle

import lanyinglog.sync
from lanyinglog.errors import LanyingError

HOUR = 3_600
Call = Callable[[Any], Any]
OF_THE_CLIENT: dict[str, Call] = {
    "publish": lambda it: it.client.publish("t", b"1"),
    "publish_many": lambda it: it.client.publish_many("t", [b"1"]),
    "publish_once": lambda it: it.client.publish_once("name", [("t", b"1")]),
    "publish_later": lambda it: it.client.publish_later("t", b"1", delay=1),
    "request": lambda it: it.client.request("t", b"1"),
    "newest_seq": lambda it: it.client.newest_seq(),
    "topics": lambda it: it.client.topics(),
    "log_info": lambda it: it.client.log_info(),
    "logs": lambda it: it.client.logs(),
    "notify": lambda it: it.client.notify("anna", "Hello"),
    "put": lambda it: it.table.put("k", b"1"),
    "get": lambda it: it.table.get("k"),
    "page": lambda it: it.table.page(),
    "linearizable get": lambda it: it.table.get("k", linearizable=True),
    "visit": lambda it: it.push.visit("anna"),
}
ADMINISTRATION: dict[str, Call] = {
    "inbox": lambda it: it.push.inbox("anna"),
    "webhooks": lambda it: it.webhooks.list(),
}
OF_ITS_OBJECTS: dict[str, Call] = {
    "next_batch": lambda it: it.messages.next_batch(),
    "next row": lambda it: anext(it.rows) if hasattr(it.rows, "__anext__") else next(it.rows),
}
ASYNC_ONLY: dict[str, Call] = {"wait_routes": lambda it: it.client.wait_routes(it.routes)}
SEND: dict[str, Call] = {"send": lambda it: it.publisher.send("t", b"1")}


def objects_of(client: Any) -> SimpleNamespace:
    table = client.table("t")
    it = SimpleNamespace(client=client, table=table, push=client.push, webhooks=client.webhooks)
    it.messages, it.rows, it.publisher = client.subscribe("quiet"), table.watch(), client.publisher()
    return it


async def opened(client: Any, stack: AsyncExitStack) -> SimpleNamespace:
    it = objects_of(client)
    it.routes = client.routes
    for one in (it.messages, it.rows, it.publisher):
        await stack.enter_async_context(one)
    return it


def fail_all(cluster: Loopback) -> None:
    cluster.proxies[0].refuses = True
    cluster.proxies[0].cut()


async def fails(name: str, call: Awaitable[object], ended: list[str]) -> None:
    with pytest.raises(LanyingError):
        await call
    ended.append(name)


@pytest.mark.parametrize("closes", ["the client", "its objects"])
def test_a_caller_that_retries_after_a_close_lets_other_tasks_run(cluster: Loopback, closes: str) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack, connect(cluster) as client:
            it = await opened(client, stack)
            if closes == "its objects":
                await stack.aclose()
                await retry(it, OF_ITS_OBJECTS | SEND)
                return
            stack = stack.pop_all()
        await retry(it, OF_THE_CLIENT | OF_ITS_OBJECTS | ASYNC_ONLY | SEND)
        await stack.aclose()

    async def retry(it: SimpleNamespace, calls: dict[str, Call]) -> None:
        for name, call in calls.items():
            for _ in range(3):
                with trio.CancelScope() as scope:
                    scope.cancel()
                    await call(it)
                assert scope.cancelled_caught, name
                await fails(name, call(it), [])

    go("trio", main)


def test_the_close_of_a_client_ends_the_calls_of_other_tasks(cluster: Loopback, backend: str) -> None:
    calls, ended = OF_THE_CLIENT | ADMINISTRATION | OF_ITS_OBJECTS | ASYNC_ONLY, list[str]()

    async def main() -> None:
        async with (
            AsyncExitStack() as stack,
            anyio.create_task_group() as tasks,
            connect(cluster, timeout=HOUR) as client,
        ):
            it = await opened(client, stack)
            cluster.do(fail_all, cluster)
            for name, call in calls.items():
                tasks.start_soon(fails, name, call(it), ended)
            await all_idle()
            assert not ended

    try:
        go(backend, main)
    finally:
        assert set(ended) == set(calls)


def test_the_close_of_a_watch_ends_a_wait_for_its_next_page(
    cluster: Loopback, backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("support.memory_service.PAGE_BYTES", 1)

    async def main() -> None:
        async with connect(cluster, timeout=HOUR) as client, anyio.create_task_group() as tasks:
            table = client.table("t")
            for key in "abc":
                await table.put(key, b"1")
            async with table.watch() as rows:
                await anext(rows)
                cluster.do(fail_all, cluster)
                tasks.start_soon(fails, "next row", anext(rows), [])
                await all_idle()

    go(backend, main)


def test_the_close_of_a_blocking_client_ends_the_calls_of_other_threads_and_all_later_ones(cluster: Loopback) -> None:
    calls = OF_THE_CLIENT | ADMINISTRATION | OF_ITS_OBJECTS
    with ThreadPoolExecutor(len(calls)) as threads, ExitStack() as stack:
        with lanyinglog.sync.connect(cluster.servers, timeout=HOUR, timing=PATIENT) as client:
            it = objects_of(client)
            for one in (it.messages, it.rows, it.publisher):
                stack.enter_context(one)
            it.publisher.send("t", b"1").wait()
            cluster.do(fail_all, cluster)
            running = {name: threads.submit(call, it) for name, call in calls.items()}
        for name, call in (calls | SEND).items():
            assert name not in running or isinstance(running[name].exception(60), LanyingError), name
            with pytest.raises(LanyingError):
                call(it)
