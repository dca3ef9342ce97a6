"""Makes copies of a running cluster's logs end at one moment, as an extraction does with the bases of an archive.

The copies were taken one after another, and a copy can't go back behind its checkpoint. So the moment is after the last
of them, and each copy gets the entries that it lacks from the nodes:

1. All leaders confirm where their logs end. The moment is the earliest of their clocks, so each log is complete to it.
2. Each copy grows up to its first entry that is later than the moment (`replaying.Cut`).

A copy never loses a committed entry, so whatever the clocks say, it keeps all that was acknowledged before it began.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

import trio

from lanyinglog.archive.layout import NS, OBJECT_BYTES
from lanyinglog.archive.replaying import Cut, GrowingCopy, opened
from lanyinglog.archive.source import LogSource
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.discovery import Servers
from lanyinglog.errors import Forbidden, LanyingError, Unavailable
from lanyinglog.format.routes import Routes
from lanyinglog.machine.commands import parse_entry
from lanyinglog.store.entry_stream import unpack_entries
from lanyinglog.wire.backup import EntriesEnd

ATTEMPTS_MAX = 3
"""How often a question is asked. The first may go to a node that hangs, and the second may meet the election."""
RETRY_S = 0.25
SKEW_NS_MAX = NS
"""Timestamps that are further ahead of another leader's clock do not tell what came before the moment."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class CopyToCut:
    """A verified copy of a log. ``commit`` is known to be committed, and is None if no leader has said so.

    ``era`` is None before the log's first entry.
    """

    log: str
    directory: Path
    cluster: str
    era: str | None
    commit: int | None
    routes: Routes


class CutOutcome(NamedTuple):
    """What became of a copy. ``problem`` says why it does not end at the moment. If it ``is_outdated``, the log has
    gone on without it, and only a new copy can.
    """

    copy: CopyToCut
    problem: str | None = None
    is_outdated: bool = False


def cut_now(copies: Sequence[CopyToCut], main: Servers) -> dict[str, CutOutcome]:
    """Runs `cut_together` with the cluster whose log ``main`` has those servers, and blocks until it is done."""
    logs = Logs(main)
    return trio.run(cut_together, copies, lambda log: LogSource(logs.servers(log)))


async def cut_together(copies: Sequence[CopyToCut], source_of: Callable[[str], LogSource]) -> dict[str, CutOutcome]:
    """Appends to ``copies``, in their order, the entries up to the present moment. Returns the outcome for each log."""
    sources = {copy.log: source_of(copy.log) for copy in copies}
    ends: dict[str, EntriesEnd] = {}
    outcomes: dict[str, CutOutcome] = {}

    async def confirm(copy: CopyToCut) -> None:
        try:
            ends[copy.log] = await _confirmed_end(copy, sources[copy.log])
        except Forbidden as error:  # a new copy would be refused too
            outcomes[copy.log] = CutOutcome(copy, f"that needs the permission admin: {error.message}")
        except LanyingError as error:
            outcomes[copy.log] = CutOutcome(copy, error.message, is_outdated=copy.commit is not None)

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for copy in copies:
            nursery.start_soon(confirm, copy)
    if not ends:
        return outcomes
    moment = min(end.clock for end in ends.values())
    latest_plausible = moment + int((trio.current_time() - began) * NS) + SKEW_NS_MAX
    for copy in copies:
        if copy.log not in ends:
            continue
        end = ends[copy.log]
        cut, problem = Cut(moment), None
        if end.timestamp > latest_plausible:  # the leader's answer is nearer to the moment than any timestamp
            cut = Cut()
            problem = f"its timestamps are {(end.timestamp - moment) / NS:,.0f} s ahead of a leader's clock"
        try:
            outcomes[copy.log] = CutOutcome(await _grow(copy, sources[copy.log], end, cut), problem)
        except Unavailable as error:
            outcomes[copy.log] = CutOutcome(copy, error.message, is_outdated=True)
    return outcomes


async def _confirmed_end(copy: CopyToCut, source: LogSource) -> EntriesEnd:
    """Asks the leader where the log ends. A log that had no leader for its copy is not waited for."""
    if copy.commit is None:
        end, welcome = await source.confirm()
    else:
        end, welcome = await _retried(source.confirm)
    if welcome.cluster != copy.cluster or copy.era not in (None, end.era):
        raise Unavailable("it was restored, taken over or created again after it was copied")
    return end


async def _grow(copy: CopyToCut, source: LogSource, end: EntriesEnd, cut: Cut) -> CopyToCut:
    """Appends the entries up to ``cut``, and at most to ``end``. Raises `Unavailable` if no node has them."""
    if copy.commit == end.commit:
        return copy
    with opened(copy.directory) as store:
        growing = GrowingCopy(store, copy.commit or 0)
        machine = growing.machine
        if end.first > machine.applied + 1:
            raise Unavailable("retention deletes its entries faster than they are copied")
        is_reached = False
        while not is_reached and machine.applied < end.commit:
            read = partial(source.read, era=end.era, after=machine.applied, commit=end.commit, bytes_max=OBJECT_BYTES)
            _, packed = await _retried(read)
            for entry in unpack_entries(packed, machine.applied + 1):
                is_reached = entry.index > end.commit or cut.excludes(parse_entry(entry.command).timestamp)
                if is_reached:
                    break
                growing.append(entry)
        growing.flush()
        return replace(copy, commit=machine.applied, routes=machine.logs.routes)


async def _retried(ask: Callable[[], Awaitable[T]]) -> T:
    """Asks the nodes until one answers. Raises `Forbidden`, or else `Unavailable` with the last reason."""
    attempts = 0
    while True:
        attempts += 1
        try:
            return await ask()
        except Forbidden:
            raise
        except LanyingError as error:
            if attempts == ATTEMPTS_MAX:
                raise Unavailable(error.message) from error
        await trio.sleep(RETRY_S)
