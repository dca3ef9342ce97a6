"""Backs up one log or all logs of a cluster, from one of the `backup_sources`.

A backup is written to a temporary directory, which is renamed when it is complete. An interrupted command therefore
leaves nothing that looks like a backup, and the next attempt cleans up after it.

With several logs, the backup has a subdirectory for each, which is the backup of that log alone. It takes three steps:

1. Each log is copied and verified. ``main`` comes first, and the routes in its copy name the others.
2. If the cluster runs, the copies are made to end at one moment (`archive.common_cut`). A log that was created
   meanwhile, or whose copy retention has passed, is copied then, and all are cut at a later moment.
3. Each copy is sealed. The backup has exactly the logs that the routes of its ``main`` name, which a restore needs.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from lanyinglog.archive.common_cut import CopyToCut, cut_now
from lanyinglog.archive.replaying import opened
from lanyinglog.cli.recovery.backup_contents import finish_trim, replay, state_at
from lanyinglog.cli.recovery.backup_sources import ALL_ENTRIES, HotCopy, Source, ask_routes, main_servers
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError, LanyingError, StoreError, UnsupportedVersion
from lanyinglog.format.routes import MAIN, LogRoute
from lanyinglog.machine.eras import elections
from lanyinglog.store import backup as store_backup
from lanyinglog.store import raw_backup
from lanyinglog.store.backup import Manifest
from lanyinglog.store.directory import make_directory, sync_directory
from lanyinglog.store.layout import Identity, UnknownFormat
from lanyinglog.store.raw_backup import RawManifest

CUTS_MAX = 3
"""How often the logs are cut, if some must be copied again."""

Taken = Manifest | RawManifest
"""The manifest of one log's backup. It is raw if the node is of a later release, whose log this one can't read."""


@dataclass(frozen=True, slots=True)
class BackupPlan:
    """The source and the options that all logs of one backup share."""

    source: Source
    made: str
    """When the backup began."""
    keep_uncommitted: bool
    form: str
    """The format of warnings."""


@dataclass(frozen=True, slots=True)
class _Unsealed:
    """The copy of one log, before it gets its manifest. ``route`` is the one that it was copied for, or None for the
    first log. If it ``is_raw``, its ``content`` has only the routes, which are those of the running cluster.
    """

    files: HotCopy
    content: CopyToCut
    route: LogRoute | None
    is_raw: bool = False


def take_one(plan: BackupPlan, log: str, target: Path) -> Taken:
    """Backs up only ``log``. If that is ``main``, a note names the logs that the backup lacks."""
    with store_backup.made_whole(target) as staging:
        copy = _copy(plan, log, staging)
        manifest = _seal(plan, copy)
    routes = copy.content.routes
    if manifest.log == MAIN and routes:
        output.note(f"lanyinglog: this is only main, without the messages of {', '.join(routes.names[1:])}")
    return manifest


def take_all(plan: BackupPlan, target: Path) -> list[Taken]:
    """Backs up ``main`` and each log that its routes name. Returns the manifests in that order."""
    with store_backup.made_whole(target) as staging:
        copies: dict[str, _Unsealed] = {}
        _copy_missing(plan, copies, staging)
        problems: dict[str, str] = {}
        if _can_cut(plan, copies):
            plan, problems = _cut(plan, copies, staging)
        routes = copies[MAIN].content.routes
        manifests = [_seal(plan, copies[log]) for log in (MAIN, *(route.name for route in routes))]
        if not routes:  # the backup of a single log has no subdirectory
            store_backup.move_into(staging, staging / MAIN)
    for log, problem in problems.items():
        output.warn(f"the log {log} does not end at the same moment as the others: {problem}", form=plan.form)
    return manifests


# ------------------------------------------------------------------------------------------------------------- copying
def _copy_missing(plan: BackupPlan, copies: dict[str, _Unsealed], staging: Path) -> list[str]:
    """Makes ``copies`` those of ``main`` and of the logs in its routes. Returns the logs that it had to copy."""
    copied = []
    if MAIN not in copies:
        copies[MAIN] = _copy(plan, MAIN, staging / MAIN)
        copied.append(MAIN)
    routes = copies[MAIN].content.routes
    ids = {route.id for route in routes}
    for log, copy in list(copies.items()):
        if copy.route is not None and copy.route.id not in ids:
            _discard(copies, log)
    for route in routes:
        if route.name not in copies:
            copies[route.name] = _copy_routed(plan, route, staging / route.name)
            copied.append(route.name)
    return copied


def _discard(copies: dict[str, _Unsealed], log: str) -> None:
    shutil.rmtree(copies.pop(log).content.directory)


def _copy_routed(plan: BackupPlan, route: LogRoute, directory: Path) -> _Unsealed:
    """Copies the log of ``route``, and checks that it is the one that the copy of ``main`` knows by that name."""
    try:
        copy = _copy(replace(plan, source=plan.source.for_route(route)), route.name, directory)
    except LanyingError as error:
        failure = type(error)(f"log {route.name}: {error.message}")
        failure.advice = f"{error.advice}; --log NAME backs up one log without the others"
        raise failure from error
    own_route = copy.content.routes.get(route.name)
    if own_route is not None and own_route.id != route.id:
        other = StoreError(f"log {route.name}: {copy.files.origin} is not the log that the routes of main refer to")
        other.advice = "if the log was just removed and created again, repeat the backup; otherwise run doctor"
        raise other
    return replace(copy, route=route)


def _copy(plan: BackupPlan, log: str, directory: Path) -> _Unsealed:
    """Copies one log into ``directory``, and verifies it, unless this release can't read what a node has streamed."""
    make_directory(str(directory))
    files = plan.source.copy(log, directory)
    if plan.keep_uncommitted:
        files = replace(files, committed=ALL_ENTRIES)
    try:
        return _Unsealed(files, _verified(log, directory, files), None)
    except (UnknownFormat, UnsupportedVersion):
        if files.sender is None:
            raise
    unread = CopyToCut(log, directory, cluster="", era=None, commit=None, routes=ask_routes(plan.source.running()))
    return _Unsealed(files, unread, None, is_raw=True)


