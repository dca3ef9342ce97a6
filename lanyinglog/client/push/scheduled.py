"""Cancels the delayed notifications of a user who is being forgotten, which would bring the user's inbox back."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from lanyinglog.client.warning_sink import warn
from lanyinglog.errors import BadRequest

Ask = Callable[..., Awaitable[dict[str, Any]]]


async def cancel_scheduled(ask: Ask, user: str) -> None:
    """Cancels the delayed notifications of ``user``, and warns of those that share a batch with other messages.

    Forgetting needs neither the right ``admin`` nor a leader that can find them, so it only warns without those.
    """
    try:
        for row in (await ask("delayed_notifications", user=user))["rows"]:
            if row["others"]:
                warn(
                    f"the delayed batch {row['id']} will still notify the forgotten user, because it has other"
                    " messages too: cancel it, and schedule those again"
                )
            else:
                await ask("delayed_cancel", id=row["id"])
    except BadRequest as error:
        warn(f"any delayed notifications of a forgotten user are still sent: {error.message:.200}", once=True)
