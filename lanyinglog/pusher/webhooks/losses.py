"""Raises the alarm when retention has removed messages that a webhook had not delivered."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import structlog
import trio

from lanyinglog.errors import LanyingError
from lanyinglog.push.webhooks.webhook import webhook_event
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.webhooks.delivery import WebhookDelivery

CHECK_S = 15.0

log = structlog.get_logger()
_UPPER_BOUND = "missed is an upper bound, and includes messages of other topics"


async def watch_losses(context: PusherContext, deliveries: Mapping[str, WebhookDelivery]) -> None:
    """Keeps each meter's ``missed`` current. A loss is announced at first, and then whenever it has doubled."""
    announced: dict[str, int] = {}
    while True:
        await trio.sleep(CHECK_S)
        with suppress(LanyingError):  # the deliveries report an unavailable cluster
            webhooks = await context.client.webhooks.list() if deliveries else []
            announced = {webhook.name: min(webhook.missed, announced.get(webhook.name, 0)) for webhook in webhooks}
            for webhook in webhooks:
                if webhook.name in deliveries:
                    deliveries[webhook.name].meter.missed = webhook.missed
            for webhook in webhooks:
                if webhook.missed and webhook.missed >= 2 * announced[webhook.name]:
                    log.warning("webhook_missed", name=webhook.name, missed=webhook.missed, note=_UPPER_BOUND)
                    await context.client.publish_batch([webhook_event("missed", webhook.name, missed=webhook.missed)])
                    announced[webhook.name] = webhook.missed
