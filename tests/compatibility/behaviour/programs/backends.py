"""Web backends, which serve all their visitors with one client."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

from compatibility.behaviour.programs.backlog import Backlog
from compatibility.behaviour.programs.deployment import Deployment

import lanyinglog

VISITORS = 25
MESSAGES_READ = 20
OPERATIONS_OF_AN_ORDER = 4


async def slow_subscribers(deployment: Deployment) -> dict[str, int]:
    """Each visitor begins a history of 6 MB, reads ten messages a second, and soon leaves."""

    async def read_slowly(subscription: lanyinglog.Subscription) -> None:
        for number in range(MESSAGES_READ):
            message = await anext(subscription)
            assert message.json()["number"] == number
            await asyncio.sleep(0.1)

    history = Backlog(deployment.name, [None] * 2_000)
    async with deployment.connect() as client, AsyncExitStack() as stack:
        for batch in history.batches():
            await client.publish_batch(batch)
        subscriptions = [await stack.enter_async_context(client.subscribe(history.topic)) for _ in range(VISITORS)]
        await asyncio.gather(*map(read_slowly, subscriptions))
    return {"operations": VISITORS * MESSAGES_READ}


async def single_task(deployment: Deployment) -> dict[str, int]:
    """No two operations can share an entry, so each further entry shows."""
    return await _take_orders(deployment, tasks=1, orders=15)


async def shared_client(deployment: Deployment) -> dict[str, int]:
    return await _take_orders(deployment, tasks=64, orders=4)


async def _take_orders(deployment: Deployment, *, tasks: int, orders: int) -> dict[str, int]:
    async def serve(client: lanyinglog.Client, customer: str) -> None:
        table = client.table(deployment.name)
        topic = f"{deployment.name}.{customer}"
        for number in range(orders):
            ack = await client.publish(topic, "ordered")
            await client.publish(topic, "paid", if_last_seq=ack.seq)
            await table.put(customer, {"order": number})
            row = await table.get(customer)
            assert row.json() == {"order": number}

    async with deployment.connect() as client:
        await asyncio.gather(*(serve(client, f"customer-{number}") for number in range(tasks)))
    return {"operations": tasks * orders * OPERATIONS_OF_AN_ORDER}
