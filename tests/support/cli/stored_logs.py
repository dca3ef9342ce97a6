"""Writes the log of the stopped node n3 of the cluster ``shop``, for the commands that work on data directories."""

from contextlib import closing

from lanyinglog.machine import commands
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.types import Entry, HardState, Writes, entry_crc

TERM = 3


def write_log(directory, *changes, commit=0):
    """``commit`` counts from the end."""
    bodies = [commands.NO_OP, *(commands.encode_entry(at, [change]) for at, change in enumerate(changes, 1))]
    entries = [Entry(index, TERM, body, entry_crc(index, TERM, body)) for index, body in enumerate(bodies, 1)]
    with closing(LmdbStore.open(directory, log=directory.name, node="n3", cluster="shop")) as store:
        store.write(Writes(entries=entries, hard_state=HardState(TERM, None, len(entries) + commit), joined=True))
