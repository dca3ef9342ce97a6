"""What a component of the pusher is given: a client, the settings, the HTTP pool, a clock and meters."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from lanyinglog.client.client import Client
from lanyinglog.errors import UnknownGroup
from lanyinglog.format.routes import MAIN
from lanyinglog.pusher.first_use import wait_until_used
from lanyinglog.pusher.http.pool import HttpPool
from lanyinglog.pusher.meters import Meter, Meters
from lanyinglog.pusher.priority import UrgentFirst
from lanyinglog.pusher.settings import PusherSettings


@dataclass(frozen=True, slots=True)
class PusherContext:
    client: Client
    """Shared by all components. Its publishes go through one pipeline, in the order of the calls."""
    connect: Callable[[], Client]
    """Makes a client with connections of its own, for ``async with``."""
    settings: PusherSettings
    http: HttpPool
    meters: Meters
    now: Callable[[], float] = time.time
    """Seconds since the epoch."""
    priority: UrgentFirst = field(default_factory=UrgentFirst)

    def meter(self, kind: str, name: str) -> Meter:
        """The meter of one ``webhook`` or ``provider``. It outlasts restarts of the component."""
        return self.meters.get(kind, name)

    async def wait_until_used(self, filters: str | Sequence[str], tables: Sequence[str] = (), *, group: str) -> None:
        """Returns when ``group`` exists, a message matches ``filters``, or one of ``tables`` has a row.

        Call it before joining a group, so that a cluster has no groups for features that it does not use. A group
        that exists needs its worker even while it is idle, or it would stop retention, or report missed messages.
        """
        try:
            await self.client.log(MAIN).ask("group_info", group=group)
        except UnknownGroup:
            await wait_until_used(self.client, filters, tables)
