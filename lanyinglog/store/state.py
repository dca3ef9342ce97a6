"""`LogState`, the metadata of a stored log, and the rules for changing it, shared by the real and simulated stores.

Every transaction writes the `LogState`. So bounds, hard state and applied index are one checksummed value, and are not
inferred from the keys present. A damaged or missing key shows as a hole inside the bounds.

Invariants, asserted by `advance`. A violation is a bug in the caller, and nothing is written.

1. Entries continue the log without a gap. Nothing at or below ``applied`` is ever truncated.
2. ``commit`` and ``applied`` never exceed the last entry (audit 9); ``applied`` and the term never decrease.
3. The log never begins after the applied index, it keeps two entries, and its start never moves back.
4. A snapshot replaces the log only when it is complete, and only if it goes beyond everything committed here.
5. Records continue without a gap up to ``applied``. Their seqs have no gaps (P2), and their messages' timestamps rise.
6. Blocks cover the seqs from the log's start to the base, or beyond it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from lanyinglog.store.types import (
    Boundary,
    Checkpoint,
    Entry,
    EntryRecord,
    HardState,
    SnapshotHead,
    Stage,
    Trim,
    Writes,
    entry_crc,
)


class Compacted(NamedTuple):
    """A log's ``blocks``, which take ``bytes`` and cover the seqs after ``start``, up to ``last_seq``.

    That is the base's last seq, or a later one once the blocks of a snapshot have begun to arrive. Blocks from other
    nodes lack only messages that were hidden or trimmed up to the entry ``peer_applied``.
    """

    start: Boundary
    last_seq: int
    blocks: int = 0
    bytes: int = 0
    peer_applied: int = 0


class LogState(NamedTuple):
    """The metadata of a stored log, which every transaction writes.

    ``first`` and ``last`` are indexes, and ``(1, 0)`` when the log is empty. ``record_timestamp`` is that of the
    newest record, ``last_timestamp`` that of the newest message (ns). ``rows`` and ``postings`` count what is stored.

    ``base_*`` are the numbers of the base (see `Trim`). ``staging`` is an arriving snapshot, of which ``staged_rows``
    are here. While it replaces the log, ``installing`` is true, and all numbers but ``hard`` and ``joined`` mean
    nothing. ``transaction`` is the LMDB transaction that wrote this state, or 0.
    """

    first: int = 1
    last: int = 0
    hard: HardState = HardState()
    applied: int = 0
    next_seq: int = 1
    record_timestamp: int = 0
    last_timestamp: int = 0
    rows: int = 0
    postings: int = 0
    base_seq: int = 0
    base_timestamp: int = 0
    base_rows: int = 0
    joined: bool = True
    staging: SnapshotHead | None = None
    staged_rows: int = 0
    installing: bool = False
    transaction: int = 0
    compacted: Compacted | None = None

    @property
    def start(self) -> Boundary:
        """The end of what the log's own limits have removed. The store has every readable message after it."""
        if self.compacted is None:
            return Boundary(self.base_seq, self.first - 1, self.base_timestamp)
        return self.compacted.start

    @property
    def blocks_end(self) -> int:
        """The seq after which the next block would begin."""
        return self.base_seq if self.compacted is None else self.compacted.last_seq

    @property
    def peer_applied(self) -> int:
        return 0 if self.compacted is None else self.compacted.peer_applied

    @property
    def base(self) -> SnapshotHead:
        return SnapshotHead(self.first, self.base_seq, self.base_timestamp, self.base_rows)


def advance(state: LogState, writes: Writes) -> LogState:
    """The state after ``writes``. Only the store can fill in the counts of rows and postings, and ``compacted``."""
    assert not state.installing, "a snapshot is being installed"
    applied_before = state.applied
    last = state.last
    if writes.truncate_from is not None:
        assert writes.truncate_from > state.applied, f"truncation from {writes.truncate_from}, applied {state.applied}"
        last = min(last, writes.truncate_from - 1)
    for entry in writes.entries:
        assert entry.index == last + 1, f"entry {entry.index} after entry {last}"
        last = entry.index
    hard = writes.hard_state or state.hard
    assert hard.term >= state.hard.term, f"term {hard.term} after term {state.hard.term}"
    # Clamped on write, not on read: later entries must not make a commit index beyond the log look valid.
    if hard.commit > last:
        hard = replace(hard, commit=last)
    state = state._replace(last=last, hard=hard, joined=(state.joined and not writes.rejoins) or writes.joined)
    for repair in writes.repairs:
        assert state.first <= repair.entry.index == repair.record.index <= state.applied, (
            f"{repair.entry.index} is repaired"
        )
        assert repair.entry.crc == entry_crc(repair.entry.index, repair.entry.term, repair.entry.command)
    if writes.checkpoint is not None:
        state = _advance_applied(state, writes.checkpoint)
    if writes.trim is not None:
        state = _advance_first(state, writes.trim, applied_before)
    if writes.stage is not None:
        state = _advance_staging(state, writes.stage)
    return state if writes.install is None else _begin_install(state, writes.install)


