"""How a call learns that its client is closed."""

from __future__ import annotations

from typing import NoReturn

import anyio
from anyio.abc import TaskGroup

from lanyinglog.errors import LanyingError, Unavailable


async def raise_closed(kind: type[LanyingError] = Unavailable) -> NoReturn:
    """Raises that the client is closed, unless the calling task is cancelled.

    One cancellation often ends both, and the task must get that and no error. The checkpoint also keeps a caller that
    retries from blocking the event loop for ever.
    """
    await anyio.lowlevel.checkpoint()
    raise kind("the client is closed")


async def require_running(tasks: TaskGroup) -> None:
    """Calls `raise_closed` if the client's ``tasks`` have been ended. Otherwise it does not suspend."""
    if tasks.cancel_scope.cancel_called:
        await raise_closed()
