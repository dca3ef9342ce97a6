"""Runs the cells of the matrix, and prints it.

Cells mostly wait, so all run concurrently, and only their starts are spaced out. A cell that has only exceeded a limit
runs once more when the others have ended, if `TooSlow.may_repeat` allows it.
"""

from __future__ import annotations

import asyncio
import string
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from suite import starvation

from acceptance.assertions import SECOND_TRIES, TooSlow, Violated, time_limits
from acceptance.contract.backend import Backend, running_backend
from acceptance.contract.cell import Cell
from acceptance.contract.driver import Driver
from acceptance.contract.network import Network
from acceptance.contract.proxies import running_proxy
from acceptance.contract.scenarios import Scenario
from acceptance.scale import Scale
from lanyinglog.cli.local.ports import reserve_ports

SPACING_S, RETRY_SPACING_S = 0.1, 1.0


class Column(NamedTuple):
    client: str
    proxy: str | None = None

    def __str__(self) -> str:
        return "+".join(filter(None, self))


@dataclass(eq=False)
class Entry:
    """A cell's place in the matrix, and its result."""

    scenario: Scenario
    role: str
    column: Column
    verdict: Literal["ok", "slow", "failed", "exempt"] | None = None
    """A slow cell may run once more. If it is slow again, it has failed."""
    why: str = ""

    def __str__(self) -> str:
        return f"{self.scenario.name}, {self.role}, {self.column}: {self.why}"


def plan(
    scenarios: Sequence[Scenario],
    roles: Sequence[str],
    columns: Sequence[Column],
    drivers: Mapping[str, Driver],
    *,
    quick: bool,
) -> list[Entry]:
    """All cells. Those that do not apply have their verdict already."""
    entries = [
        Entry(scenario, role, column)
        for scenario in scenarios
        for role in scenario.roles
        if role in roles
        for column in columns
    ]
    for entry in entries:
        scenario, driver, proxy = entry.scenario, drivers[entry.column.client], entry.column.proxy
        is_left_out = quick and proxy and not scenario.involves_proxy
        if why := (
            driver.lacks.get(entry.role)
            or driver.lacks.get(scenario.name)
            or driver.lacks.get(f"{scenario.name}+{proxy}")
            or (driver.version < scenario.since and f"it needs a driver of version {scenario.since}")
            or scenario.why_not(driver, entry.role)
            or (is_left_out and "it runs only without --quick")
        ):
            entry.verdict, entry.why = "exempt", why
    return entries


class _Meeting:
    """Lets the cells of a scenario wait for each other. A cell that has ended is not waited for."""

    def __init__(self, cells: int) -> None:
        self._running = cells
        self._waiting: list[asyncio.Future[None]] = []
        self._actions: asyncio.Queue[Callable[[], Awaitable[None]] | None] = asyncio.Queue()

    async def meet(self, action: Callable[[], Awaitable[None]]) -> None:
        self._waiting.append(done := asyncio.get_running_loop().create_future())
        self._actions.put_nowait(action)
        await done

    def leave(self) -> None:
        self._running -= 1
        self._actions.put_nowait(None)

    async def serve(self) -> None:
        """Runs the actions, until all cells have ended."""
        action = None
        while self._running:
            action = await self._actions.get() or action
            if self._waiting and len(self._waiting) == self._running:
                await action()
                while self._waiting:
                    self._waiting.pop().set_result(None)


