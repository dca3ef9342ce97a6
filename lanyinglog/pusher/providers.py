"""The component that runs the senders of the providers in ``providers.json``, and announces them in the log.

A pusher works in a provider's groups if it has that provider, or if *no* pusher has announced it. In the second case
every send halts. So the jobs wait, `doctor` names the cause, and receipts follow when the TTL ends. If an operator
has *retired* the provider, its devices are removed instead, and then its groups.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import trio

from lanyinglog.client.push.providers import read_kinds
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.errors import BadRequest, ConfigError, UnknownGroup
from lanyinglog.format.notifications import compact_json
from lanyinglog.format.routes import MAIN
from lanyinglog.push.names import SEND_FILTER, SEND_PREFIX, SETUP_TABLE, ProviderQueue
from lanyinglog.push.notifications.profiles import check_provider
from lanyinglog.push.providers.base import HttpResponse, Provider, PushContent, Recipient, SendResult, Verdict
from lanyinglog.push.providers.catalog import BUILT_IN, create_provider
from lanyinglog.push.providers.kinds import NamedKind, add_command, kind_key
from lanyinglog.push.providers.rows import FINGERPRINT, PROVIDER_PREFIX, announcements, provider_key
from lanyinglog.push.status import STATUS_TABLE, report_prefix
from lanyinglog.pusher.components import keep_running
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.early_retries import retry_tick
from lanyinglog.pusher.provider_file import FILE_NAME, ProviderEntry, read_providers
from lanyinglog.pusher.sender import ProviderSender, run_lane

FILE_CHECK_S = 0.5
LOG_CHECK_S = 5.0
UNKNOWN_PROVIDERS_MAX = 16
"""Devices name their provider, and each name would take up to four groups and as many connections."""

_Rows = dict[str, Mapping[str, object]]
"""Rows to write, by provider."""

_OTHER_KEY = (
    "this pusher's VAPID key is not the one that browsers have subscribed with: copy providers.json from a pusher that"
    " has that key, or void all subscriptions with: {add} --replace"
)
_OTHER_KIND = (
    "{name} is of the kind {kind} in the cluster, and not in this file: copy providers.json from another pusher, or"
    " void its devices with: {add} --replace"
)
_TOO_MANY = (
    f"more than {UNKNOWN_PROVIDERS_MAX} providers have devices and no pusher. Run lanyinglog provider add or remove"
    " for them. Nothing works on the notifications of these"
)


class _MissingProvider(Provider):
    takes_silent = True  # they wait for the real provider, like the others

    def request(self, content: PushContent, devices: Sequence[Recipient], now: float) -> SendResult:
        name = self.settings["name"]
        if self.settings["retired"]:
            return SendResult(Verdict.GONE, f"the provider {name} has been removed")
        kind = self.settings["kind"]
        add = add_command(name, kind if kind != name or kind in BUILT_IN else "KIND")
        remedy = f"run {add}, or to remove its devices, lanyinglog provider remove {name}"
        return SendResult(Verdict.HALT, f"no pusher has the provider {name}: {remedy}")

    def outcome(self, response: HttpResponse, devices: Sequence[Recipient], now: float) -> Sequence[SendResult]:
        raise AssertionError("it makes no request")


@dataclass(slots=True)
class _RunningSender:
    sender: ProviderSender
    scope: trio.CancelScope


async def run(context: PusherContext) -> None:
    async with trio.open_nursery() as tasks:
        await ProviderSupervisor(context, tasks).run()


class ProviderSupervisor:
    def __init__(self, context: PusherContext, tasks: trio.Nursery) -> None:
        self._context, self._tasks = context, tasks
        self._table = context.client.table(SETUP_TABLE)
        self._entries: dict[str, ProviderEntry] = {}
        self._providers: dict[str, Provider] = {}
        self._running: dict[str, _RunningSender] = {}
        self._flaws: list[str] = []
        self._kinds: dict[str, str] = {}  # as in the log
        settings = context.settings
        self._meter = context.meter("component", f"{FILE_NAME} of {settings.name}")
        self._source = hashlib.sha256(os.fsencode(f"{settings.name}:{settings.directory}")).hexdigest()[:16]

    async def run(self) -> None:
        directory = self._context.settings.directory
        version, check_at = None, 0.0
        while True:
            has_changed = (latest := _version_of(directory)) != version
            if has_changed and directory is not None:
                version = latest
                await self._load(directory)
            if has_changed or trio.current_time() >= check_at:
                await self._reconcile(is_news=has_changed or not check_at)
                check_at = trio.current_time() + LOG_CHECK_S
            await trio.sleep(FILE_CHECK_S)

    async def _load(self, directory: Path) -> None:
        """Reads ``providers.json``, and creates the providers that have changed. What is wrong in it becomes a problem,
        and the settings from before stay in use.
        """
        flaws: list[str] = []
        try:
            entries = await trio.to_thread.run_sync(read_providers, directory)
        except ConfigError as error:
            entries, flaws = self._entries, [error.message]
        for name in self._entries.keys() - entries.keys():
            del self._entries[name], self._providers[name]
        for name, entry in entries.items():
            if entry != self._entries.get(name):
                try:  # importing a provider and checking an RSA key each take tens of milliseconds
                    kind = entry.kind or name
                    self._providers[name] = await trio.to_thread.run_sync(create_provider, kind, entry.settings)
                    self._entries[name] = entry
                except ConfigError as error:
                    flaws.append(f"{name} in {FILE_NAME}: {error.message}")
        self._flaws = flaws

    async def _reconcile(self, *, is_news: bool) -> None:
        """Starts and stops senders. ``is_news``: the file has changed, or this pusher has just started."""
        rows = announcements([row async for row in paged_scan(self._table, PROVIDER_PREFIX, linearizable=True)])
        wanted: dict[str, Provider] = {}
        news: _Rows = {}
        flaws = list(self._flaws)
        await self._share_kinds(rows)
        for name, provider in self._providers.items():
            kind = self._entries[name].kind or name
            if (known := self._kinds.get(name, name)) != kind:
                flaws.append(_OTHER_KIND.format(name=name, kind=known, add=add_command(name, kind)))
            elif self._announce(name, provider, rows.get(name, {"removed": True}), news, is_news=is_news):
                wanted[name] = provider
            else:
                flaws.append(_OTHER_KEY.format(add=add_command(name, kind)))
        changed = [name for name in wanted if self._has_changed(name, rows.get(name))]
        for name in wanted.keys() & self._running.keys():  # before the announcement ends suspensions
            self._use(name, wanted[name])
        await self._put(news)  # all at once, since apps are refused the providers that are not among those announced
        missing = await self._without_pusher(rows, is_news=is_news)
        if unserved := missing[UNKNOWN_PROVIDERS_MAX:]:
            flaws.append(f"{_TOO_MANY}: {', '.join(unserved)}")
        self._show([*flaws, *(f"{name}: {warning}" for name in wanted for warning in wanted[name].warnings())])
        for name in missing[:UNKNOWN_PROVIDERS_MAX]:
            wanted[name] = self._missing(name, is_retired=bool(rows.get(name, {}).get("retired")))
        for name in self._running.keys() - wanted.keys():
            self._running.pop(name).scope.cancel()
            self._context.meter("provider", name).clear_problem()
        for name, provider in wanted.items():
            self._use(name, provider)
        for name, running in self._running.items():
            await running.sender.quotas.refresh(running.sender.kind, has_new_settings=name in changed)
        if changed and await self._context.client.topics(SEND_FILTER, limit=1):
            await self._context.client.publish_batch([retry_tick(name) for name in changed])

    async def _share_kinds(self, announced: Mapping[str, Mapping[str, Any]]) -> None:
        """Reads the kinds of providers' names from the log, and stores this pusher's own there, except for a name that
        another pusher has as its own kind.
        """
        self._kinds = await read_kinds(self._context.client)
        for name, entry in self._entries.items():
            is_free = name not in self._kinds and announced.get(name, {"removed": True}).get("removed")
            if entry.kind is not None and is_free:
                await self._table.put(kind_key(name), NamedKind(entry.kind).encode())
                self._kinds[name] = entry.kind

    def _has_changed(self, name: str, row: Mapping[str, Any] | None) -> bool:
        """Whether the jobs of the provider ``name`` were last tried with other settings: here, or as announced in
        ``row`` before this start.
        """
        before = self._running[name].sender.fingerprint if name in self._running else row and row.get(FINGERPRINT, "")
        return before not in (None, self._entries[name].fingerprint)

    def _show(self, flaws: Sequence[str]) -> None:
        shown = self._meter.report.problem
        if not flaws:
            self._meter.clear_problem()
        elif shown is None or not flaws[0].startswith(shown.detail):
            self._meter.set_problem("invalid", flaws[0])

    def _announce(self, name: str, provider: Provider, row: Mapping[str, Any], news: _Rows, *, is_news: bool) -> bool:
        """Adds the provider's announcement to ``news`` if it has to be written. Returns False if ``row`` has another
        public key, which browsers rely on.
        """
        facts = provider.describe() | {FINGERPRINT: self._entries[name].fingerprint}
        is_own = row.get("source") == self._source
        if not is_own and row.get("public_key") not in (None, facts.get("public_key"), self._entries[name].replaces):
            return False
        # Pushers with different settings must not overwrite each other for ever, so only a change here is written.
        if row.get("removed") or (is_news and any(row.get(key) != value for key, value in facts.items())):
            news[name] = facts
        return True

    async def _without_pusher(self, rows: Mapping[str, Mapping[str, Any]], *, is_news: bool) -> list[str]:
        """The providers that have jobs or groups, and that no pusher announces; the retired first, since they end.

        It withdraws those that it has lost.
        """
        used = [info.topic for info in await self._context.client.topics(SEND_FILTER, limit=1_000)]
        names: list[str] = []
        withdrawn: _Rows = {}
        for name in dict.fromkeys([*rows, *(topic.split(".")[2] for topic in used)]):
            if name in self._providers or not _is_valid(name):
                continue
            row = rows.get(name, {})
            is_lost = is_news and not self._flaws and not row.get("removed") and row.get("source") == self._source
            if not row or is_lost:
                withdrawn[name] = {"removed": True}
                names.append(name)
            elif row.get("retired"):
                topics = [topic for topic in used if topic.startswith(f"{SEND_PREFIX}{name}.")]
                if await self._has_jobs(topics):
                    names.insert(0, name)
                elif topics or is_news or name in self._running:  # another pusher may have done a part
                    await self._remove_leftovers(name)
            elif row.get("removed"):
                names.append(name)
        await self._put(withdrawn)
        return names

    async def _has_jobs(self, topics: Sequence[str]) -> bool:
        try:
            groups = [
                await self._context.client.log(MAIN).ask("group_info", group=topic.removeprefix("$"))
                for topic in topics
            ]
        except UnknownGroup:  # it is created for its first job
            return True
        return any(group["oldest_s"] is not None for group in groups)

    async def _remove_leftovers(self, name: str) -> None:
        client = self._context.client
        if running := self._running.pop(name, None):
            running.scope.cancel()
        await client.purge(f"{SEND_PREFIX}{name}.*")  # first, or another pusher would create the groups again
        for queue in ProviderQueue:
            with suppress(UnknownGroup):
                await client.log(MAIN).ask("group_remove", group=queue.group(name))
        self._context.meters.forget("provider", name)
        reports = client.table(STATUS_TABLE)
        for row in (await reports.page(report_prefix("provider", name), linearizable=True)).rows:
            await reports.delete(row.key)

    async def _put(self, rows: _Rows) -> None:
        if rows:
            async with self._context.client.batch() as batch:
                for name, fields in rows.items():
                    batch.put(SETUP_TABLE, provider_key(name), compact_json({**fields, "source": self._source}))

    def _missing(self, name: str, *, is_retired: bool) -> Provider:
        """Returns the stand-in for a provider that no pusher has. The one in use is kept if it is right, because a new
        one would end the backoff.
        """
        current = self._running[name].sender.caller.provider if name in self._running else None
        if isinstance(current, _MissingProvider) and current.settings["retired"] == is_retired:
            return current
        return _MissingProvider({"name": name, "kind": self._kinds.get(name, name), "retired": is_retired})

    def _use(self, name: str, provider: Provider) -> None:
        entry = self._entries.get(name, ProviderEntry({}))
        if name not in self._running:
            self._running[name] = _RunningSender(
                ProviderSender(self._context, name, provider, entry), trio.CancelScope()
            )
            self._tasks.start_soon(self._serve, self._running[name])
        elif self._running[name].sender.caller.provider is not provider:
            self._running[name].sender.use(provider, entry)

    async def _serve(self, running: _RunningSender) -> None:
        try:
            with running.scope:
                async with trio.open_nursery() as lanes:
                    for queue in ProviderQueue:
                        lanes.start_soon(keep_running, partial(run_lane, running.sender, queue), running.sender.meter)
        finally:
            running.sender.caller.close()
            running.sender.quotas.forget()  # or the metrics would show them for ever


def _version_of(directory: Path | None) -> tuple[int, int, int] | None:
    try:
        status = None if directory is None else os.stat(directory / FILE_NAME)
    except OSError:
        return None
    return status and (status.st_ino, status.st_ctime_ns, status.st_size)


def _is_valid(name: str) -> bool:
    try:
        check_provider(name)
    except BadRequest:
        return False
    return True
