"""``archive run``: keeps a `LogArchiver` for each log of a cluster, prunes, and reports its lag to the cluster."""

from __future__ import annotations

import ssl
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import structlog
import trio

from lanyinglog import __version__
from lanyinglog.archive.catalog import is_skipped
from lanyinglog.archive.layout import NS, SKIPPED, log_folder, write_object
from lanyinglog.archive.log_archiver import ArchiveContext, LogArchiver, in_thread
from lanyinglog.archive.object_store import ArchiveRefused, ArchiveUnavailable
from lanyinglog.archive.pruning import prune
from lanyinglog.archive.source import LogSource
from lanyinglog.client.client import Client, connect
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.timing import Timing
from lanyinglog.errors import ConfigError, Forbidden, Unavailable
from lanyinglog.format.archive_report import ARCHIVES_TABLE, ArchiveReport
from lanyinglog.format.routes import MAIN
from lanyinglog.format.tables import Row
from lanyinglog.net.address import Address
from lanyinglog.process.lifetime import run_event_loop, run_until_signal
from lanyinglog.push.drill import DRILL_KEY
from lanyinglog.push.names import SETUP_TABLE
from lanyinglog.tasks.racing import race

log = structlog.get_logger()


class DrillNotArchived(Unavailable):
    advice = "archive the real cluster, or end the drill: see docs/backup.md#drills"


def run_archiver(
    context: ArchiveContext,
    servers: Sequence[Address],
    tls: ssl.SSLContext | None,
    skip: Collection[str],
    *,
    once: bool,
) -> None:
    """Archives the cluster until a signal comes, which is no error. With ``once`` it ends when it has caught up, and
    succeeds only then.
    """

    async def serve(stop: trio.Event) -> None:
        await race(Archiver(context, servers, tls, skip).run, stop.wait)

    if once:
        run_event_loop(lambda: Archiver(context, servers, tls, skip).run_once())
    else:
        run_until_signal(serve)


