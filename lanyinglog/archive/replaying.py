"""Rebuilds one log from a base and the entries after it, up to a cut. Entries are whole, so no batch is cut."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import asdict, dataclass
from itertools import chain
from pathlib import Path

from lanyinglog.archive.catalog import Folder
from lanyinglog.archive.layout import AHEAD_NS, Base, NotRestorable, read_object
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.routes import MAIN, Routes
from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine.commands import parse_entry
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.store import backup
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Entry, HardState, Writes

CHECKPOINT_ENTRIES, CHECKPOINT_BYTES = 512, 8 << 20
Progress = Callable[[str], None]


class ClockAhead(NotRestorable):
    """A log's timestamps have run ahead of the archiver's clock, so no time says where to cut it."""


@dataclass(frozen=True, slots=True)
class Cut:
    """Where a rebuilt log ends: before the first entry that is later than ``time``, or after the one with ``seq``. With
    neither, it ends where the archive does.
    """

    time: int | None = None
    seq: int | None = None

    def follows(self, base: Base) -> bool:
        return (self.time is None or base.timestamp <= self.time) and (self.seq is None or base.last_seq <= self.seq)

    def __str__(self) -> str:
        return utc_time(self.time) if self.time is not None else "its end" if self.seq is None else f"seq {self.seq}"


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """A log that is complete up to ``time``. If its timestamps are ahead, that is only the time of the upload.
    ``last_timestamp`` is that of its last message.
    """

    folder: Folder
    commit: int
    time: int
    is_ahead: bool
    last_timestamp: int
    routes: Routes


def rebuild(folder: Folder, cut: Cut, directory: Path, progress: Progress) -> Rebuilt:
    """Writes the log into the new ``directory``. An older base replaces a damaged one. Raises `NotRestorable`."""
    for base in filter(cut.follows, folder.newest_bases()):
        if _download(folder, base, directory, progress):
            with _opened(directory) as store:
                copy = _Copy(store, base.commit)
                # After its last message, a base may have the very purge that is to be undone.
                if copy.machine.last_seq != cut.seq or base.timestamp <= copy.machine.last_timestamp:
                    entries = folder.entries_after(copy.machine.applied, cut.time or 0)
                    return _advance(copy, entries, folder, base, cut, progress)
        shutil.rmtree(directory)
    if folder.log != MAIN and cut.time and (rebuilt := _rebuild_from_start(folder, cut, directory, progress)):
        return rebuilt
    raise NotRestorable(f"the log {folder.log} has no usable base from before {cut}")


def _opened(directory: Path) -> closing[LmdbStore]:
    return closing(LmdbStore.open(directory, **asdict(backup.peek(directory)[0]), create=False))


def _rebuild_from_start(folder: Folder, cut: Cut, directory: Path, progress: Progress) -> Rebuilt | None:
    """Rebuilds a log from its entry 1, for a cut before its first base. Returns None if that base can't supply the
    first entries.

    A new log gets its first base some seconds after its creation. That base still has the entries in between.
    """
    with tempfile.TemporaryDirectory(dir=directory.parent) as scratch:
        for base in folder.bases[:1]:
            if not _download(folder, base, source := Path(scratch, "base"), progress):
                return None
            with _opened(source) as later:
                if later.bounds()[0] == 1:
                    stored = ((later.entry(index), base.made) for index in range(1, base.commit + 1))
                    with closing(LmdbStore.open(directory, **asdict(later.identity))) as store:
                        entries = chain(stored, folder.entries_after(base.commit))
                        return _advance(_Copy(store, 0), entries, folder, base, cut, progress)
    return None


def _download(folder: Folder, base: Base, directory: Path, progress: Progress) -> bool:
    """Downloads ``base`` into the new ``directory``, and returns whether it is intact."""
    directory.mkdir(mode=0o700)
    try:
        with backup.files_in(directory) as write:
            for number, file in enumerate(base.parts):
                progress(f"log {folder.log}: part {number + 1:,} of {len(base.parts):,} of its base")
                write(file, read_object(folder.store, folder.path + base.part_name(number))[0])
        progress(f"log {folder.log}: checking its base")
        backup.check_copy(directory, source=folder.path + base.name)
        if backup.peek(directory)[1].installing:
            raise NotRestorable(f"{folder.path}{base.name} was copied while a snapshot replaced it")
    except backup.DamagedBackup as error:
        folder.leave_out(base.key, error)
        return False
    return True


def _advance(
    copy: _Copy, entries: Iterable[tuple[Entry, int]], folder: Folder, base: Base, cut: Cut, progress: Progress
) -> Rebuilt:
    machine = copy.machine
    progress(f"log {folder.log}: reading the entries after its base")
    timestamp, uploaded = base.timestamp if machine.applied >= base.through else machine.last_timestamp, base.made
    is_reached = machine.last_seq == cut.seq
    for entry, entry_uploaded in () if is_reached else entries:
        own = parse_entry(entry.command).timestamp  # also of a purge, unlike the machine's; 0 for a no-op
        if is_reached := cut.time is not None and own > cut.time:
            _check_clock(
                folder, cut, machine, max(timestamp, folder.confirmed_until(machine.applied)), own - entry_uploaded
            )
            break
        copy.append(entry)
        if own:
            timestamp, uploaded = own, entry_uploaded
        if not copy.pending:
            progress(f"log {folder.log}: entry {entry.index:,}, of {utc_time(timestamp)}")
        if is_reached := cut.seq is not None and machine.last_seq >= cut.seq:
            break
    is_ahead = timestamp > uploaded + AHEAD_NS
    time = uploaded if is_ahead else timestamp
    if not is_reached:
        time, last = max(time, folder.confirmed_until(machine.applied)), folder.last_known()
        if not (machine.applied >= last if cut == Cut() else cut.time is not None and cut.time <= time):
            lacks = f"entry {machine.applied + 1:,} is missing" if machine.applied < last else "the archive ends"
            raise NotRestorable(f"the log {folder.log} does not reach {cut}: {lacks} after seq {machine.last_seq}")
    copy.flush()
    return Rebuilt(folder, machine.applied, cut.time or time, is_ahead, machine.last_timestamp, machine.logs.routes)


def _check_clock(folder: Folder, cut: Cut, machine: StateMachine, complete: int, ahead: int) -> None:
    """Raises `ClockAhead` if the cut is after the time ``complete``, and the next entry's timestamp is too far
    ``ahead`` of its upload. Such an entry may really have come at any time after ``complete``.
    """
    if ahead > AHEAD_NS and (cut.time or 0) > complete:
        error = ClockAhead(
            f"after seq {machine.last_seq}, the timestamps of the log {folder.log} are {ahead / 1e9:,.0f} s ahead of"
            f" the archiver's clock, so they do not tell what came before {cut}"
        )
        error.advice = f"give --until {folder.log}:SEQ; the nearest time that works is {utc_time(complete)}"
        raise error


class _Copy:
    """A downloaded base to which entries are appended and applied, as its node did. It also trims as that did, and so
    needs no more disk.
    """

    def __init__(self, store: LmdbStore, commit: int) -> None:
        self._store, self.machine = store, StateMachine()
        self.pending: list[Entry] = []
        self._pending_bytes = 0
        store.fold()
        commit = max(commit, store.hard_state().commit, store.applied())
        if store.bounds()[1] > commit:  # a later leader may have replaced these entries
            store.write(Writes(truncate_from=commit + 1))
        self.machine.load(store.applied(), store.each_row())
        self._trimmer = Trimmer(store=store, machine=self.machine)
        for index in range(store.applied() + 1, commit + 1):
            self.machine.apply(index, store.entry(index).command)

    def append(self, entry: Entry) -> None:
        self.machine.apply(entry.index, entry.command)
        self.pending.append(entry)
        self._pending_bytes += len(entry.command)
        if len(self.pending) >= CHECKPOINT_ENTRIES or self._pending_bytes >= CHECKPOINT_BYTES:
            self.flush()

    def flush(self) -> None:
        store, applied, before = self._store, self.machine.applied, self._store.hard_state()
        if applied == store.applied():
            return
        term = max([before.term, *(one.term for one in self.pending[-1:])])
        hard = HardState(term, before.vote if term == before.term else None, applied)
        store.write(Writes(entries=self.pending, hard_state=hard, checkpoint=self.machine.take_checkpoint()))
        self.pending, self._pending_bytes = [], 0
        self._trimmer.checkpointed(applied, self.machine.log_start.first_index)
        goal = self._trimmer.goal(last_index=applied, held=None)
        while (trim := self._trimmer.step(goal, bytes_added=CHECKPOINT_BYTES)) is not None:
            store.write(Writes(trim=trim))
