"""A task that is cancelled together with its client gets the cancellation, and no error of the closing client."""

from contextlib import AsyncExitStack

import anyio
import pytest
from support.client.scenarios import connect, go


async def _enter(resource):
    async with resource:
        await anyio.sleep_forever()


STREAMS = {
    "subscribe": lambda client: client.subscribe("t"),
    "work": lambda client: client.work("g", "t"),
    "watch": lambda client: client.table("t").watch(on_reset=list),
    "presence": lambda client: client.presence("t"),
    "publisher": lambda client: client.publisher(),
}
CALLS = {
    "publish": lambda client, _: client.publish("t", b""),
    "get": lambda _, made: made["table"].get("k"),
    "get_many": lambda _, made: made["table"].get_many(["k"]),
    "page": lambda _, made: made["table"].page(),
    "put": lambda _, made: made["table"].put("k", b"v"),
    "history": lambda client, _: client.history("t"),
    "count": lambda client, _: client.count("t", after=0),
    "newest_seq": lambda client, _: client.newest_seq(),
    "request": lambda client, _: client.request("t", b""),
    "ask": lambda client, _: client.ask("log_info"),
    "next": lambda _, made: anext(made["open"]),
    **{name: lambda _, made, name=name: _enter(made[name]) for name in STREAMS},
}


@pytest.mark.parametrize("is_closed", [False, True], ids=["closing", "closed"])
@pytest.mark.parametrize("call", CALLS)
def test_a_cancelled_task_gets_its_cancellation(cluster, backend, call, is_closed):
    async def main():
        with anyio.CancelScope() as scope:
            async with AsyncExitStack() as stack:
                client = await stack.enter_async_context(connect(cluster))
                made = {name: make(client) for name, make in STREAMS.items()}
                made["table"] = client.table("t")
                made["open"] = await stack.enter_async_context(client.subscribe("t"))
                if is_closed:
                    await stack.aclose()
                scope.cancel()
                with anyio.CancelScope(shield=True):  # the client's own tasks get the cancellation first
                    await anyio.wait_all_tasks_blocked()
                await CALLS[call](client, made)
        assert scope.cancelled_caught

    go(backend, main)
