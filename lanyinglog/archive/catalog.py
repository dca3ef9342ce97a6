"""What an archive has, and which times that covers. It is all found by listing: there is no index to go wrong."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

from lanyinglog.archive.layout import AHEAD_NS, MANIFEST, Base, Confirmation, EntryRange, NotRestorable, read_object
from lanyinglog.archive.object_store import ObjectStore
from lanyinglog.format.positions import LOG_PATTERN
from lanyinglog.machine.commands import parse_entry
from lanyinglog.store.entry_stream import unpack_entries
from lanyinglog.store.types import Entry

_NUMBERS = re.compile(r"/([0-9]{20})-([0-9]{20})$")


class Coverage(NamedTuple):
    """The times from ``start`` to ``end`` can be restored, and the seqs after ``after_seq``. The entries end at index
    ``last``. ``ahead`` is how far the last timestamp is ahead of its upload, or 0.
    """

    start: int
    end: int
    after_seq: int
    last: int
    ahead: int


def numbers_in(name: str) -> tuple[int, int] | None:
    """Those of an `EntryRange` or a `Confirmation`."""
    found = _NUMBERS.search(name)
    return None if found is None else (int(found[1]), int(found[2]))


def all_folders(store: ObjectStore) -> list[Folder]:
    logs = sorted(one for one in store.folders("") if re.fullmatch(f"main/|{LOG_PATTERN}-[0-9a-f]+/", one))
    return [Folder(store, one) for log in logs for one in store.folders(log) if re.search("/[0-9a-f]{8}/$", one)]


class Folder:
    """One era of one log. Each kind of object is listed on first use. What proves unreadable is then left out, and
    named in ``damage``.
    """

    def __init__(self, store: ObjectStore, path: str) -> None:
        self.store, self.path = store, path
        named, self.era, _ = path.split("/")
        self.log = named.rpartition("-")[0] or named
        self.damage: list[str] = []
        self.listed_bytes = 0
        self._named_index = 0  # the highest in the name of a finished base, or of entries that were left out
        self.bases: list[Base] = []
        """The complete ones, the oldest first."""
        self.newest: Base | None = None
        """The last manifest that could be read. It names the cluster, even if the base itself is damaged."""
        for base in sorted(store.folders(f"{path}base/")):
            self._add_base(base)

    def _names(self, folder: str) -> Iterator[str]:
        for one in self.store.objects(folder):
            self.listed_bytes += one.size
            yield one.name

    def _add_base(self, folder: str) -> None:
        if folder + MANIFEST not in (names := set(self._names(folder))):
            return
        self._named_index = max(self._named_index, (numbers_in(folder.rstrip("/")) or (0,))[0])
        try:
            base = self.newest = Base.decode(read_object(self.store, folder + MANIFEST)[0])
            for name in {self.path + base.part_name(at) for at in range(len(base.parts))} - names:
                raise NotRestorable(f"the object {name} is missing")
            self.bases.append(base)
        except NotRestorable as error:
            self.damage.append(error.message)

    def _numbered(self, kind: str) -> Iterator[tuple[int, int]]:
        return filter(None, map(numbers_in, self._names(f"{self.path}{kind}/")))

    @cached_property
    def confirmations(self) -> list[Confirmation]:
        return sorted(map(Confirmation._make, self._numbered("confirmed")))

    @cached_property
    def ranges(self) -> list[EntryRange]:
        """Those that follow any of `bases`."""
        _ = self.confirmations  # first, or one from a running archiver would seem to lack its entries
        after = min((base.commit for base in self.bases), default=0)
        return sorted(EntryRange(*one) for one in self._numbered("entries") if one[1] > after)

    def last_known(self) -> int:
        """The highest index that anything here names, also what is damaged."""
        indexes = [one.last for one in self.ranges] + [one.commit for one in self.confirmations[-1:]]
        return max([self._named_index, *indexes])

    def reach(self, index: int) -> int:
        """Where the entries after ``index`` end, or have their first gap."""
        for first, last in self.ranges:
            if first > index + 1:
                break
            index = max(index, last)
        return index

    def entries_after(self, index: int) -> Iterator[tuple[Entry, int]]:
        """Each entry up to the first gap, and when it was uploaded. An overlapping copy replaces a damaged object."""
        for one in [one for one in self.ranges if one.last > index]:
            if one.first > index + 1:
                return
            for entry, uploaded in self._read(one) if one.last > index else ():
                if entry.index > index:
                    index = entry.index
                    yield entry, uploaded

    def _read(self, entries: EntryRange) -> Iterator[tuple[Entry, int]]:
        try:
            packed, uploaded = read_object(self.store, self.path + entries.name)
            yield from ((entry, uploaded) for entry in unpack_entries(packed, entries.first))
        except (NotRestorable, ValueError) as error:
            self.ranges.remove(entries)
            self._named_index = max(self._named_index, entries.last)
            self.damage.append(str(error))

    def confirmed_until(self, index: int) -> int:
        """The time up to which the entries through ``index`` are known to be all, or 0."""
        return max((one.time for one in self.confirmations if one.commit <= index), default=0)

    def coverage(self) -> list[Coverage]:
        """The periods that can be restored, the oldest first. It reads only the last object of each."""
        found: list[Coverage] = []
        for base in self.bases:
            if found and base.commit <= found[-1].last:
                continue
            last, timestamp, uploaded = self._end_after(base)
            if last >= base.through:
                ahead = timestamp - uploaded if timestamp > uploaded + AHEAD_NS else 0
                end = max(self.confirmed_until(last), uploaded if ahead else timestamp)
                found.append(Coverage(base.timestamp, end, base.last_seq, last, ahead))
        return found

    def _end_after(self, base: Base) -> tuple[int, int, int]:
        """The index, timestamp and time of upload of the last entry that can be reached from ``base``."""
        while (last := self.reach(base.commit)) > base.commit:
            final, newest = next(one for one in reversed(self.ranges) if one.last == last), (base.timestamp, base.made)
            for entry, uploaded in self._read(final):
                if timestamp := parse_entry(entry.command).timestamp:
                    newest = timestamp, uploaded
            if final in self.ranges:
                return last, *newest
        return last, base.timestamp, base.made