class Archiver:
    def __init__(
        self, context: ArchiveContext, servers: Sequence[Address], tls: ssl.SSLContext | None, skip: Collection[str]
    ) -> None:
        self._context, self._skip = context, skip
        self._logs = Logs(Servers(servers, log=MAIN, timing=Timing(), tls=tls, on_silence=lambda _: None))
        self._main = LogSource(self._logs.main)
        # Its own reports are all that it could lose to a restore.
        self._connect = partial(connect, list(servers), tls=tls, on_silence=lambda _: None, on_rewind=lambda _: None)
        self._cluster = ""
        self._eras: list[str] = []
        self._running: dict[str, tuple[LogArchiver, trio.CancelScope]] = {}  # by the log's folder
        self._skipped: set[str] = set()

    async def run_once(self) -> None:
        async with self._connect() as client:
            await self._start(client, DrillNotArchived)
            try:
                await self._catch_up()
            except* ArchiveUnavailable:
                if not await self._makes_space():
                    raise
                await self._catch_up()
            await self._context.retry("pruning", self._prune)
            await self._context.retry("report", partial(self._report, client, once=True))

    async def _catch_up(self) -> None:
        self._running.clear()
        self._skipped.clear()
        async with trio.open_nursery() as nursery:
            self._follow_routes(nursery, once=True)

    async def _makes_space(self) -> bool:
        """Prunes a store that may be full, and returns whether that deleted anything."""
        with suppress(ArchiveUnavailable):
            await self._context.call(self._context.store.folders, "")  # pruning itself has no timeout
            return await self._prune() > 0
        return False

    async def run(self) -> None:
        """Archives all logs, prunes and reports, until it is cancelled. It raises only if the store or the cluster
        refuses it at the start.
        """
        context = self._context
        async with self._connect() as client:
            while True:  # once for each era
                await self._start(client)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._keep_reporting, client)
                    nursery.start_soon(self._keep_pruning)
                    while await context.retry("logs", self._identify) == (self._cluster, self._eras):
                        self._follow_routes(nursery)
                        await trio.sleep(context.schedule.every_s)
                    nursery.cancel_scope.cancel()
                self._running.clear()
                self._skipped.clear()

    async def _start(self, client: Client, *final: type[Unavailable]) -> None:
        async def attempt() -> None:
            await self._context.call(self._context.store.folders, "")
            self._cluster, self._eras = await self._identify()
            if await client.table(SETUP_TABLE).get(DRILL_KEY, linearizable=True) is not None:
                raise DrillNotArchived(f"the cluster {self._cluster} is a drill, which is not archived")

        await self._context.retry("start", attempt, final=(ArchiveRefused, ConfigError, Forbidden, *final))
        log.info("archive_started", archive=self._context.store.address, cluster=self._cluster, era=self._eras[-1])
        for name in self._skip:
            if not self._logs.routes.named(name):
                log.warning("archive_skips_unknown_log", log=name)

    async def _identify(self) -> tuple[str, list[str]]:
        """Asks the leader for the cluster's name and eras. Connecting also brings its newest routes."""
        _, welcome = await self._main.confirm()
        if not welcome.lineage:
            raise Unavailable("the cluster has no era yet")
        return welcome.cluster, [str(era) for era in welcome.lineage]

    def _follow_routes(self, nursery: trio.Nursery, *, once: bool = False) -> None:
        self._context.logs = [log_folder(route.name, route.id) for route in self._logs.routes]
        wanted: dict[str, tuple[str, str | None]] = {log_folder(MAIN, None): (MAIN, None)}
        for route in self._logs.routes:
            folder = log_folder(route.name, route.id)
            if route.name not in self._skip and route.base_name not in self._skip:
                wanted[folder] = route.name, route.id
            elif folder not in self._skipped:
                nursery.start_soon(self._mark, route.name, folder, True)
                self._skipped.add(folder)
        for folder in self._running.keys() - wanted.keys():
            _, scope = self._running.pop(folder)
            scope.cancel()
        for folder in wanted.keys() - self._running.keys():
            name, id = wanted[folder]
            if not once and name != MAIN:
                nursery.start_soon(self._mark, name, folder, False)
            source = LogSource(self._logs.servers(name))
            archiver = LogArchiver(self._context, source, name=name, id=id, cluster=self._cluster, eras=self._eras)
            scope = trio.CancelScope()
            self._running[folder] = archiver, scope
            nursery.start_soon(_run_in_scope, archiver, scope, once)

    async def _mark(self, name: str, folder: str, skipped: bool) -> None:
        store = self._context.store

        def mark() -> None:
            if skipped and not is_skipped(store, folder):
                write_object(store, folder + SKIPPED)
            elif not skipped and is_skipped(store, folder):
                store.delete([folder + SKIPPED])

        await self._context.retry(f"marker of {name}", partial(self._context.call, mark))

    def _led_at(self) -> int:
        """The last time at which the log ``main`` was seen to have a leader, or 0. This time stops when the cluster
        does, but not when the store is full.
        """
        for archiver, _ in self._running.values():
            if archiver.name == MAIN:
                return archiver.led_at
        return 0

    def _complete(self) -> dict[str, int]:
        return {archiver.name: archiver.complete for archiver, _ in self._running.values()}

    async def _keep_pruning(self) -> None:
        while True:
            if self._led_at():
                await self._context.retry("pruning", self._prune, pause_s_max=self._context.schedule.prune_s)
                await trio.sleep(self._context.schedule.prune_s)
            else:
                await trio.sleep(self._context.schedule.every_s)

    async def _prune(self) -> int:
        now = self._led_at()
        keep_s = self._context.schedule.keep_s
        cutoff = 0
        if keep_s is not None:
            cutoff = now - int(keep_s * NS)
        live = self._live_folders()
        count = await in_thread(partial(prune, self._context.store, eras=self._eras, live=live, cutoff=cutoff, now=now))
        if count:
            log.info("archive_pruned", objects=count)
        return count

    def _live_folders(self) -> list[str]:
        """The folder of each archived log's present era, or the folder above it while that era is not archived yet."""
        live = []
        for above, (archiver, _) in self._running.items():
            if archiver.complete:
                live.append(archiver.folder)
            else:
                live.append(above)
        routed = {log_folder(route.name, route.id) for route in self._logs.routes}
        not_started = routed - self._running.keys() - self._skipped
        return [*live, *not_started]

    async def _keep_reporting(self, client: Client) -> None:
        """Keeps writing the archiver's report to the cluster. It reports at once when a log has become restorable, and
        otherwise seldom, because each report takes a seq.
        """
        reported: dict[str, bool] = {}
        due_at = 0.0
        while True:
            await trio.sleep(min(1.0, self._context.schedule.every_s))
            state = {name: bool(complete) for name, complete in self._complete().items()}
            if state and (state != reported or trio.current_time() >= due_at):
                await self._context.retry("report", partial(self._report, client))
                reported = state
                due_at = trio.current_time() + self._context.schedule.report_s

    async def _report(self, client: Client, *, once: bool = False) -> None:
        context = self._context
        now = time.time_ns()
        gap = context.gap
        if await self._identify() != (self._cluster, self._eras):
            return
        problem = None
        for step, why in context.problems.items():
            if step != "report":
                problem = f"{step}: {why:.500}"
                break
        complete = self._complete()
        own = ArchiveReport(
            context.schedule,
            not once,
            {name: until or now for name, until in complete.items()},
            [name for name, until in complete.items() if not until],
            problem,
            tasks=dict(context.tasks),
            version=__version__,
        )
        if gap:
            own = replace(own, gap=gap, gap_at=now)

        def merged(row: Row | None) -> bytes:
            earlier = None
            if row is not None:
                earlier = ArchiveReport.decode(row.value)
            return own.after(earlier).encode()

        await client.table(ARCHIVES_TABLE).update(context.store.address, merged)
        if context.gap is gap:
            context.gap = None


async def _run_in_scope(archiver: LogArchiver, scope: trio.CancelScope, once: bool) -> None:
    with scope:
        await archiver.run(once=once)
