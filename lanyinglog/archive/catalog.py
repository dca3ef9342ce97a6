"""What an archive has, and which times that covers. It is all found by listing: there is no index to go wrong.

A month of one log has half a million objects. So a `Folder` lists and reads only what it is asked for.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing, suppress
from copy import copy
from functools import cached_property
from itertools import tee
from typing import NamedTuple

from lanyinglog.archive.layout import (
    AHEAD_NS,
    MANIFEST,
    SKIPPED,
    Base,
    BaseName,
    Confirmation,
    EntryRange,
    NotRestorable,
    ObjectMissing,
    ObjectUnreadable,
    read_object,
)
from lanyinglog.archive.object_store import ArchiveRefused, ObjectInfo, ObjectStore
from lanyinglog.archive.read_ahead import read_ahead
from lanyinglog.format.positions import LOG_PATTERN
from lanyinglog.machine.commands import parse_entry
from lanyinglog.store.entry_stream import unpack_entries
from lanyinglog.store.types import Entry

_NUMBERS = re.compile(r"/([0-9]{20})-([0-9]{20})/?$")


class Coverage(NamedTuple):
    """One period of a log that can be restored.

    The times from ``start`` to ``end`` can be restored, and the seqs after ``after_seq``. The entries end at index
    ``last``. ``ahead`` is how far the last timestamp is ahead of its upload, or 0.
    """

    start: int
    end: int
    after_seq: int
    last: int
    ahead: int


class StoredRange(NamedTuple):
    first: int
    last: int
    size: int

    @property
    def name(self) -> str:
        return EntryRange(self.first, self.last).name


class _Listing(NamedTuple):
    """A listing of a folder's confirmations and entries, from the index ``since`` on. ``ranges`` is a `tee`: each copy
    begins anew, and no page is fetched twice, or before it is needed.
    """

    since: int
    confirmations: list[Confirmation]
    ranges: Iterator[StoredRange]


def numbers_in(name: str) -> tuple[int, int] | None:
    """The two numbers in the name of an `EntryRange`, a `Confirmation` or a `BaseName`. None for any other name."""
    found = _NUMBERS.search(name)
    if found is None:
        return None
    return int(found[1]), int(found[2])


def all_folders(store: ObjectStore) -> list[Folder]:
    folders = []
    for log_path in sorted(store.folders("")):
        if not re.fullmatch(f"main/|{LOG_PATTERN}-[0-9a-f]+/", log_path):
            continue
        for era_path in store.folders(log_path):
            if re.search("/[0-9a-f]{8}/$", era_path):
                folders.append(Folder(store, era_path))
    return folders


def is_skipped(store: ObjectStore, log_folder: str) -> bool:
    with suppress(ArchiveRefused):  # the marker exists, but is in cold storage
        return store.get(log_folder + SKIPPED) is not None
    return True


class Folder:
    """The archived bases and entries of one era of one log. What proves unreadable is left out from then on, and named
    in ``damage``.

    After `ArchiveUnavailable` its listings may be incomplete, so the caller needs a new one.
    """

    def __init__(self, store: ObjectStore, path: str) -> None:
        self.store, self.path = store, path
        named, self.era, _ = path.split("/")
        self.log = named.rpartition("-")[0] or named
        self.damage: list[str] = []
        self.cold: set[BaseName] = set()
        """The bases found so far that exist, and that the store refuses to read."""
        self.listed_bytes = 0
        self._manifests: dict[BaseName, Base | None] = {}
        self._parts: dict[BaseName, dict[str, int]] = {}
        self._left_out: set[BaseName | StoredRange] = set()
        self._listing: _Listing | None = None

    def _objects(self, folder: str, after: str = "") -> Iterator[ObjectInfo]:
        if after:
            after = self.path + after
        for stored in self.store.objects(self.path + folder, after):
            self.listed_bytes += stored.size
            yield stored

    def leave_out(self, damaged: BaseName | StoredRange, error: Exception) -> None:
        self._left_out.add(damaged)
        self.damage.append(str(error))
        if isinstance(damaged, BaseName) and isinstance(error, ObjectUnreadable):
            self.cold.add(damaged)

    # ------------------------------------------------------------------------------------------------------------ bases
    @cached_property
    def base_names(self) -> list[BaseName]:
        """The names of all bases, the oldest first, including those that are unfinished or damaged."""
        names = []
        for path in self.store.folders(f"{self.path}base/"):
            if numbers := numbers_in(path):
                names.append(BaseName(*numbers))
        return sorted(names)

    def manifest(self, name: BaseName) -> Base | None:
        if name not in self._manifests:
            self._manifests[name] = None
            try:
                with suppress(ObjectMissing):  # the base is unfinished
                    content, _ = read_object(self.store, self.path + name.name + MANIFEST)
                    self._manifests[name] = Base.decode(content)
            except NotRestorable as error:
                self.leave_out(name, error)
        return self._manifests[name]

    @property
    def newest(self) -> Base | None:
        """The last manifest that can be read. It names the cluster, even if the base itself is damaged."""
        for name in reversed(self.base_names):
            if base := self.manifest(name):
                return base
        return None

    def complete_base(self, name: BaseName) -> Base | None:
        """The base, if all its parts exist."""
        base = self.manifest(name)
        if base is not None and name not in self._parts:
            self._parts[name] = {part.name: part.size for part in self._objects(name.name)}
            wanted = {self.path + base.part_name(number) for number in range(len(base.parts))}
            if missing := wanted - self._parts[name].keys():
                self.leave_out(name, NotRestorable(f"the object {min(missing)} is missing"))
        if name in self._left_out:
            return None
        return base

    def newest_bases(self) -> Iterator[Base]:
        """Yields the complete bases, the newest first."""
        for name in reversed(self.base_names):
            if base := self.complete_base(name):
                yield base

    def _is_cold(self, base: Base) -> bool:
        """Whether ``base`` can't be read, as in cold storage. If so, it is left out from now on. This reads the largest
        part, because a rule that moves old objects to cold storage may spare small ones.
        """
        sizes = self._parts[base.key]
        largest = max(sizes, key=lambda part: sizes[part])
        try:
            read_object(self.store, largest)
        except NotRestorable as error:
            self.leave_out(base.key, error)
        return base.key in self._left_out

    @cached_property
    def _warm_bases(self) -> list[Base]:
        warm: list[Base] = []
        for name in self.base_names:
            base = self.complete_base(name)
            if base is None:
                continue
            if warm or not self._is_cold(base):  # after the first warm base, none is tested
                warm.append(base)
        return warm

    @property
    def bases(self) -> list[Base]:
        """All bases that can be used for a restore, the oldest first."""
        return [base for base in self._warm_bases if base.key not in self._left_out]

    # ---------------------------------------------------------------------------------------------------------- entries
    def confirmations_after(self, earlier: Confirmation) -> Iterator[Confirmation]:
        for stored in self._objects("confirmed/", earlier.name):
            if numbers := numbers_in(stored.name):
                yield Confirmation(*numbers)

    def _stored_ranges(self, since: int) -> Iterator[StoredRange]:
        for stored in self._objects("entries/", EntryRange(since, 0).name):
            if numbers := numbers_in(stored.name):
                yield StoredRange(*numbers, stored.size)

    def _listed(self, since: int | None = None) -> _Listing:
        """Returns a listing that reaches back to the index ``since`` at least, and makes a new one if the cached one
        does not. With None, any cached listing will do.
        """
        if self._listing is None or (since is not None and since < self._listing.since):
            since = since or 0
            # First, or one from a running archiver would seem to lack its entries.
            confirmations = list(self.confirmations_after(Confirmation(since, 0)))
            (ranges,) = tee(self._stored_ranges(since), 1)
            self._listing = _Listing(since, confirmations, ranges)
        return self._listing

    def last_uploaded(self) -> int:
        """The highest index that entries or confirmations name, even damaged ones."""
        _, confirmations, ranges = self._listed()
        last = max((entries.last for entries in copy(ranges)), default=0)
        if confirmations:
            last = max(last, confirmations[-1].commit)
        return last

    def last_known(self) -> int:
        """The highest index that entries, confirmations or the newest finished base name, even damaged ones."""
        newest_first = reversed(self.base_names)
        last = self.last_uploaded()
        for name in newest_first:
            if self.manifest(name) or name in self._left_out:
                return max(last, name.commit)
        return last

    def ranges_after(self, index: int, until: int = 0) -> Iterator[StoredRange]:
        """The objects that continue the log after ``index``, up to its end or first gap.

        The first may begin any distance before ``index``. So the listing begins one base earlier, and at the folder's
        start only if that leaves a gap, or if no confirmation says that nothing else came before the time ``until``.
        """
        earlier = max((name.commit for name in self.base_names if name.commit < index), default=0)
        for since in (earlier, 0):
            is_met = False
            for entries in copy(self._listed(since).ranges):
                if entries.first > index + 1:
                    break
                if entries.last >= index:
                    is_met = True
                if entries.last > index and entries not in self._left_out:
                    index = entries.last
                    yield entries
            if is_met and index >= self.last_uploaded() and self.confirmed_until(index) >= until:
                return

    def reach(self, index: int) -> int:
        """The last index that the stored entries after ``index`` reach without a gap."""
        return max((entries.last for entries in self.ranges_after(index)), default=index)

    def entries_after(self, index: int, until: int = 0) -> Iterator[tuple[Entry, int]]:
        """Yields each entry after ``index`` up to the first gap, with the time of its upload. An overlapping copy
        replaces a damaged object.
        """
        while True:
            with closing(read_ahead(self.store, self.path, self.ranges_after(index, until))) as objects:
                for entries, read in objects:
                    try:
                        packed, uploaded = read()
                        for entry in unpack_entries(packed, entries.first):
                            if entry.index > index:
                                index = entry.index
                                yield entry, uploaded
                    except (NotRestorable, ValueError) as error:
                        self.leave_out(entries, error)
                        break
                else:
                    return

    def confirmed_until(self, index: int) -> int:
        """The time up to which the entries through ``index`` are known to be all, or 0."""
        confirmations = self._listed().confirmations
        return max((confirmation.time for confirmation in confirmations if confirmation.commit <= index), default=0)

    # --------------------------------------------------------------------------------------------------------- coverage
    def coverage(self) -> list[Coverage]:
        """The periods that can be restored, the oldest first. It reads only the last object of each."""
        self._listed(0)
        found: list[Coverage] = []
        for base in self.bases:
            if found and base.commit <= found[-1].last:
                continue  # it is within the last period
            if period := self._period(base):
                found.append(period)
        return found

    def end(self) -> int:
        """The last time that can be restored, or 0."""
        for base in self.newest_bases():
            if period := self._period(base):
                return period.end
        return 0

    def _period(self, base: Base) -> Coverage | None:
        last, timestamp, uploaded = self._end_after(base)
        if last < base.through:
            return None
        if timestamp > uploaded + AHEAD_NS:
            ahead = timestamp - uploaded
            last_time = uploaded
        else:
            ahead = 0
            last_time = timestamp
        end = max(self.confirmed_until(last), last_time)
        return Coverage(base.timestamp, end, base.last_seq, last, ahead)

    def _end_after(self, base: Base) -> tuple[int, int, int]:
        """The index, timestamp and time of upload of the last entry that can be reached from ``base``."""
        while final := max(self.ranges_after(base.commit), key=lambda entries: entries.last, default=None):
            try:
                packed, uploaded = read_object(self.store, self.path + final.name)
                times = [parse_entry(entry.command).timestamp for entry in unpack_entries(packed, final.first)]
            except (NotRestorable, ValueError) as error:
                self.leave_out(final, error)
                continue
            for timestamp in reversed(times):
                if timestamp:  # a no-op has none
                    return final.last, timestamp, uploaded
            return final.last, base.timestamp, base.made
        return base.commit, base.timestamp, base.made
