"""The runs of a log's entries by their indexes, whether the entries are still stored or were compacted into blocks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter

from lanyinglog.machine.state_machine import locate_runs
from lanyinglog.machine.state_part import RunLocation
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Boundary

ENTRY_POSTINGS = 16
POSTING_BYTES = 2_048
"""Reading an entry counts as this many postings of work, and one more for this many of its bytes."""


def stored_runs(store: StoredLog, index: int) -> tuple[Sequence[RunLocation], int]:
    """The runs of a stored entry, and the work of reading them. `KeyError` if it is gone, or `CorruptEntry`."""
    record = store.record(index)
    command = store.entry(index).command if record.count else b""
    runs = locate_runs(command, record)
    return runs, len(runs) + ENTRY_POSTINGS + len(command) // POSTING_BYTES


def runs_of(store: StoredLog, entries: range) -> Iterator[tuple[int, Sequence[RunLocation], int]]:
    """Yields the index of each of ``entries``, its runs, and the work of reading them. Raises `CorruptEntry`.

    Trimmed entries are left out. A compacted one has only the runs that remain, perhaps in several parts, and their
    locations say only how long they are.
    """
    index = entries.start
    while index < entries.stop:
        try:
            runs, work = stored_runs(store, index)
        except KeyError:
            with store.blocks() as blocks:
                stop = min(entries.stop, max(index + 1, blocks.state.first))
            yield from _compacted_runs(store, range(index, stop))
            index = stop
        else:
            yield index, runs, work
            index += 1


def _compacted_runs(store: StoredLog, entries: range) -> Iterator[tuple[int, Sequence[RunLocation], int]]:
    after = start_of_entry(store, entries.start).seq
    while True:
        # Blocks may be rewritten between two steps, so each is found by the seq at which the last one ended.
        with store.blocks() as blocks:
            after = max(after, blocks.state.start.seq)
            if after >= blocks.state.base_seq:
                return
            block = blocks.readable(after + 1)
        for index, runs in groupby((run for run in block.runs() if run.last_seq > after), attrgetter("entry")):
            if index >= entries.stop:
                return
            found = [(run.topic, run.first_seq, run.timestamp, run.messages, 0, len(run.encoded)) for run in runs]
            if index >= entries.start:
                yield index, found, len(found) + 1
        after = block.end.seq


def start_of_entry(store: StoredLog, index: int) -> Boundary:
    """The place just before the first readable message of the applied entries from ``index`` on."""
    with suppress(KeyError):
        record = store.record(index)
        return Boundary(record.first_seq - 1, index - 1, record.timestamp - bool(record.count))
    with store.blocks() as blocks:
        state = blocks.state
        first = blocks.first_where(lambda end: end.entry >= index)
        for block in () if first is None else blocks.following(first.after, state.base_seq):
            for run in block.runs():
                if run.entry >= index and run.first_seq <= state.base_seq:
                    return Boundary(run.first_seq - 1, index - 1, run.timestamp - 1)
        return Boundary(state.base_seq, index - 1, state.base_timestamp)
