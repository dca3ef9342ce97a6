"""Runs a simulation with trio beside it, without threads and with seeded task scheduling."""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import structlog
import trio
from trio._core import _run as trio_run

from lanyinglog.session import connection as session_module
from simulator.cluster.cluster import Cluster
from simulator.cluster.trio_node import TimedStore
from simulator.environment import Environment
from simulator.history import Violation
from simulator.trio_scheduler import VirtualClock


def run_on_trio(cluster: Cluster, run: Callable[[], None]) -> None:
    """Calls ``run`` while trio is the scheduler's guest. Raises the `Violation` that ends the run."""
    scheduler = cluster.env.trio
    clock = VirtualClock(scheduler)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            scheduler.nursery = nursery
            await trio.sleep_forever()

    with _deterministic_trio(cluster.env):
        scheduler.host(main, clock)
        try:
            run()
        except Violation as violation:
            scheduler.failed = violation
        finally:
            for node in cluster.nodes.values():
                node.incarnation += 1  # so that later events of this process do nothing
            for edge in cluster.edges.values():
                edge.die("the run is over")
            clock.over = True
            scheduler.nursery.cancel_scope.cancel()
            while scheduler.next_pass is not None:
                scheduler.next_pass()
    if scheduler.failed is not None:
        raise scheduler.failed


@contextmanager
def _deterministic_trio(env: Environment) -> Iterator[None]:
    """Replaces trio's threads, seeds its scheduling, and silences the product's log lines about injected faults."""

    async def run_sync(
        call: Callable[..., Any], *arguments: Any, limiter: trio.CapacityLimiter | None = None, **_: Any
    ) -> Any:
        async with limiter or trio.CapacityLimiter(1):
            owner = getattr(call, "__self__", None)
            if isinstance(owner, TimedStore):
                return await (owner.write_slowly(*arguments) if arguments else owner.install_slowly())
            await trio.sleep(env.rng.uniform(*env.plan.disk_s))
            return call(*arguments)

    trio_rng, deterministic = trio_run._r, trio_run._ALLOW_DETERMINISTIC_SCHEDULING
    trio_run._r, trio_run._ALLOW_DETERMINISTIC_SCHEDULING = random.Random(env.plan.seed), True
    in_thread, trio.to_thread.run_sync = trio.to_thread.run_sync, run_sync  # type: ignore[assignment]
    listener = SessionErrorHandler(env)
    sessions = logging.getLogger(session_module.__name__)
    sessions.addHandler(listener)
    sessions.propagate = False
    silence = logging.NullHandler()  # clients warn of unreachable nodes, which is expected here
    logging.getLogger("lanyinglog").addHandler(silence)
    structlog_before = structlog.get_config()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    try:
        yield
    finally:
        trio.to_thread.run_sync = in_thread
        trio_run._r, trio_run._ALLOW_DETERMINISTIC_SCHEDULING = trio_rng, deterministic
        structlog.configure(**structlog_before)
        sessions.removeHandler(listener)
        logging.getLogger("lanyinglog").removeHandler(silence)
        sessions.propagate = True


class SessionErrorHandler(logging.Handler):
    """Turns an exception in a session into a violation. The product only logs it, and closes that connection."""

    def __init__(self, env: Environment) -> None:
        super().__init__()
        self._env = env

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        detail = f"{record.getMessage()}: {type(error).__name__}: {error}"
        self._env.fail(Violation("no crash", detail))
