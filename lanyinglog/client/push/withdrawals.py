"""Tells the caller of a withdrawal that its id is a broadcast's, which looks like that of a notification."""

from __future__ import annotations

from contextlib import suppress

import anyio

from lanyinglog.client.push.category_checks import CHECK_S_MAX
from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.errors import Forbidden, LanyingError
from lanyinglog.format.notifications import broadcast_refusal
from lanyinglog.push.names import SETUP_TABLE, broadcast_key


async def check_not_broadcast(client: LogAccess, id: str, *, min_seq: int = 0) -> bool:
    """Raises `BadRequest` if ``id`` is a broadcast's. Returns whether ``client`` has the permission to read that.

    If the read fails, only the pusher refuses the withdrawal.
    """
    row = None
    with suppress(LanyingError), anyio.move_on_after(CHECK_S_MAX):
        try:
            row = await client.table(SETUP_TABLE).get(broadcast_key(id), linearizable=False, min_seq=min_seq)
        except Forbidden:
            return False
    if row is not None:
        raise broadcast_refusal(id)
    return True