class Runner:
    def __init__(self, backend: Backend, drivers: Mapping[str, Driver], scale: Scale, meter: starvation.Meter) -> None:
        self._backend, self._drivers, self._scale = backend, drivers, scale
        self._meter = meter

    async def run(self, entries: Sequence[Entry]) -> None:
        await self._run_all([entry for entry in entries if entry.verdict is None], SPACING_S)
        slow = [entry for entry in entries if entry.verdict == "slow"]
        for entry in slow:
            print(f"  runs once more: {entry}", flush=True)
            SECOND_TRIES.get().append(str(entry))
        await self._run_all(slow, RETRY_SPACING_S)

    async def _run_all(self, entries: Sequence[Entry], spacing_s: float) -> None:
        async with asyncio.TaskGroup() as tasks:
            for name in dict.fromkeys(entry.scenario.name for entry in entries):
                own, started = [entry for entry in entries if entry.scenario.name == name], asyncio.Event()
                tasks.create_task(self._run_scenario(own, spacing_s, started))
                await started.wait()

    async def _run_scenario(self, entries: Sequence[Entry], spacing_s: float, started: asyncio.Event) -> None:
        async with AsyncExitStack() as stack:
            nodes = entries[0].scenario.own_nodes
            backend = await stack.enter_async_context(running_backend(nodes)) if nodes else self._backend
            cells = [await self._prepare(entry, backend) for entry in entries]
            for proxy in {cell.proxy for cell in cells} - {None}:
                sites = {}
                for network in (cell.network for cell in cells if cell.proxy == proxy):
                    await network.lead_through(port := reserve_ports(stack))
                    sites[port] = [relay.port for relay in network.nodes]
                directory = Path(tempfile.mkdtemp(dir=self._backend.directory))  # a restore ends what is in its own
                await asyncio.to_thread(stack.enter_context, running_proxy(proxy, directory, sites))
            meeting = _Meeting(len(cells))
            async with asyncio.TaskGroup() as tasks:
                for entry, cell in zip(entries, cells, strict=True):
                    tasks.create_task(_run_cell(entry, cell, meeting, self._meter))
                    await asyncio.gather(asyncio.sleep(spacing_s), self._backend.wait_until_prompt())
                started.set()
                await meeting.serve()

    async def _prepare(self, entry: Entry, backend: Backend) -> Cell:
        driver = self._drivers[entry.column.client]
        network = await Network.open(backend.port if driver.uses_tcp else backend.web_port, has_frames=driver.uses_tcp)
        return Cell(backend, driver, network, entry.role, entry.column.proxy, self._scale)


async def _run_cell(entry: Entry, cell: Cell, meeting: _Meeting, meter: starvation.Meter) -> None:
    cell.meet = meeting.meet
    try:
        with time_limits(meter):
            await entry.scenario.run(cell)
            if not entry.scenario.rewinds:
                await cell.verify_so_far()
        entry.verdict = "ok"
    except TooSlow as error:
        entry.why = str(error)
        if error.may_repeat:
            entry.verdict = "slow"
        else:
            entry.verdict = "failed"
    except Exception as error:
        entry.verdict = "failed"
        entry.why = str(error) if isinstance(error, Violated) else repr(error)
    finally:
        meeting.leave()
        cell.close()


def render(entries: Sequence[Entry]) -> str:
    """The matrix, the reason for each letter in it, and each failure."""
    columns = list(dict.fromkeys(entry.column for entry in entries))
    reasons = dict.fromkeys(entry.why for entry in entries if entry.verdict == "exempt")
    letters = dict(zip(reasons, string.ascii_letters, strict=False))
    rows = {"": [column.client for column in columns], " ": [column.proxy or "" for column in columns]}
    for entry in entries:
        mark = f"({letters[entry.why]})" if entry.verdict == "exempt" else "ok" if entry.verdict == "ok" else "FAIL"
        rows.setdefault(f"{entry.scenario.name:19}{entry.role}", []).append(mark)
    widths = [max(map(len, marks)) for marks in zip(*rows.values(), strict=True)]
    lines = [f"{title:30}{' '.join(map(str.ljust, marks, widths))}".rstrip() for title, marks in rows.items()]
    lines += [f"({letter}) {why}" for why, letter in letters.items()]
    lines += [f"FAIL {entry}" for entry in entries if entry.verdict in ("slow", "failed")]
    return "\n".join(f"  {line}" for line in lines)
