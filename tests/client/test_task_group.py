"""A client's tasks live as long as its block, whoever closes it."""

from __future__ import annotations

import asyncio

import anyio
import anyio.lowlevel
import pytest
from client.loopback import Loopback
from support import virtual_time

import lanyinglog
from lanyinglog.client.task_group import ClientTaskGroup

BACKENDS = pytest.mark.parametrize("backend", ["asyncio", "trio"])


def test_another_task_may_close_a_client(cluster: Loopback) -> None:
    """As test fixtures do: their set-up, the test and their tear-down are three tasks."""

    async def main() -> None:
        client = lanyinglog.connect(cluster.servers)
        await asyncio.create_task(client.__aenter__())
        assert (await asyncio.create_task(client.publish("t", b"x"))).seq == 1
        async with client.subscribe("t", start="first") as messages:
            assert (await anext(messages)).payload == b"x"
        await asyncio.create_task(client.__aexit__(None, None, None))
        with pytest.raises(lanyinglog.NotSent, match="closed"):
            await client.publish("t", b"x")
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


async def defect() -> None:
    raise ZeroDivisionError


@BACKENDS
def test_a_defect_in_a_task_ends_the_block(backend: str) -> None:
    async def main() -> None:
        with anyio.fail_after(5), pytest.raises(ExceptionGroup) as caught:
            async with ClientTaskGroup() as tasks:
                tasks.start_soon(defect)
                await anyio.sleep_forever()
        assert caught.group_contains(ZeroDivisionError)
        await anyio.lowlevel.checkpoint()  # it is not cancelled any more

    virtual_time.run(main, backend=backend)


@BACKENDS
def test_a_client_that_is_cancelled_leaves_nothing(cluster: Loopback, backend: str) -> None:
    async def main() -> None:
        before = len(anyio.get_running_tasks())
        with anyio.move_on_after(0.05) as scope:
            async with lanyinglog.connect(cluster.servers) as client, client.subscribe("t") as messages:
                await anext(messages)
        assert scope.cancelled_caught
        assert len(anyio.get_running_tasks()) == before

    virtual_time.run(main, backend=backend)
