"""Has one pusher at a time work for a webhook, so that its concurrency and rate hold for all of them together.

The leader lists a group's workers in the order in which they joined. The first one that is not silent works, and the
others leave the group: a worker that merely waited would hold messages. They join again when it has no workers left.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import trio

CHECK_S = 3.0

Describe = Callable[[], Awaitable[Mapping[str, Any]]]
"""Returns the ``group_info`` of the webhook's group in main."""


async def wait_for_turn(describe: Describe) -> None:
    while (await describe())["members"]:  # noqa: ASYNC110 - a group's workers have no change feed
        await trio.sleep(CHECK_S)


async def has_turn(describe: Describe, member: str) -> bool:
    workers = [worker["member"] for worker in (await describe())["workers"] if not worker["silent"]]
    return not workers or workers[0] == member


async def wait_turn_lost(describe: Describe, member: str) -> None:
    """Waits until another worker than ``member`` has the turn. That happens when a frozen pusher, whose turn another
    has taken, goes on.
    """
    while True:
        await trio.sleep(CHECK_S)
        if not await has_turn(describe, member):
            return
