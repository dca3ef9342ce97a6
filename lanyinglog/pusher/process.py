"""The pusher process: it waits until the cluster uses push, and then runs all `components`.

Until then it holds a subscription and has imported none of them, so a pusher can run beside every cluster.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING

import structlog
import trio

from lanyinglog.client.client import Client, connect
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.format.topics import PUSH_PREFIX
from lanyinglog.net.tls.context import NewestFiles, Tls
from lanyinglog.process import gc_tuning
from lanyinglog.process.lifetime import run_until_signal
from lanyinglog.process.log_output import configure_logging
from lanyinglog.pusher.components import COMPONENTS, keep_running, load
from lanyinglog.pusher.first_use import wait_until_used
from lanyinglog.pusher.meters import Meters
from lanyinglog.pusher.settings import PusherSettings

if TYPE_CHECKING:
    from lanyinglog.pusher.outbox.service import OutboxService

LAST_REPORT_S = 0.5
WANTED_CHECK_S = 1.0
LATE_IMPORTS = ("cryptography", "jwt", "msgspec", "pycurl")
"""Looked for at the start. Otherwise a missing one would end the pusher only when the cluster first uses push."""

log = structlog.get_logger()


def run(settings: PusherSettings, *, is_wanted: Callable[[], bool] | None = None, pushes: bool = True) -> int:
    """Runs the pusher until SIGTERM or Ctrl-C, or until ``is_wanted`` returns false. Raises `ConfigError`.

    Unless it ``pushes``, it is only the relay of its outbox.
    """
    if missing := [name for name in LATE_IMPORTS if find_spec(name) is None]:
        raise ConfigError(f"this Python lacks {', '.join(missing)}: install lanyinglog again, with its dependencies")
    outbox = None
    if settings.outbox is not None:
        from lanyinglog.pusher.outbox.service import OutboxService

        outbox = OutboxService(settings.outbox, settings.name)
    configure_logging(settings.log_format)
    run_until_signal(partial(_run_until_stopped, settings, is_wanted, outbox, pushes))
    return 0


async def _run_until_stopped(
    settings: PusherSettings,
    is_wanted: Callable[[], bool] | None,
    outbox: OutboxService | None,
    pushes: bool,
    stop: trio.Event,
) -> None:
    gc_tuning.settle()
    meters = Meters(settings.name, time.time)
    tls = None if settings.tls is None else Tls(settings.tls, on_error=_warn_of_certificate)
    new_client = partial(connect, settings.servers, tls=None if tls is None else NewestFiles(tls))
    # The client outlasts the components, so that they can hand in their acknowledgements and leave their groups.
    async with new_client() as client:
        async with trio.open_nursery() as tasks:
            for address, its_tls in ((settings.metrics_listen, None), (settings.metrics_tls_listen, tls)):
                if address is not None:
                    from lanyinglog.pusher.metrics import serve_metrics

                    await tasks.start(serve_metrics, address, meters, client, its_tls, outbox)
            if pushes:
                tasks.start_soon(serve, settings, client, new_client, meters)
            if outbox is not None:
                tasks.start_soon(outbox.run, client)
            log.info("pusher_started", name=settings.name, servers=",".join(map(str, settings.servers)))
            await _wait_for_stop(stop, is_wanted)
            log.info("pusher_stopping", name=settings.name)
            tasks.cancel_scope.cancel()
        with trio.move_on_after(LAST_REPORT_S), suppress(LanyingError):
            await meters.write(client)


def _warn_of_certificate(why: str) -> None:
    log.warning("pusher_certificate_kept", why=why)


async def _wait_for_stop(stop: trio.Event, is_wanted: Callable[[], bool] | None) -> None:
    while not stop.is_set() and (is_wanted is None or is_wanted()):
        with trio.move_on_after(math.inf if is_wanted is None else WANTED_CHECK_S):
            await stop.wait()


async def serve(
    settings: PusherSettings,
    client: Client,
    new_client: Callable[[], Client],
    meters: Meters,
    *,
    components: Iterable[str] = COMPONENTS,
    now: Callable[[], float] = time.time,
) -> None:
    """Runs ``components`` until cancelled. Tests call this to have a pusher in their own process."""
    await keep_running(
        partial(wait_until_used, client, f"{PUSH_PREFIX}>", ["push.>"]), meters.get("component", "start")
    )
    meters.forget("component", "start")
    from lanyinglog.push.addresses import AddressPolicy
    from lanyinglog.pusher.context import PusherContext
    from lanyinglog.pusher.drill import HELD_BACK, DrillGate
    from lanyinglog.pusher.http.pool import open_pool

    log.info("pusher_active", name=settings.name)
    policy = AddressPolicy.of(settings.allow_networks)
    async with open_pool(policy, ca_file=settings.ca_file) as http, trio.open_nursery() as tasks:
        context = PusherContext(client, new_client, settings, http, meters, now)
        tasks.start_soon(meters.report, client)
        drill = DrillGate(client)
        tasks.start_soon(keep_running, drill.follow, meters.get("component", "drill"))
        for name in components:
            run_one = partial(keep_running, partial(load(name), context), meters.get("component", name))
            tasks.start_soon(partial(drill.run, run_one) if name in HELD_BACK else run_one)