def _verified(log: str, directory: Path, files: HotCopy) -> CopyToCut:
    identity, state = store_backup.accept_copy(directory, source=files.origin)
    kept = store_backup.kept_through(state, files.committed)
    with opened(directory) as store:
        machine, _ = state_at(store, kept)
    era = str(machine.lineage[-1]) if machine.lineage else None
    commit = None if files.committed == ALL_ENTRIES else kept
    return CopyToCut(log, directory, identity.cluster, era, commit, machine.logs.routes)


# ------------------------------------------------------------------------------------------------------------- cutting
def _can_cut(plan: BackupPlan, copies: dict[str, _Unsealed]) -> bool:
    """Whether there are several logs that this release can read, and a leader to ask for their entries."""
    if len(copies) == 1 or any(copy.is_raw for copy in copies.values()):
        return False
    return any(copy.content.commit is not None for copy in copies.values()) and bool(plan.source.running())


def _cut(plan: BackupPlan, copies: dict[str, _Unsealed], staging: Path) -> tuple[BackupPlan, dict[str, str]]:
    """Makes ``copies`` end at one moment. Returns the plan with that time, and why each log that does not end there
    does not.
    """
    problems: dict[str, str] = {}
    for _ in range(CUTS_MAX):
        plan = replace(plan, made=datetime.now(UTC).isoformat(timespec="seconds"))
        # The newest copy goes first, because it may be one that retention has passed before.
        newest_first = [copy.content for copy in reversed(copies.values())]
        problems = {}
        for log, outcome in cut_now(newest_first, main_servers(plan.source.running())).items():
            copies[log] = replace(copies[log], content=outcome.copy)
            if outcome.problem is not None:
                problems[log] = outcome.problem
            if outcome.is_outdated:
                _discard(copies, log)
        copied = _copy_missing(plan, copies, staging)
        for log in copied:
            problems.setdefault(log, "it was created during the backup")
        if not copied or not _can_cut(plan, copies):
            break
    return plan, {log: problem for log, problem in problems.items() if log in copies}


# ------------------------------------------------------------------------------------------------------------- sealing
def _seal(plan: BackupPlan, copy: _Unsealed) -> Taken:
    """Makes the copy a backup. If no leader has said what is committed, that keeps all its entries."""
    files, content = copy.files, copy.content
    committed = files.committed if content.commit is None else content.commit
    made = files.made or plan.made

    def summary(directory: Path, identity: Identity, commit: int) -> dict[str, int]:
        if plan.keep_uncommitted:
            _note_last_entry(directory, identity, commit)
        return replay(directory, identity, commit).summary

    manifest: Taken
    if copy.is_raw:
        assert files.sender is not None
        manifest = raw_backup.seal(content.directory, log=content.log, node=files.sender, commit=committed, made=made)
    else:
        manifest = store_backup.seal(content.directory, committed, made=made, content=summary, trim=finish_trim)
    sync_directory(str(content.directory))
    if files.sender is not None and committed == ALL_ENTRIES and not plan.keep_uncommitted:
        output.note(
            f"lanyinglog: no leader answered, so the backup holds all that {manifest.node} has, and lacks what only"
            " other nodes have. If the cluster has a leader, add its address to --server"
        )
    return manifest


def _note_last_entry(directory: Path, identity: Identity, index: int) -> None:
    """Prints the term and index of the last entry. By these, as in Raft's votes, the user compares survivors."""
    if not index:
        raise ConfigError(f"the log {identity.log} of {identity.node} is empty: choose a node whose disk has survived")
    with opened(directory) as store:
        term = elections(store.entry(index).term)
    output.note(f"lanyinglog: the log {identity.log} of {identity.node} ends in term {term}, at entry {index}")
