"""Turns a backup into the data directory of one node of a new cluster.

Each node of the new cluster may be restored on its own machine. So all that is written depends only on the backup, the
logs that are to begin empty, whether it is a drill or lifts retention, and the new cluster's name and members.
"""

from __future__ import annotations

import hashlib
import shutil
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from lanyinglog.cli.recovery.backup_contents import BackupContents, replay
from lanyinglog.cli.recovery.restored_push import RestoredPush, drill_commands
from lanyinglog.errors import ConfigError, StoreError
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.retention_rules import Rules
from lanyinglog.format.routes import MAIN, LogRoute, Routes
from lanyinglog.format.tables import AGES_TABLE, table_topic
from lanyinglog.machine.commands import KIND_BATCH, KIND_LOGS, KIND_RULE, KIND_SETTINGS, encode_entry
from lanyinglog.machine.eras import first_entries, first_term
from lanyinglog.machine.logs import LogTable, encode_restored
from lanyinglog.machine.members import Members
from lanyinglog.machine.retention import Retention, encode_settings
from lanyinglog.machine.rules import RuleChange
from lanyinglog.net.address import PORT_MAX, Address
from lanyinglog.node.logs.directories import write_log_id
from lanyinglog.store import backup as store_backup
from lanyinglog.store.backup import MANIFEST_FILE, DamagedBackup, Manifest
from lanyinglog.store.layout import DATA_FILE, LOCK_FILE, OWNER_FILE, WAL_FILE, Identity
from lanyinglog.store.raw_backup import is_raw
from lanyinglog.text.escaping import shell_word


@dataclass(frozen=True, slots=True)
class LogBackup:
    directory: Path
    manifest: Manifest


@dataclass(frozen=True, slots=True)
class Restored:
    """What `restore_node` has restored. ``logs`` are those of the new cluster that come from the backup, ``main``
    first. ``routes`` name their nodes.
    """

    logs: Sequence[Manifest]
    routes: Sequence[LogRoute]
    push: RestoredPush


def read_backup(source: Path) -> dict[str, LogBackup]:
    """The logs in ``source`` by name. It is the backup of one log, or has such a backup in each subdirectory."""
    if is_raw(source):
        error = ConfigError(f"{source} is a raw backup: it was taken with an older release than that of the nodes")
        error.advice = f"finish it once, and restore NEW: lanyinglog backup NEW --data {shell_word(source)}"
        raise error
    folders = [source]
    if not any((source / name).exists() for name in (MANIFEST_FILE, DATA_FILE)):
        folders = sorted({file.parent for name in (MANIFEST_FILE, DATA_FILE) for file in source.glob(f"[!.]*/{name}")})
    logs: dict[str, LogBackup] = {}
    for folder in folders or [source]:
        manifest = store_backup.read_manifest(folder)
        if manifest.log in logs:
            raise ConfigError(f"{logs[manifest.log].directory} and {folder} are both backups of the log {manifest.log}")
        logs[manifest.log] = LogBackup(folder, manifest)
    if MAIN not in logs:
        raise ConfigError(
            f"{source} has only {', '.join(logs)}, and a cluster needs main, which has the routes and signing keys:"
            " put a backup of each log into a subdirectory of one directory, and restore that"
        )
    return logs


def restore_node(
    logs: Mapping[str, LogBackup],
    data: Path,
    *,
    node: str,
    cluster: str,
    peers: Mapping[str, Address],
    empty: Collection[str] = (),
    drill: bool,
    no_retention: bool = False,
) -> Restored:
    """Writes the logs of ``node`` into ``data``. The logs and parts in ``empty`` are left for the nodes to found."""
    _, table, push, expiring_tables, rules = _copy(logs[MAIN], data / MAIN)
    lifted = " no retention" if no_retention else ""
    routes = _placed(table, peers)
    kept = _with_backups(table.routes, logs, empty)
    changes = [(KIND_LOGS, encode_restored({route.name: route.nodes for route in routes}))] if routes else []
    # Nodes that were restored from different backups of any log must reject each other.
    others = "".join(f" {logs[name].manifest.sha256}" for name in kept)
    if drill:  # and so must those that were restored with and without it
        others += " drill"
    if drill or push.drill:  # the backup of a drill has the mark, which a live cluster must not inherit
        changes += drill_commands(logs[MAIN].manifest, is_drill=drill)
    if push.drill and not drill:  # earlier releases left the mark there
        others += " live"
    if no_retention and expiring_tables:
        changes.append((KIND_BATCH, _without_ages(logs[MAIN].manifest, expiring_tables)))
    if no_retention:
        changes += _without_limits(rules)
    _adopt(logs[MAIN].manifest, data / MAIN, Identity(MAIN, node, cluster), peers, changes, others + lifted)
    for route in (route for route in routes if route.name in kept and node in route.nodes):
        backup, directory = logs[route.name], data / route.name
        contents = _copy(backup, directory)
        own = contents.logs.routes.get(route.name)
        if own is None:  # it was copied before its first entry
            shutil.rmtree(directory)
            continue
        if own.id != route.id:
            raise ConfigError(
                f"{backup.directory} is another log {route.name} than that of {logs[MAIN].directory}: it was removed"
                f" and created again between the two backups. Use backups of one time, or --empty {route.name}"
            )
        members = {name: peers[name].shifted(route.port_offset) for name in route.nodes}
        lifting = _without_limits(contents.rules) if no_retention else []
        _adopt(backup.manifest, directory, Identity(route.name, node, cluster), members, lifting, lifted)
        write_log_id(directory, route.id)
    return Restored([logs[name].manifest for name in (MAIN, *kept)], routes, replace(push, drill=drill))


