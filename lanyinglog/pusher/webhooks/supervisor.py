"""The component ``webhooks``: watches the table of webhooks, and runs one task for each.

Webhooks share no queue, group or connection, so a dead receiver slows no other.
"""

from __future__ import annotations

import re

import trio

from lanyinglog.push.webhooks.webhook import NAME_PATTERN, WEBHOOKS_TABLE, name_in
from lanyinglog.pusher.components import keep_running
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.webhooks.delivery import WebhookDelivery
from lanyinglog.pusher.webhooks.losses import watch_losses


async def run(context: PusherContext) -> None:
    deliveries: dict[str, WebhookDelivery] = {}

    def reload_all() -> None:
        for delivery in deliveries.values():
            delivery.reload()

    async def deliver(name: str) -> None:
        delivery = deliveries[name]
        while not delivery.is_removed:  # it may be added again before this task has ended
            async with trio.open_nursery() as writing:
                writing.start_soon(delivery.history.run)
                await keep_running(delivery.run, delivery.meter)
                writing.cancel_scope.cancel()
        del deliveries[name]
        context.meters.forget("webhook", name)

    watch = context.client.table(WEBHOOKS_TABLE).watch(on_reset=reload_all, timeout=float("inf"))
    async with trio.open_nursery() as tasks, watch as rows:
        tasks.start_soon(watch_losses, context, deliveries)
        async for row in rows:
            name = name_in(row.key)
            if name in deliveries:
                deliveries[name].reload()
            elif not row.deleted and re.fullmatch(NAME_PATTERN, name):
                deliveries[name] = WebhookDelivery(context, name)
                tasks.start_soon(deliver, name)