def _advance_first(state: LogState, trim: Trim, applied: int) -> LogState:
    # The checkpoint before this write counts, because the base is made from entries whose records are on disk.
    assert state.first <= trim.first <= min(applied, state.last - 1), (
        f"a trim to {trim.first}: entries {state.first} to {state.last}, applied {applied}"
    )
    if state.staging is not None and state.staging.first < trim.first:
        # The node has caught up without this snapshot, whose rows retention must not leave behind.
        state = state._replace(staging=None, staged_rows=0)
    return state._replace(first=trim.first, base_seq=trim.last_seq, base_timestamp=trim.last_timestamp)


def _advance_staging(state: LogState, stage: Stage) -> LogState:
    assert stage.restart or stage.head == state.staging, f"a part of {stage.head} comes behind {state.staging}"
    before = 0 if stage.restart else state.staged_rows
    return state._replace(staging=stage.head, staged_rows=before + len(stage.rows))


def _begin_install(state: LogState, entries: Sequence[Entry]) -> LogState:
    head = state.staging
    assert head is not None and state.staged_rows == head.rows, f"{state.staged_rows} rows of {head} are here"
    assert [entry.index for entry in entries] == [head.first, head.first + 1], "its first two entries go with it"
    assert all(entry.crc == entry_crc(entry.index, entry.term, entry.command) for entry in entries)
    assert max(entry.term for entry in entries) <= state.hard.term
    committed = max(state.hard.commit, state.applied)
    assert head.first + 1 > committed, f"a snapshot up to {head.first + 1}, committed is {committed}"
    return state._replace(installing=True)


def installed(state: LogState) -> LogState:
    """The state after an installation: as if the log had been trimmed to the snapshot and two entries."""
    head = state.staging
    assert state.installing and head is not None
    last = head.first + 1
    return LogState(
        first=head.first,
        last=last,
        hard=replace(state.hard, commit=last),
        applied=head.first - 1,
        next_seq=head.last_seq + 1,
        record_timestamp=head.last_timestamp,
        last_timestamp=head.last_timestamp,
        rows=head.rows,
        base_seq=head.last_seq,
        base_timestamp=head.last_timestamp,
        base_rows=head.rows,
        joined=state.joined,
        compacted=state.compacted,
    )


class StoredStart(NamedTuple):
    """The counters from which the next record continues. The names are those of `LogState`."""

    applied: int = 0
    next_seq: int = 1
    record_timestamp: int = 0
    last_timestamp: int = 0


def at_base(state: LogState) -> StoredStart:
    """The counters from which the first stored record continues."""
    return StoredStart(state.first - 1, state.base_seq + 1, state.base_timestamp, state.base_timestamp)


def _advance_applied(state: LogState, checkpoint: Checkpoint) -> LogState:
    applied = checkpoint.applied
    assert state.applied <= applied <= state.last, f"applied {applied}: was {state.applied}, last {state.last}"
    log_start = StoredStart(state.applied, state.next_seq, state.record_timestamp, state.last_timestamp)
    for record in checkpoint.records:
        problem = discontinuity(log_start, record)
        assert problem is None, problem
        log_start = follow(log_start, record)
    assert log_start.applied == applied, f"records up to {log_start.applied}, applied {applied}"
    return state._replace(**log_start._asdict())


def discontinuity(log_start: StoredStart, record: EntryRecord) -> str | None:
    """A message that says why ``record`` can't come next; None if it can."""
    index = log_start.applied + 1
    if record.index != index:
        return f"record {record.index} in the place of record {index}"
    if record.first_seq != log_start.next_seq:
        return f"record {index} starts at seq {record.first_seq}, not {log_start.next_seq}"
    if record.timestamp < log_start.record_timestamp:
        return f"record {index} has timestamp {record.timestamp}, the one before {log_start.record_timestamp}"
    if record.count and record.timestamp <= log_start.last_timestamp:
        return f"record {index} has timestamp {record.timestamp}, a message before it {log_start.last_timestamp}"
    return None


def follow(log_start: StoredStart, record: EntryRecord) -> StoredStart:
    last_timestamp = record.timestamp + record.count - 1 if record.count else log_start.last_timestamp
    return StoredStart(record.index, record.first_seq + record.count, record.timestamp, last_timestamp)
