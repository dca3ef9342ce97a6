"""What a backup holds, found by replaying it, and the summary that ``backup`` and ``restore`` print."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import asdict, fields, replace
from pathlib import Path
from typing import Any, NamedTuple

from lanyinglog.cli.recovery.restored_push import RestoredPush, scan_table
from lanyinglog.cli.terminal import output
from lanyinglog.format.retention_rules import Rules
from lanyinglog.format.routes import MAIN
from lanyinglog.format.tables import AGES_TABLE
from lanyinglog.log.cleaner import clean_all
from lanyinglog.log.tables.applied import AppliedTables
from lanyinglog.log.topic_index.listing import LogView
from lanyinglog.log.topic_index.topic_count import LogCounts
from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine.eras import elections
from lanyinglog.machine.logs import LogTable
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.machine.state_part import RunLocation
from lanyinglog.store.backup import Manifest
from lanyinglog.store.layout import Identity
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.raw_backup import RawManifest
from lanyinglog.store.types import Writes

_READ_BYTES = 4 << 20


class BackupContents(NamedTuple):
    """What a replay finds in the backup of one log. ``summary`` has fields of the manifest."""

    summary: dict[str, int]
    logs: LogTable
    push: RestoredPush
    expiring_tables: Sequence[str]
    rules: Rules


def replay(directory: Path, identity: Identity, commit: int, *, with_topics: bool = True) -> BackupContents:
    """Replays the offline log in ``directory`` up to ``commit``. Writes no entry."""
    store = LmdbStore.open(directory, log=identity.log, node=identity.node, cluster=identity.cluster, create=False)
    try:
        machine, recent = state_at(store, commit)
        first_seq = max(machine.log_start.first_seq, store.start().seq + 1)
        found = {
            "first_seq": first_seq,
            "last_seq": machine.last_seq,
            "last_timestamp": machine.last_timestamp,
            "producers": len(machine.producers),
        }
        if with_topics:
            bounds, counts = (store.start().entry + 1, machine.applied, first_seq, machine.last_seq), LogCounts()
            for _ in counts.update(LogView(store, (), recent, *bounds, machine.purges.purged)):
                pass
            found["topics"] = counts.topics.count
        tables = AppliedTables(store, machine)
        expiring = [row.key for row in scan_table(tables, AGES_TABLE)]
        return BackupContents(found, machine.logs, RestoredPush.of(tables), expiring, machine.rules.rules)
    finally:
        store.close()


def state_at(store: LmdbStore, commit: int) -> tuple[StateMachine, dict[int, Sequence[RunLocation]]]:
    """The state after entry ``commit``, and the runs of the entries after the checkpoint."""
    machine = StateMachine()
    machine.load(store.applied(), store.each_row())
    recent: dict[int, Sequence[RunLocation]] = {}
    while machine.applied < commit:
        for entry in store.entries(machine.applied + 1, commit, bytes_max=_READ_BYTES):
            recent[entry.index] = machine.apply(entry.index, entry.command).runs
    return machine, recent


def finish_trim(store: LmdbStore, commit: int) -> None:
    """Deletes from a copy the entries that retention or compaction has passed, and cleans its blocks. A node does that
    a few at a time, and a leader waits for its followers, so it may still have had them.
    """
    machine, _ = state_at(store, commit)
    if machine.retained.first_entry <= store.bounds()[0] and not store.has_blocks():
        return
    hard = replace(store.hard_state(), commit=commit)
    store.write(Writes(hard_state=hard, checkpoint=machine.take_checkpoint()))
    trimmer = Trimmer(store=store, machine=machine)
    while (trim := trimmer.step(trimmer.goal(last_index=commit, held=None), bytes_added=0)) is not None:
        store.write(Writes(trim=trim))
    if trimmer.damage is not None:
        raise trimmer.damage
    clean_all(store, machine.retained)


def print_summary(
    manifests: Sequence[Manifest], about: dict[str, Any], began: float, form: str, *, with_source: bool = False
) -> None:
    """Prints what a backup or restore holds: one JSON object for each log, or a text. ``with_source`` adds the old
    cluster and node.
    """
    seconds = round(time.monotonic() - began, 2)
    if not output.is_table(form):
        for manifest in manifests:
            source = {"from_cluster": manifest.cluster, "from_node": manifest.node} if with_source else {}
            output.print_json({**asdict(manifest), **about, **source, "seconds": seconds})
        return
    what, where = next(iter(about.items()))
    manifest, size = manifests[0], sum(part.bytes for part in manifests)
    output.echo(f"{what} {where}: {size:,} bytes in {seconds} s, every entry checked")
    if "cluster" in about:
        output.echo(f"  created: {about['directory']}, cluster {about['cluster']}")
    if len(manifests) > 1:
        output.echo(f"  from: cluster {manifest.cluster}, {manifest.made}")
        for part in manifests:
            output.echo(f"  log {part.log}, from {part.node}: {part.bytes:,} bytes; messages: {_messages(part)}")
        return
    of_log = "" if manifest.log == MAIN else f"log {manifest.log} at "
    output.echo(f"  from: {of_log}node {manifest.node} of cluster {manifest.cluster}, {manifest.made}")
    output.echo(f"  messages: {_messages(manifest)}")
    output.echo(f"  entries: {manifest.first:,} to {manifest.commit:,}, term {elections(manifest.term)}")
    output.echo(f"  topics: {manifest.topics:,}; producers remembered: {manifest.producers:,}")


def print_raw_summary(manifests: Sequence[Manifest | RawManifest], target: Path, began: float, form: str) -> None:
    """Prints the summary of a raw backup, and a warning that it is raw. The JSON has the fields of `print_summary`,
    with null for what is not known.
    """
    seconds = round(time.monotonic() - began, 2)
    unknown = dict.fromkeys(field.name for field in fields(Manifest))
    for manifest in manifests:
        if output.is_table(form):
            output.echo(f"backup {target}: log {manifest.log}, from {manifest.node}: {manifest.bytes:,} bytes")
        else:
            output.print_json({**unknown, **asdict(manifest), "backup": str(target), "seconds": seconds})
    output.warn(
        "the nodes run a later release, so this is a raw backup: it is not fully checked, and may hold what retention"
        " has passed. Upgrade this program: see docs/backup.md#raw-backups",
        form=form,
    )


def _messages(manifest: Manifest) -> str:
    last = "none" if not manifest.last_seq else f"seq {manifest.first_seq:,} to {manifest.last_seq:,}"
    return f"{last}; newest: {output.local_time(manifest.last_timestamp)}"
