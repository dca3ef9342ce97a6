"""Deletes what no time since a cutoff needs. It may be interrupted, and several archivers may do it at once.

Only an archiver whose cluster has a leader prunes, and only that cluster's history. So the last state of a dead cluster
stays, and so does that of a log which has lost its quorum. It writes nothing, and so works in a store that is full.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import islice

from lanyinglog.archive.catalog import Folder, all_folders, numbers_in
from lanyinglog.archive.layout import MANIFEST, NS, BaseName
from lanyinglog.archive.object_store import ArchiveUnavailable, ObjectStore
from lanyinglog.format.routes import MAIN
from lanyinglog.store.backup import PARTIAL

ABANDONED_S = 3_600
"""An upload that has not advanced for this long is that of a killed archiver."""
_DELETES_MAX = 1_000
_AFTER_NUMBERS = "0000001"
"""Indexes have more leading zeros than this, and the random names of partial files have fewer."""


def prune(store: ObjectStore, *, eras: Collection[str], live: Collection[str], cutoff: int, now: int) -> int:
    """Deletes the cluster's objects that no restore to a time since ``cutoff`` needs, and returns their number.
    ``eras`` are those of the cluster's ``main``. ``live`` has the folder of each archived log, or the folder above it
    while its present era is not archived yet.

    A folder in which the store fails does not keep the others from being pruned. The first error is raised in the end.
    """
    deleted = 0
    errors = []
    for folder in all_folders(store):
        try:
            if not _is_own(folder, eras, live):
                continue
            if not folder.path.startswith(tuple(live)) and _has_ended(folder, cutoff):
                deleted += _delete(store, _everything(folder))
            else:
                deleted += _delete(store, _obsolete(folder, cutoff, now / NS - ABANDONED_S))
        except ArchiveUnavailable as error:
            errors.append(error)
    if errors:
        raise errors[0]
    return deleted


def _is_own(folder: Folder, eras: Collection[str], live: Collection[str]) -> bool:
    """Whether ``folder`` belongs to the cluster with these ``eras``, and so may be pruned. If no manifest can be read,
    only the folder's name can tell. One without any manifest is of no use to anybody.
    """
    if folder.newest is not None:
        return not set(folder.newest.eras).isdisjoint(eras)
    if not folder.damage or folder.era in eras:
        return True
    if folder.log == MAIN:
        return False
    return any(_top_folder(path) == _top_folder(folder.path) for path in live)


def _top_folder(path: str) -> str:
    return path.partition("/")[0]


def _has_ended(folder: Folder, cutoff: int) -> bool:
    return all(stored.modified_s * NS < cutoff for stored in folder.store.objects(folder.path))


def _everything(folder: Folder) -> Iterator[str]:
    for base in folder.base_names:
        yield folder.path + base.name + MANIFEST
    for kind in ("entries/", "confirmed/", "base/"):
        for stored in folder.store.objects(folder.path + kind):
            yield stored.name


def _is_complete(folder: Folder, name: BaseName) -> bool:
    """Whether the base ``name`` has all its parts. A base in cold storage counts too, because it can be brought back.
    Its manifest can't say which parts it needs, but an interrupted deletion has taken the first.
    """
    if folder.complete_base(name):
        return True
    if name not in folder.cold:
        return False
    first = next(folder.store.objects(folder.path + name.name), None)
    return first is not None and "/00000000." in first.name


def _obsolete(folder: Folder, cutoff: int, abandoned_s: float) -> Iterator[str]:
    """Yields the names of the objects to delete: what precedes the newest complete base that is older than ``cutoff``,
    and unfinished uploads.
    """
    before_cutoff = sorted((name for name in folder.base_names if name.made < cutoff), key=lambda name: -name.made)
    oldest_kept = BaseName(0, 0)
    for name in before_cutoff:
        if _is_complete(folder, name):
            oldest_kept = name
            break
    old = [name for name in before_cutoff if name.made < oldest_kept.made]
    for name in old:  # first, so that nobody begins to read such a base
        yield folder.path + name.name + MANIFEST
    yield from _obsolete_parts(folder, old, abandoned_s)
    index = 0
    if oldest_kept.made:
        index = min(name.commit for name in folder.base_names if name.made >= oldest_kept.made)
    for last, object_name in _numbered(folder, "entries/", index):
        if last <= index:
            yield object_name
    for time, object_name in _numbered(folder, "confirmed/", index):
        if time >= oldest_kept.made:
            break
        yield object_name
    yield from _abandoned_files(folder, abandoned_s)


def _obsolete_parts(folder: Folder, old: Collection[BaseName], abandoned_s: float) -> Iterator[str]:
    """Yields the names of the parts of the ``old`` bases, and of unfinished ones not written since ``abandoned_s``."""
    for name in folder.base_names:
        if name not in old and folder.manifest(name) is not None:
            continue
        parts = list(folder.store.objects(folder.path + name.name))
        is_abandoned = all(part.modified_s < abandoned_s and not part.name.endswith(MANIFEST) for part in parts)
        if name in old or is_abandoned:
            for part in parts:
                yield part.name


def _abandoned_files(folder: Folder, abandoned_s: float) -> Iterator[str]:
    """Yields the names of the partial files of entries and confirmations that were written before ``abandoned_s``."""
    for kind in ("entries/", "confirmed/"):
        path = folder.path + kind
        for stored in folder.store.objects(path, path + _AFTER_NUMBERS):
            if stored.name.endswith(PARTIAL) and stored.modified_s < abandoned_s:
                yield stored.name


def _numbered(folder: Folder, kind: str, index: int) -> Iterator[tuple[int, str]]:
    """The second number and the name of each object whose first number is at most ``index``."""
    for stored in folder.store.objects(folder.path + kind):
        numbers = numbers_in(stored.name)
        if numbers is None:
            continue
        first, second = numbers
        if first > index:
            return
        yield second, stored.name


def _delete(store: ObjectStore, names: Iterable[str]) -> int:
    count = 0
    left = iter(names)
    while some := list(islice(left, _DELETES_MAX)):
        store.delete(some)
        count += len(set(some))
    return count
