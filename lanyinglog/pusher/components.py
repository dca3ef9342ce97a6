"""The pusher's components, and how they are restarted.

A component is an async function that takes a `PusherContext` and runs until it is cancelled. It keeps its state in the
log, so it may be restarted at any time, and other pushers run it at the same time.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from importlib import import_module

import structlog
import trio

from lanyinglog.errors import BadRequest, ConfigError, LanyingError, StorageFull
from lanyinglog.process.lifetime import first_error
from lanyinglog.pusher.meters import Meter
from lanyinglog.tasks.backoff import Backoff

COMPONENTS: dict[str, str] = {
    "webhooks": "webhooks.supervisor:run",
    "webhook-test": "webhooks.tester:run",
    "broadcaster": "broadcasts.broadcaster:run",
    "visits": "broadcasts.visits:run",
    "audience-index": "broadcasts.audience_index:run",
    "planner": "planner:run",
    "limiter": "limiter:run",
    "clock": "clock:run",
    "providers": "providers:run",
    "spellings": "spellings:run",
}
"""The ``module:function`` of each, below `lanyinglog.pusher`. They are imported when the cluster first uses push."""

RESTART_S_MIN = 0.25
RESTART_S_MAX = 10.0
STEADY_S = 45.0
"""A run of this length has recovered. It exceeds the client's timeout, after which a lasting failure recurs."""

log = structlog.get_logger()


def load(name: str) -> Callable[..., Awaitable[object]]:
    module, _, function = COMPONENTS[name].partition(":")
    component: Callable[..., Awaitable[object]] = getattr(import_module(f"lanyinglog.pusher.{module}"), function)
    return component


async def keep_running(function: Callable[[], Awaitable[object]], meter: Meter) -> None:
    """Calls ``function`` until it returns, again after each exception, with backoff.

    An unavailable cluster is only logged. Other failures that recur become the problem of ``meter``.
    """
    name = f"{meter.report.kind} {meter.report.name}"
    backoff = Backoff(RESTART_S_MIN, RESTART_S_MAX)
    while True:
        began = trio.current_time()
        try:
            async with trio.open_nursery() as tasks:
                tasks.start_soon(_clear_when_steady, meter)
                await function()
                tasks.cancel_scope.cancel()
            return
        except* Exception as raised:  # during a stop, a call may fail beside the cancellation, in one group
            error = first_error(raised)
        if trio.current_time() - began >= STEADY_S:
            backoff.reset()
        pause_s = backoff.next_s()
        if isinstance(error, LanyingError):
            log.warning("push_task_restarts", task=name, why=error.message)
        else:
            log.error("push_task_failed", task=name, why=repr(error), exc_info=error)
        is_outage = isinstance(error, LanyingError) and not isinstance(error, BadRequest | ConfigError | StorageFull)
        if not is_outage and pause_s > RESTART_S_MIN:
            meter.set_problem("failing", error.message if isinstance(error, LanyingError) else type(error).__name__)
        await trio.sleep(pause_s * random.uniform(0.5, 1))


async def _clear_when_steady(meter: Meter) -> None:
    await trio.sleep(STEADY_S)
    if meter.report.problem is not None and meter.report.problem.state == "failing":
        meter.clear_problem()
