"""Backs up one log or all logs of a cluster, from one of the `backup_sources`.

A backup is written to a temporary directory, which is renamed when it is complete. An interrupted command therefore
leaves nothing that looks like a backup, and the next attempt cleans up after it.

With several logs, the backup has a subdirectory for each, which is the backup of that log alone. ``main`` comes first,
and the routes in its copy name the others. So the backup has exactly the logs that a restore of it needs.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from lanyinglog.cli.recovery.backup_contents import replay
from lanyinglog.cli.recovery.backup_sources import ALL_ENTRIES, BackupJob, Source, Taken
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError, LanyingError, StoreError
from lanyinglog.format.routes import MAIN, LogRoute, Routes
from lanyinglog.machine.eras import elections
from lanyinglog.store import backup as store_backup
from lanyinglog.store.layout import Identity
from lanyinglog.store.lmdb_store import LmdbStore


@dataclass(frozen=True, slots=True)
class BackupPlan:
    """The source and the options that all logs of one backup share."""

    source: Source
    made: str
    """When the backup began."""
    keep_uncommitted: bool


def take_one(plan: BackupPlan, log: str, target: Path) -> Taken:
    """Backs up only ``log``. If that is ``main``, a note names the logs that the backup lacks."""
    manifest, routes = _take(plan, log, target)
    if manifest.log == MAIN and routes:
        output.note(f"lanyinglog: this is only main, without the messages of {', '.join(routes.names[1:])}")
    return manifest


def take_all(plan: BackupPlan, target: Path) -> list[Taken]:
    """Backs up ``main``, and then each log that its routes name. Returns the manifests in that order."""
    with store_backup.made_whole(target) as staging:
        main, routes = _take(plan, MAIN, staging / MAIN)
        manifests = [main]
        for route in routes:
            manifests.append(_take_routed(plan, route, staging / route.name))
        if not routes:  # the backup of a single log has no subdirectory
            for file in list((staging / MAIN).iterdir()):
                file.rename(staging / file.name)
            (staging / MAIN).rmdir()
    return manifests


def _take_routed(plan: BackupPlan, route: LogRoute, target: Path) -> Taken:
    """Backs up the log of ``route``, and checks that it is the one that the copy of ``main`` knows by that name."""
    plan = replace(plan, source=plan.source.for_route(route))
    try:
        manifest, routes = _take(plan, route.name, target)
    except LanyingError as error:
        failure = type(error)(f"log {route.name}: {error.message}")
        failure.advice = f"{error.advice}; --log NAME backs up one log without the others"
        raise failure from error
    own_route = routes.get(route.name)
    if own_route is not None and own_route.id != route.id:
        other = StoreError(f"the log {route.name} of {manifest.node} is another one than that in the routes of main")
        other.advice = "if the log was just removed and created again, repeat the backup; otherwise run doctor"
        raise other
    return manifest


def _take(plan: BackupPlan, log: str, target: Path) -> tuple[Taken, Routes]:
    """Backs up one log. Returns its manifest and its routes."""
    routes_of_attempts: list[Routes] = []  # a copy that fails may be followed by a stream

    def content(directory: Path, identity: Identity, commit: int) -> dict[str, int]:
        fields, table, *_ = replay(directory, identity, commit)
        routes_of_attempts.append(table.routes)
        if plan.keep_uncommitted:
            _note_last_entry(directory, identity, commit)
        return fields

    commit_min = ALL_ENTRIES if plan.keep_uncommitted else 0
    job = BackupJob(log, target, plan.made, content, routes_of_attempts.append, commit_min)
    manifest = plan.source.take(job)
    return manifest, routes_of_attempts[-1]


def _note_last_entry(directory: Path, identity: Identity, index: int) -> None:
    """Prints the term and index of the last entry. By these, as in Raft's votes, the user compares survivors."""
    if not index:
        raise ConfigError(f"the log {identity.log} of {identity.node} is empty: choose a node whose disk has survived")
    with closing(LmdbStore.open(directory, **asdict(identity), create=False)) as store:
        term = elections(store.entry(index).term)
    output.note(f"lanyinglog: the log {identity.log} of {identity.node} ends in term {term}, at entry {index}")
