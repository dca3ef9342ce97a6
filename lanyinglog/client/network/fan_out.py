"""Asks several servers concurrently, and goes on when it has enough answers.

A machine without power neither answers nor refuses. A loop that asks one server after another, or waits for all, spends
a whole timeout on each such machine.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable

import anyio

from lanyinglog.net.address import Address


async def fan_out(
    addresses: Iterable[Address],
    ask: Callable[[Address], Awaitable[None]],
    *,
    is_enough: Callable[[], bool],
    grace_s: float = 0.0,
    head_start_s: Callable[[Address], float] = lambda _: 0.0,
) -> None:
    """Calls ``ask`` once for each address, even for those that the calls add to ``addresses``.

    The next call begins after the ``head_start_s`` of the last, or when one ends. Once ``is_enough()`` has held for
    ``grace_s``, the remaining calls are cancelled. So they are by the first error, which is raised without a group.
    """
    has_ended: dict[Address, bool] = {}
    errors: list[Exception] = []
    deadline = math.inf

    async def run(address: Address) -> None:
        try:
            await ask(address)
        except Exception as error:
            errors.append(error)
        has_ended[address] = True
        progress.set()

    async with anyio.create_task_group() as tasks:
        while not errors:
            progress, now = anyio.Event(), anyio.current_time()
            deadline = min(deadline, now + grace_s) if is_enough() else math.inf
            address = next((candidate for candidate in addresses if candidate not in has_ended), None)
            if deadline <= now or (address is None and all(has_ended.values())):
                break
            wake_at = deadline
            if address is not None:
                has_ended[address] = False
                tasks.start_soon(run, address)
                wake_at = min(deadline, now + head_start_s(address))
            if wake_at > now:
                with anyio.CancelScope(deadline=wake_at):
                    await progress.wait()
        tasks.cancel_scope.cancel()
    if errors:
        raise errors.pop(0)
