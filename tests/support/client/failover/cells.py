"""The cells of the table, and how one is measured.

A role takes one step, and rests. The fault then hits the server in use, during the first round trip of the next step.
The time runs from the fault to the end of the step after that, which is the first that began after the fault.
"""

from __future__ import annotations

import itertools
import math
import random
from functools import cache
from statistics import median
from typing import NamedTuple
from unittest.mock import patch

import anyio
import trio
import trio.testing

import lanyinglog
from support.client.failover.cluster import Cluster
from support.client.failover.network import Link, Network, Timers, TlsContext
from support.client.failover.roles import ROLES

LINKS = {
    "1ms": Link(0.001),
    "100ms": Link(0.1),
    "300ms": Link(0.3),
    "50kbit": Link(0.1, 50_000),
    "radio": Link(0.3, 20_000, is_half_duplex=True, has_tls=False),
    "radio_tls": Link(0.3, 20_000, is_half_duplex=True),
}
PAUSE_S, DELAY_S = 2.0, 1.5
REST_S = (0.5, 1.1)
"""The range spans one interval between pings."""
NEVER_S = 240
"""A run that takes longer has the time ``inf``."""


class Cell(NamedTuple):
    path: str
    link: str
    fault: str
    role: str

    def __str__(self):
        return "-".join(self)


class Figures(NamedTuple):
    seconds: float
    dials: int


def _cells(*columns):
    return [Cell(*names) for names in itertools.product(*map(str.split, columns))]


_FAULTS = "healthy killed frozen paused delayed replaced"
_ROLES = "publish publish_once subscribe work read"
CELLS = [  # the whole product would take minutes
    *_cells("direct", "1ms 300ms", _FAULTS, _ROLES),
    *_cells("direct", "50kbit", "healthy killed frozen paused replaced", _ROLES),
    *_cells("direct", "100ms", "killed frozen", _ROLES),
    *_cells("direct", "radio", "healthy frozen", _ROLES),
    *_cells("direct", "1ms 100ms 300ms", "frozen", "publish_2kB"),
    *_cells("direct edge balancer", "1ms 100ms 300ms", "frozen_twice", "publish publish_2kB"),
    *_cells("direct", "50kbit radio", "healthy killed frozen replaced", "publish_2kB publish_30kB"),
    *_cells("direct", "50kbit radio", "healthy", "publish_100kB"),
    *_cells("direct edge balancer", "radio_tls", "healthy", "publish"),
    *_cells("follower", "1ms 300ms", "killed frozen", "subscribe read"),
    *_cells("edge balancer", "1ms 300ms", "killed frozen", _ROLES),
    *_cells("edge balancer", "100ms", "paused replaced", _ROLES),
    *_cells("edge balancer", "100ms", "delayed", "publish subscribe"),
    *_cells("edge balancer", "50kbit radio", "healthy frozen", "publish_30kB"),
]


def measure(cell, seeds):
    """The medians of the first ``seeds`` runs."""
    runs = [run(cell, seed) for seed in range(seeds)]
    return Figures(median(figures.seconds for figures in runs), median(figures.dials for figures in runs))


@cache
def run(cell, seed):
    state = random.getstate()
    random.seed(seed)
    try:
        with (
            # Trio shuffles its runnable tasks, and has only these names to seed that.
            patch.multiple(trio._core._run, _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=random.Random(seed)),
            # A worker sends these two, and on a slow link their length would change its time.
            patch("platform.node", lambda: "host"),
            patch("os.getpid", lambda: 1_000),
        ):
            return trio.run(_Run(cell, seed).measure, clock=trio.testing.MockClock(autojump_threshold=0))
    finally:
        random.setstate(state)


class _Run:
    def __init__(self, cell, seed):
        self._cell = cell
        self._chance = random.Random(f"model {seed}")
        self._timers = Timers()
        self._cluster = Cluster(self._timers, cell.path, self._chance)
        self._network = Network(self._timers, LINKS[cell.link], self._cluster.route)
        self._numbers = itertools.count(1)
        self._dials_before = 0

    async def measure(self):
        figures = tls = None
        if LINKS[self._cell.link].has_tls:
            tls = TlsContext()
        client = lanyinglog.connect(
            self._cluster.given_addresses, tls=tls, timeout=2 * NEVER_S, on_silence=lambda why: None
        )
        with patch.object(anyio, "connect_tcp", self._network.connect_tcp):
            async with trio.open_nursery() as model:
                model.start_soon(self._timers.run)
                with trio.move_on_after(NEVER_S) as program:
                    async with client, ROLES[self._cell.role](client, self._cluster) as step:
                        figures = self._figures(await self._play(step))
                        program.cancel()
                model.cancel_scope.cancel()
        return figures or self._figures(math.inf)

    def _figures(self, seconds):
        return Figures(seconds, len(self._network.dialled) - self._dials_before)

    async def _play(self, step):
        await step(next(self._numbers))
        if self._cell.fault == "frozen_twice":
            first = self._cluster.in_use
            await self._recover(step)
            first.resume()  # or the second freeze would leave no majority
        return await self._recover(step)

    async def _recover(self, step):
        await trio.sleep(self._chance.uniform(*REST_S))
        async with trio.open_nursery() as tasks:
            tasks.start_soon(step, next(self._numbers))
            await trio.sleep(self._chance.uniform(0, LINKS[self._cell.link].round_trip_s))
            fault_at = trio.current_time()
            self._dials_before = len(self._network.dialled)
            self._inject(self._cluster.in_use)
        await step(next(self._numbers))
        return trio.current_time() - fault_at

    def _inject(self, server):
        match self._cell.fault:
            case "killed":
                server.kill()
            case "frozen" | "frozen_twice":
                server.freeze()
            case "paused":  # a paused or delayed leader is only busy, and stays the leader
                server.stop()
                self._timers.call_later(PAUSE_S, server.resume)
            case "delayed":
                server.delay_s = DELAY_S
            case "replaced":
                self._network.replace()
            case fault:
                assert fault == "healthy"
