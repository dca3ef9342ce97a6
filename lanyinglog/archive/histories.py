"""Chooses among the histories in an archive. Each era of each cluster is one, and has a folder of ``main``."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.archive.catalog import Folder, all_folders
from lanyinglog.archive.layout import NotRestorable
from lanyinglog.archive.object_store import ObjectStore
from lanyinglog.errors import ConfigError
from lanyinglog.format.routes import MAIN


def archived_folders(store: ObjectStore) -> list[Folder]:
    """All folders of the archive that have objects. Raises `NotRestorable` if there is none."""
    folders = []
    for folder in all_folders(store):
        if next(store.objects(folder.path), None) is not None:  # some stores keep empty folders
            folders.append(folder)
    if folders:
        return folders
    error = NotRestorable(f"there is no archive in {store.address}")
    error.advice = "check the address; archive run creates an archive"
    raise error


def cluster_eras(folder: Folder) -> list[str]:
    """The eras that ``main`` had while ``folder`` was written, the oldest first, as far as they are known."""
    if folder.newest is None:
        return [folder.era]
    return folder.newest.eras


def is_related(folder: Folder, other: Folder) -> bool:
    """Whether both are of one cluster, or of clusters that were restored from it."""
    return not set(cluster_eras(folder)).isdisjoint(cluster_eras(other))


def choose_main(folders: Sequence[Folder], *, era: str | None, time: int | None, by_seq: bool) -> Folder:
    """Chooses the folder of ``main`` to restore from: that of the history that has a log of ``era``, or else is nearest
    to ``time``, or else is the newest. A seq says nothing about which is meant. Raises `ConfigError` if several fit.
    """
    mains = [folder for folder in folders if folder.log == MAIN]
    if era is not None:
        named = {cluster_eras(folder)[-1] for folder in folders if folder.era == era}
        fitting = [main for main in mains if main.era in named]
        if not fitting:
            raise ConfigError(f"--era {era}: the archive has only {', '.join(main.era for main in mains)}")
        return fitting[0]
    if not mains:
        raise NotRestorable(f"{folders[0].store.address} lacks the log main")
    if len(mains) > 1 and time is not None:
        mains = _nearest(mains, time)
    elif len(mains) > 1 and not by_seq:
        mains = _newest(mains)
    return only(mains)


def _nearest(mains: list[Folder], time: int) -> list[Folder]:
    distances: dict[Folder, int] = {}
    for main in mains:
        periods = main.coverage()
        if periods:
            distances[main] = min(max(0, period.start - time, time - period.end) for period in periods)
    if not distances:
        return mains
    least = min(distances.values())
    return [main for main, distance in distances.items() if distance == least]


def _newest(mains: list[Folder]) -> list[Folder]:
    """Returns the newest of the histories ``mains``, and any that has gone on beside it. It also returns those of other
    clusters, however old: nodes that have lost their disks come back as a new, empty one.
    """
    if not all(main.base_names and main.newest for main in mains):
        return mains
    newest = max(mains, key=lambda main: main.base_names[0].made)
    began = newest.base_names[0].made
    return [main for main in mains if main is newest or not is_related(main, newest) or main.end() >= began]


def only(folders: Sequence[Folder]) -> Folder:
    if len(folders) > 1:
        options = []
        for folder in folders:
            option = f"--era {folder.era}"
            if folder.newest is not None:
                option += f" (cluster {folder.newest.cluster})"
            options.append(option)
        error = ConfigError(f"several eras of the log {folders[0].log} fit: give {' or '.join(options)}")
        error.advice = "archive info shows the times of each"
        raise error
    return folders[0]