def _without_limits(rules: Rules) -> list[tuple[int, bytes]]:
    """The commands after which no message of a log with ``rules`` expires. What has expired stays hidden."""
    commands = [(KIND_SETTINGS, encode_settings(asdict(Retention())))]
    for rule in rules:
        if rule.is_default:  # without an age it would be a user's rule, and refuse a later limit on messages
            commands.append((KIND_RULE, RuleChange(rule.topics, remove=True).encode()))
        elif rule.age_s is not None:
            commands.append((KIND_RULE, RuleChange(rule.topics).encode()))
    return commands


def _without_ages(manifest: Manifest, tables: Sequence[str]) -> bytes:
    """The batch after which the rows of ``tables`` no longer expire."""
    producer = hashlib.sha256(f"{AGES_TABLE} {manifest.sha256}".encode()).digest()[:16]
    run = encode_in_parts(table_topic(AGES_TABLE), [b""] * len(tables), [name.encode() for name in tables])
    return encode_batch(producer, 1, [run])


def _placed(table: LogTable, peers: Mapping[str, Address]) -> list[LogRoute]:
    """The routes with nodes of the new cluster. A log keeps the nodes that were chosen for it if they all exist."""
    placed: list[LogRoute] = []
    for route in table.routes:
        nodes = route.nodes
        if table.foundings[route.name].follows_cluster:
            nodes = tuple(sorted(peers))
        elif not peers.keys() >= set(nodes):
            load = Counter(node for earlier in placed for node in earlier.nodes)
            nodes = tuple(sorted(sorted(peers, key=lambda node: (load[node], node))[: len(nodes)]))
        if (port := max(peer.port for peer in peers.values()) + route.port_offset) > PORT_MAX:
            raise ConfigError(f"the log {route.name} would need port {port}: give the nodes lower ports")
        placed.append(replace(route, nodes=nodes))
    return placed


def _with_backups(routes: Routes, logs: Mapping[str, LogBackup], empty: Collection[str]) -> list[str]:
    """The names of the logs other than ``main`` that are restored. Raises if one has no backup."""
    for name in (given for given in empty if not routes.named(given)):
        others = ", ".join(routes.names[1:]) or "none"
        raise ConfigError(f"--empty {name}: the backup's logs besides main are: {others}")
    wanted = [route for route in routes if route.name not in empty and route.base_name not in empty]
    if missing := [route for route in wanted if route.name not in logs]:
        names = ", ".join(route.name for route in missing)
        error = DamagedBackup(f"the backup is incomplete: main has routes to {names}, of which there is no backup")
        options = " ".join(dict.fromkeys(f"--empty {route.name}" for route in missing))
        error.advice = f"put their backups beside that of main, or let them begin without messages: {options}"
        raise error
    return [route.name for route in wanted]


def _copy(backup: LogBackup, directory: Path) -> BackupContents:
    """Copies the log to ``directory``, and checks it against the manifest."""
    manifest = backup.manifest
    store_backup.copy_data(backup.directory, manifest, directory)
    # The number of topics may be an estimate, and earlier releases counted purged and trimmed ones too.
    identity = store_backup.peek(directory)[0]
    contents = replay(directory, identity, manifest.commit, with_topics=False)
    reported = asdict(manifest)
    found_all = {"log": identity.log, **contents.summary}
    wrong = [f"{key} is {value}, not {reported[key]}" for key, value in found_all.items() if value != reported[key]]
    if wrong:
        raise StoreError(f"{backup.directory} does not match its manifest: {', '.join(wrong)}")
    for extra in (LOCK_FILE, OWNER_FILE, WAL_FILE):
        (directory / extra).unlink(missing_ok=True)
    return contents


def _adopt(
    manifest: Manifest,
    directory: Path,
    identity: Identity,
    peers: Mapping[str, Address],
    changes: Sequence[tuple[int, bytes]] = (),
    others: str = "",
) -> None:
    """Makes the copy in ``directory`` a log of the new cluster, by beginning a new era. The era's id is derived from
    all inputs, and nodes with different ids reject each other.
    """
    members = Members.of({name: str(address) for name, address in peers.items()})
    era = _era_id(f"{manifest.sha256} {identity.cluster} {members.encode().hex()}{others}")
    timestamp = manifest.last_timestamp + 1
    commands = first_entries(era, members, backup=_era_id(manifest.sha256), timestamp=timestamp)
    commands += [encode_entry(timestamp, [change]) for change in changes]
    store_backup.adopt(
        directory, identity, commit=manifest.commit, term=first_term(manifest.term, era), commands=commands
    )


def _era_id(text: str) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:4], "big")
