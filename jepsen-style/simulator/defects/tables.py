"""Planted defects in tables and watches."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any

from lanyinglog.client.tables import watch
from lanyinglog.format.results import Stored
from lanyinglog.log.tables.applied import AppliedTables
from lanyinglog.log.tables.expiry import ExpiryScan, RowExpiry
from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.machine.tables import parse_changes
from lanyinglog.store import layout
from lanyinglog.store.table_rows import ROWS_FROM, SIZES_FROM
from lanyinglog.store.types import Trim
from simulator.defects import Change, before, defect
from simulator.memory_store import MemoryStore


@defect(
    "a snapshot restores the base of tables, but not their current rows",
    caught_by=["state-machine safety", "table equals fold"],
)
def snapshot_lacks_rows() -> Sequence[Change]:
    install_step = MemoryStore.install_step

    def without_tables(self: MemoryStore) -> bool:
        was_installing, has_more = self.installing(), install_step(self)
        if was_installing and not has_more:
            rows = self.disk.tables[layout.ROWS]
            lost = [key for key in rows if key >= SIZES_FROM]
            for key in lost:
                del rows[key]
            self._state = self.disk.state = self.disk.state._replace(rows=self.disk.state.rows - len(lost))
            self._folded()
        return has_more

    return [(MemoryStore, "install_step", without_tables)]


@defect("a trim leaves deleted rows in the base", caught_by=["table equals fold"])
def base_forgets_deletes() -> Sequence[Change]:
    step = Trimmer.step

    def puts_only(self: Trimmer, goal: int, *, bytes_added: int) -> Trim | None:
        if (trim := step(self, goal, bytes_added=bytes_added)) is None:
            return None
        rows = {key: row for key, row in trim.rows.items() if row is not None or key < ROWS_FROM}
        return dataclasses.replace(trim, rows=rows)

    return [(Trimmer, "step", puts_only)]


@defect(
    "a read overlays what is unwritten at its end, and misses a checkpoint in between", caught_by=["table equals fold"]
)
def overlay_misses_a_checkpoint() -> Sequence[Change]:
    overlay = AppliedTables.overlay

    def from_now(self: AppliedTables, query: Any, stored: Any, since: Any, owner: bytes | None = None) -> Any:
        return overlay(self, query, stored, self.unwritten, owner)

    return [(AppliedTables, "overlay", from_now)]


@defect("a batch that is sent again changes its rows again", caught_by=["table equals fold"])
def duplicates_change_rows() -> Sequence[Change]:
    apply = StateMachine._apply_messages

    def apply_again(self: StateMachine, index: int, entry: bytes, command: Any, *others: Any) -> Any:
        result = apply(self, index, entry, command, *others)
        if isinstance(result, Stored) and result.duplicate:
            self.table_changes.apply(parse_changes(entry, command[2][2]), result)
        return result

    return [(StateMachine, "_apply_messages", apply_again)]


@defect("a watch follows the log from one seq too late", caught_by=["watch"])
def watch_starts_late() -> Sequence[Change]:
    subscribe = watch.Watch._subscribe

    async def late(self: watch.Watch) -> Any:
        self._scan.seqs[0] += 1
        try:
            return await subscribe(self)
        finally:
            self._scan.seqs[0] -= 1

    return [(watch.Watch, "_subscribe", late)]


@defect("a watch also returns the changes that a later page has covered", caught_by=["watch"])
def watch_goes_back() -> Sequence[Change]:
    return [(watch.ScanProgress, "lacks", lambda self, change: True)]


@defect("an expired row is deleted although it has been written again since it was read", caught_by=["never early"])
def expiry_ignores_new_writes() -> Sequence[Change]:
    conditions = ExpiryScan.conditions
    return [(ExpiryScan, "conditions", lambda self, rows: conditions(self, []))]


@defect("the age of a row is that of its timestamp by the present wall clock", caught_by=["never early"])
def expiry_trusts_the_clock() -> Sequence[Change]:
    def take_wall_time(self: RowExpiry, scan: ExpiryScan) -> None:
        self._ages._wall_ns = self._reader.wall_time().high_ns

    return [before(RowExpiry, "_expire_page", take_wall_time)]
