"""Planted defects in the write-ahead log, whose records belong to the log until a transaction has absorbed them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from lanyinglog.store import wal
from lanyinglog.store.state import LogState
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.wal import Wal, WalPosition
from simulator.defects import Change, Crash, defect
from simulator.defects.raft import EqualsAnything


@defect("a transaction omits the entries in the WAL", caught_by=[Crash("after entry")])
def forgets_the_wal() -> Sequence[Change]:
    return [(StoredLog, "_with_unfolded", lambda self, writes: writes)]


@defect("records in the wal count although a transaction has replaced their entries", caught_by=["a node starts"])
def old_records_count() -> Sequence[Change]:
    return [(WalPosition, "of", classmethod(lambda cls, state: cls(0, 0)))]


@defect("after a restart, new records are written over those that are still needed", caught_by=["a node starts"])
def overwrites_records() -> Sequence[Change]:
    original = wal.read

    def read(directory: str, content: bytes | None, stored: LogState) -> wal.RecoveredWal:
        return original(directory, content, stored)._replace(at=0, number=0)

    return [(wal, "read", read)]


@defect("after a restart, a vote that only the wal has is forgotten", caught_by=["one vote a term"])
def forgets_votes() -> Sequence[Change]:
    original = wal.read

    def read(directory: str, content: bytes | None, stored: LogState) -> wal.RecoveredWal:
        found = original(directory, content, stored)
        hard = replace(stored.hard, commit=found.state.hard.commit)
        return found._replace(state=found.state._replace(hard=hard))

    return [(wal, "read", read)]


@defect("a torn record is taken for a whole one", caught_by=["a node starts"])
def torn_records_count() -> Sequence[Change]:
    crc = wal.google_crc32c

    class Blind:
        value = staticmethod(crc.value)

        @staticmethod
        def extend(before: int, data: bytes) -> Any:
            return EqualsAnything(crc.extend(before, data))

    return [(wal, "google_crc32c", Blind)]


@defect("a full WAL wraps around", caught_by=["a node starts"])
def runs_over_its_end() -> Sequence[Change]:
    original = Wal.append

    def append(self: Any, *given: Any, **named: Any) -> bool:
        if self._at + 4 * wal.BLOCK_BYTES > self._size:
            self._at = 0
        return original(self, *given, **named)

    return [(Wal, "append", append)]
