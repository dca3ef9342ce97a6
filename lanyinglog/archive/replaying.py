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
from lanyinglog.log.cleaner import drop_trimmed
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
        if self.time is not None and base.timestamp > self.time:
            return False
        return self.seq is None or base.last_seq <= self.seq

    def excludes(self, timestamp: int) -> bool:
        """Whether the log ends before an entry with ``timestamp``."""
        return self.time is not None and timestamp > self.time

    def __str__(self) -> str:
        if self.time is not None:
            return utc_time(self.time)
        if self.seq is not None:
            return f"seq {self.seq}"
        return "its end"


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """A log that is complete up to ``time``. If its timestamps are ahead, that is only the time of the upload."""

    folder: Folder
    commit: int
    time: int
    is_ahead: bool
    routes: Routes


def rebuild(folder: Folder, cut: Cut, directory: Path, progress: Progress) -> Rebuilt:
    """Writes the log into the new ``directory``. An older base replaces a damaged one. Raises `NotRestorable`."""
    for base in folder.newest_bases():
        if not cut.follows(base):
            continue
        if _download(folder, base, directory, progress):
            with opened(directory) as store:
                copy = GrowingCopy(store, base.commit)
                # After its last message, a base may have the very purge that is to be undone.
                if copy.machine.last_seq != cut.seq or base.timestamp <= copy.machine.last_timestamp:
                    entries = folder.entries_after(copy.machine.applied, cut.time or 0)
                    return _advance(copy, entries, folder, base, cut, progress)
        shutil.rmtree(directory)
    if folder.log != MAIN and cut.time:
        rebuilt = _rebuild_from_start(folder, cut, directory, progress)
        if rebuilt is not None:
            return rebuilt
    raise NotRestorable(f"the log {folder.log} has no usable base from before {cut}")


def opened(directory: Path) -> closing[LmdbStore]:
    """Opens the verified copy of a log in ``directory``."""
    identity, _ = backup.peek(directory)
    return closing(LmdbStore.open(directory, **asdict(identity), create=False))


def _rebuild_from_start(folder: Folder, cut: Cut, directory: Path, progress: Progress) -> Rebuilt | None:
    """Rebuilds a log from its entry 1, for a cut before its first base. Returns None if that base can't supply the
    first entries.

    A new log gets its first base some seconds after its creation. That base still has the entries in between.
    """
    with tempfile.TemporaryDirectory(dir=directory.parent) as scratch:
        if not folder.bases:
            return None
        base = folder.bases[0]
        source = Path(scratch, "base")
        if not _download(folder, base, source, progress):
            return None
        with opened(source) as later:
            first_index, _ = later.bounds()
            if first_index != 1:
                return None
            stored = ((later.entry(index), base.made) for index in range(1, base.commit + 1))
            with closing(LmdbStore.open(directory, **asdict(later.identity))) as store:
                entries = chain(stored, folder.entries_after(base.commit))
                return _advance(GrowingCopy(store, 0), entries, folder, base, cut, progress)


def _download(folder: Folder, base: Base, directory: Path, progress: Progress) -> bool:
    """Downloads ``base`` into the new ``directory``, and returns whether it is intact."""
    directory.mkdir(mode=0o700)
    try:
        with backup.files_in(directory) as write:
            for number, file in enumerate(base.parts):
                progress(f"log {folder.log}: part {number + 1:,} of {len(base.parts):,} of its base")
                content, _ = read_object(folder.store, folder.path + base.part_name(number))
                write(file, content)
                del content  # before the next part is read
        progress(f"log {folder.log}: checking its base")
        backup.check_copy(directory, source=folder.path + base.name)
        _, state = backup.peek(directory)
        if state.installing:
            raise NotRestorable(f"{folder.path}{base.name} was copied while a snapshot replaced it")
    except backup.DamagedBackup as error:
        folder.leave_out(base.key, error)
        return False
    return True


def _advance(
    copy: GrowingCopy, entries: Iterable[tuple[Entry, int]], folder: Folder, base: Base, cut: Cut, progress: Progress
) -> Rebuilt:
    machine = copy.machine
    progress(f"log {folder.log}: reading the entries after its base")
    if machine.applied >= base.through:
        timestamp = base.timestamp
    else:
        timestamp = machine.last_timestamp
    uploaded = base.made
    is_reached = machine.last_seq == cut.seq
    if is_reached:
        entries = ()
    for entry, entry_uploaded in entries:
        own = parse_entry(entry.command).timestamp  # also of a purge, unlike the machine's; 0 for a no-op
        if cut.excludes(own):
            complete = max(timestamp, folder.confirmed_until(machine.applied))
            _check_clock(folder, cut, machine, complete, own - entry_uploaded)
            is_reached = True
            break
        copy.append(entry)
        if own:
            timestamp, uploaded = own, entry_uploaded
        if not copy.pending:
            progress(f"log {folder.log}: entry {entry.index:,}, of {utc_time(timestamp)}")
        if cut.seq is not None and machine.last_seq >= cut.seq:
            is_reached = True
            break
    is_ahead = timestamp > uploaded + AHEAD_NS
    if is_ahead:
        time = uploaded
    else:
        time = timestamp
    if not is_reached:
        time = max(time, folder.confirmed_until(machine.applied))
        _check_end(folder, cut, machine, time)
    copy.flush()
    return Rebuilt(folder, machine.applied, cut.time or time, is_ahead, machine.logs.routes)


def _check_end(folder: Folder, cut: Cut, machine: StateMachine, complete: int) -> None:
    """Raises `NotRestorable` if the entries have run out too early for ``cut``. ``machine`` has applied them all, and
    they are complete up to the time ``complete``.
    """
    lacks_entries = machine.applied < folder.last_known()
    if cut == Cut() and not lacks_entries:
        return
    if cut.time is not None and cut.time <= complete:
        return
    if lacks_entries:
        why = f"entry {machine.applied + 1:,} is missing"
    else:
        why = "the archive ends"
    raise NotRestorable(f"the log {folder.log} does not reach {cut}: {why} after seq {machine.last_seq}")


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


class GrowingCopy:
    """A copy of a log to which entries are appended and applied, as its node did. It also trims as that did, and so
    needs no more disk.
    """

    def __init__(self, store: LmdbStore, commit: int) -> None:
        self._store, self.machine = store, StateMachine()
        self.pending: list[Entry] = []
        self._pending_bytes = 0
        store.fold()
        commit = max(commit, store.hard_state().commit, store.applied())
        _, last_index = store.bounds()
        if last_index > commit:  # a later leader may have replaced these entries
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
        store = self._store
        applied = self.machine.applied
        before = store.hard_state()
        if applied == store.applied():
            return
        if self.pending and self.pending[-1].term > before.term:
            hard = HardState(self.pending[-1].term, None, applied)
        else:
            hard = HardState(before.term, before.vote, applied)
        store.write(Writes(entries=self.pending, hard_state=hard, checkpoint=self.machine.take_checkpoint()))
        self.pending, self._pending_bytes = [], 0
        self._trimmer.checkpointed(applied, self.machine.retained)
        goal = self._trimmer.goal(last_index=applied, held=None)
        while (trim := self._trimmer.step(goal, bytes_added=CHECKPOINT_BYTES)) is not None:
            store.write(Writes(trim=trim))
        drop_trimmed(store, self.machine.retained)
