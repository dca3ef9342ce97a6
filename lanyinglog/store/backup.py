"""Backup and restore: copies a log, whether or not its node is running, and makes the copy the data of a new cluster.

A backup is a directory with two files:

===============  =====================================================================================================
``data.mdb``     the node's LMDB environment, page by page, as it was between two transactions
``backup.json``  its origin and contents, how much is known to be committed, and the SHA-256 of ``data.mdb``
===============  =====================================================================================================

The data come from a `hot_copy`, which this process makes from the node's directory, or which the node streams. The
newest entries, from the `wal`, are merged into ``data.mdb``. LMDB can't reuse freed pages during the copy, so the
node's file may grow meanwhile. What retention has passed is then deleted from the copy, and erased (`erasure`).

The copy is written under a temporary name, checked entry by entry (`verify`), synced, and only then renamed. So a
directory with the final name is complete. If it is truncated later, its SHA-256 fails.

`adopt` turns the copy into the log of a new cluster, in one transaction. The log gets a new identity and no vote, and
keeps only entries that are known to be committed. New entries then begin an era and set the new cluster's members,
because the log still names the old ones. All nodes of the new cluster start with the same entries.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import struct
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import asdict, dataclass, fields
from functools import partial
from pathlib import Path
from typing import IO, Any, BinaryIO

import lmdb

from lanyinglog.errors import ConfigError, StoreError
from lanyinglog.store import external_readers, hot_copy, layout, wal
from lanyinglog.store.directory import empty_directory, make_directory, sync_directory
from lanyinglog.store.durability import sync_file
from lanyinglog.store.erasure import ErasureNeed
from lanyinglog.store.layout import Identity
from lanyinglog.store.lmdb_store import LmdbStore, open_lmdb
from lanyinglog.store.lmdb_tables import Pair, Tables, append_entries, keep_own_blocks
from lanyinglog.store.meta_pages import KNOWN_LAYOUT, check_live_pages, meta_fingerprint
from lanyinglog.store.state import LogState
from lanyinglog.store.types import Entry, HardState, entry_crc
from lanyinglog.store.verify import verify

MANIFEST_FILE = "backup.json"
MANIFEST_VERSION = 1
RAW_VERSION = 2
"""The version in the manifest of a `raw_backup`."""
PARTIAL = ".partial"
"""The suffix of a directory or file until it is complete."""
_PEEK_S_MAX = 5.0
_REBUILD_BYTES = 4 << 20
_SIZES = struct.Struct("<HI")  # of a key and its row
_OF_THE_DISK = "lost+found"
"""A freshly formatted file system often has this directory."""


class DamagedBackup(StoreError):
    """A backup, or the data to back up, is torn, changed or damaged."""

    code = "damaged_backup"
    advice = "use another backup, or take one from another node"


class SourceChanged(StoreError):
    """A running node wrote to its log during an unregistered read. The log itself is intact."""

    advice = "stream the backup from the node: give --server without --data and --dir; or give write access"


Write = Callable[[str, bytes], None]
"""Takes the next `hot_copy.Part`."""
Content = Callable[[Path, Identity, int], dict[str, Any]]
"""Given a copy's directory, identity and commit index, returns the `Manifest` fields ``first_seq`` to ``producers``."""
FinishTrim = Callable[[LmdbStore, int], None]
"""Given a copy and its commit index, deletes the entries that retention has passed, and the node still had."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """The description of a backup, as in ``backup.json``. ``node`` is the node it was taken from. A restore keeps the
    entries from ``first`` to ``commit``. ``left_out`` counts those after them, which are not known to be committed.
    Timestamps are in ns since the epoch.
    """

    log: str
    node: str
    cluster: str
    term: int
    first: int
    commit: int
    left_out: int
    first_seq: int
    last_seq: int
    last_timestamp: int
    topics: int
    producers: int
    bytes: int
    sha256: str
    made: str
    version: int = MANIFEST_VERSION


def peek(directory: Path) -> tuple[Identity, LogState]:
    """The identity and state of the log in ``directory``, even while its node runs; `StoreError` if it can't be
    read."""
    identity, state, _ = _look(directory, with_term=False)
    return identity, state


def log_end(directory: Path) -> tuple[int, int]:
    """The term and index of the last entry in ``directory``, read as by `peek`. Raft's votes compare logs by them."""
    _, state, term = _look(directory, with_term=True)
    return term, state.last


def _look(directory: Path, *, with_term: bool) -> tuple[Identity, LogState, int]:
    """Reads a log's identity and state, and ``with_term`` the term of its last entry, which is otherwise 0."""
    data = directory / layout.DATA_FILE
    if not data.is_file():
        raise StoreError(f"{directory} holds no log")
    check_live_pages(str(data))
    unprotected = external_readers.why_unprotected(str(directory))
    if unprotected is None:
        try:
            return _peek(directory, lock=True, with_term=with_term)
        except lmdb.Error as error:
            if not external_readers.is_pid_taken(error):
                raise StoreError(f"cannot read {directory}: {error}") from error
        unprotected = f"a process of another container has this one's pid {os.getpid()}"
    # The values have checksums and name their transaction, so a read that succeeds is right.
    deadline = time.monotonic() + _PEEK_S_MAX
    while time.monotonic() < deadline:
        before = meta_fingerprint(str(data))
        try:
            return _peek(directory, lock=False, with_term=with_term)
        except (lmdb.Error, StoreError) as error:
            if meta_fingerprint(str(data)) == before:
                if isinstance(error, StoreError):
                    raise
                raise StoreError(f"cannot read {directory}: {error}") from error
    raise _changed(unprotected)


def _peek(directory: Path, *, lock: bool, with_term: bool) -> tuple[Identity, LogState, int]:
    newest = wal.load(str(directory))
    term = 0
    with external_readers.reading(str(directory), lock=lock) as (env, txn):
        identity, state, has_wal = _meta(str(directory), env, txn, txn.id())
        if with_term and state.last and not state.installing:
            entries = env.open_db(layout.ENTRIES, txn=txn, create=False)
            term = layout.decode_term(state.last, txn.get(layout.index_key(state.last), b"", db=entries))
    if not has_wal:
        return identity, state, term
    if newest is None and wal.load(str(directory)) is not None:
        return _peek(directory, lock=lock, with_term=with_term)  # its node has just made it
    recovered = wal.read(str(directory), newest, state)
    if with_term and recovered.entries:
        term = recovered.entries[recovered.state.last].term
    return identity, recovered.state, term


def _changed(unprotected: str) -> SourceChanged:
    return SourceChanged(
        f"{unprotected}, so the pages being read could not be pinned, and the running node wrote during the copy"
    )


def copy_directory(source: Path, write: Write) -> None:
    """Passes a hot copy of the log in the directory ``source`` to ``write``. Also raises `SourceChanged`."""
    peek(source)
    directory, data = str(source), str(source / layout.DATA_FILE)
    newest = wal.load(directory)
    unprotected = external_readers.why_unprotected(directory)
    before = meta_fingerprint(data)

    def check_unchanged() -> None:  # a node overwrites no page of its newest tree before it has committed another
        if unprotected is not None and meta_fingerprint(data) != before:
            raise _changed(unprotected)

    try:
        with (
            external_readers.pinned(directory) if unprotected is None else nullcontext(check_unchanged) as check,
            external_readers.reading(directory, lock=False) as (env, _),
            open(data, "rb") as file,
        ):
            for name, part in hot_copy.parts(newest, file.fileno(), env, check):
                write(name, part)
    except lmdb.Error as error:
        raise StoreError(f"{source} can't be copied: {error}") from error
    if newest is None and wal.load(directory) is not None:  # a node has made it since, and it was empty then
        write(layout.WAL_FILE, bytes(wal.WAL_BYTES))


@contextmanager
def files_in(directory: Path) -> Iterator[Write]:
    files: dict[str, BinaryIO] = {}
    with ExitStack() as stack:

        def write(name: str, part: bytes) -> None:
            assert name in (layout.DATA_FILE, layout.WAL_FILE)
            if name not in files:
                files[name] = stack.enter_context(open(directory / name, "xb", opener=partial(os.open, mode=0o600)))
            files[name].write(part)

        yield write


def finish(
    aside: Path, committed: int, *, source: str, made: str, content: Content, trim: FinishTrim | None
) -> Manifest:
    """Makes the hot copy in ``aside`` a backup, by `accept_copy` and `seal`."""
    accept_copy(aside, source=source)
    return seal(aside, committed, made=made, content=content, trim=trim)


def accept_copy(aside: Path, *, source: str) -> tuple[Identity, LogState]:
    """Verifies that the hot copy in ``aside`` can become a backup of the log that errors call ``source``. It is still a
    valid copy after `layout.UnknownFormat`, which says that a later release wrote it.
    """
    check_copy(aside, source=source)
    identity, state = peek(aside)
    if state.installing or state.peer_applied > state.last:
        raise StoreError(f"{source} is being replaced by a snapshot: back up another node, or try again later")
    return identity, state


def seal(aside: Path, committed: int, *, made: str, content: Content, trim: FinishTrim | None) -> Manifest:
    """Makes the accepted copy in ``aside`` a backup. ``committed`` is an index that its node called committed before
    the copy began, or 0. The stored commit index may be higher.
    """
    identity, state = peek(aside)
    commit = kept_through(state, committed)
    first = _complete(aside, identity, commit, trim)
    meaning = content(aside, identity, commit)
    for extra in (layout.LOCK_FILE, layout.OWNER_FILE, layout.WAL_FILE, layout.ERASURE_FILE):
        (aside / extra).unlink(missing_ok=True)
    manifest = Manifest(
        **asdict(identity),
        term=state.hard.term,
        first=first,
        commit=commit,
        left_out=state.last - commit,
        **meaning,
        bytes=(aside / layout.DATA_FILE).stat().st_size,
        sha256=sync_and_digest(aside / layout.DATA_FILE),
        made=made,
    )
    write_manifest(aside, asdict(manifest))
    return manifest


def check_copy(aside: Path, *, source: str) -> None:
    """Raises `DamagedBackup` unless the hot copy in ``aside`` is intact, and so safe to open."""
    report = verify(aside)
    if "meta" in report.counts and not report.counts.keys() & {"pages", "crash"}:  # those could crash this process
        _refuse_later_format(aside)
    if not report.ok:
        found = "; ".join(problem.message for problem in report.problems[:3])
        raise DamagedBackup(f"{source} is damaged, so no backup was taken: {found}")


def _refuse_later_format(directory: Path) -> None:
    try:
        peek(directory)
    except StoreError as error:  # the caller reports any other as damage
        if isinstance(error, layout.UnknownFormat):
            raise


def _complete(directory: Path, identity: Identity, commit: int, trim: FinishTrim | None) -> int:
    """Flushes the WAL into ``data.mdb`` in ``directory``, so that the file is complete by itself, and erases what
    retention has passed. Returns the index of its first entry.
    """
    opened = partial(LmdbStore.open, directory, **asdict(identity), create=False)
    with closing(opened()) as store:
        store.fold()
        if trim is not None:
            trim(store, commit)
        (first, _), used = store.bounds(), store.bytes_used()
    if first > 1 and KNOWN_LAYOUT:
        _rebuild_rows(directory)
        with closing(opened()) as store:
            for need in store.erase():
                if need is ErasureNeed.TRANSACTION:
                    store.fold()
            used = store.bytes_used()
    os.truncate(directory / layout.DATA_FILE, used)  # a backup needs no reserve
    return first


def _rebuild_rows(directory: Path) -> None:
    """Builds the trees of rows anew, because their branch pages can have the keys of deleted rows. The rows wait in a
    temporary file meanwhile, so that they can reuse their pages.
    """
    try:
        with open_lmdb(str(directory), 2 * _map_bytes(directory), lock=False) as env:
            with env.begin() as txn:
                _, state, _ = _meta(str(directory), env, txn, txn.id())
            databases = {name: env.open_db(name, create=False) for name in (layout.ROWS, layout.BASE, layout.META)}

            def commit(change: Callable[[Tables], object] = lambda tables: None) -> None:
                with env.begin(write=True) as txn:
                    change(tables := Tables(str(directory), txn, databases))
                    tables.put(layout.META, layout.STATE_KEY, layout.encode_state(state._replace(transaction=txn.id())))

            for table in (layout.ROWS, layout.BASE):
                with tempfile.TemporaryFile(dir=directory) as file:
                    with env.begin() as txn:
                        for key, row in Tables(str(directory), txn, databases).items(table):
                            file.write(_SIZES.pack(len(key), len(row)) + key + row)
                    commit(partial(Tables.clear, table=table))
                    commit()  # freed pages are reused from the second transaction on
                    file.seek(0)
                    while rows := _next_rows(file):
                        commit(partial(Tables.append, table=table, items=rows))
    except lmdb.Error as error:
        raise StoreError(f"{directory}: {error}") from error


def _next_rows(file: IO[bytes]) -> list[Pair]:
    rows, stop = [], file.tell() + _REBUILD_BYTES
    while file.tell() < stop and (sizes := file.read(_SIZES.size)):
        key_bytes, row_bytes = _SIZES.unpack(sizes)
        rows.append((file.read(key_bytes), file.read(row_bytes)))
    return rows


def kept_through(state: LogState, committed: int) -> int:
    """The last entry that a restore keeps of a copy with ``state``, whose node reported index ``committed``."""
    return max(state.hard.commit, min(committed, state.last))


@contextmanager
def made_whole(target: Path) -> Iterator[Path]:
    """Yields an empty staging directory on the disk of ``target``. On success its content becomes that of ``target``;
    after an error nothing is left. `ConfigError` if ``target`` is not empty. `StoreError` if something appears there
    meanwhile, or if another command is creating it.

    An existing ``target`` stays the same directory, because it may be a volume or a link, which can't be replaced.
    """
    there = target.is_dir()
    if target.exists() and not (there and {child.name for child in target.iterdir()} <= {PARTIAL, _OF_THE_DISK}):
        raise ConfigError(f"{target} is not empty: choose another")
    aside = target / PARTIAL if there else target.with_name(target.name + PARTIAL)
    with empty_directory(str(aside)):
        try:
            yield aside
            sync_directory(str(aside))
            try:
                if there:
                    move_into(target, aside)
                else:
                    aside.rename(target)
            except OSError as error:
                raise StoreError(f"{target} can't be made: {error.strerror}") from error
            sync_directory(str(target if there else target.parent))
        except BaseException:
            shutil.rmtree(aside, ignore_errors=True)
            raise


def move_into(target: Path, aside: Path) -> None:
    """Moves the content of ``aside`` into ``target``, and removes ``aside``. It goes in reverse name order, so the
    completion markers ``backup.json`` and ``cluster.json`` come last.
    """
    for child in sorted(aside.iterdir(), reverse=True):
        child.rename(target / child.name)
    aside.rmdir()


def read_manifest(backup: Path) -> Manifest:
    """The manifest of ``backup``. `StoreError` if it is no backup, or visibly not complete."""
    file = backup / MANIFEST_FILE
    try:
        document = json.loads(file.read_text())
        version = document["version"]
        if version != MANIFEST_VERSION:
            raise StoreError(f"{backup} is a backup of version {version}; this program reads {MANIFEST_VERSION}")
        manifest = Manifest(**{field.name: document[field.name] for field in fields(Manifest)})
    except FileNotFoundError:
        raise DamagedBackup(f"{backup} is an incomplete backup: {MANIFEST_FILE} is missing") from None
    except (ValueError, KeyError, TypeError) as error:
        raise DamagedBackup(f"{file} is damaged: {error!r}") from error
    data = backup / layout.DATA_FILE
    size = data.stat().st_size if data.is_file() else 0
    if size != manifest.bytes:
        raise DamagedBackup(f"{backup} is torn: {layout.DATA_FILE} has {size} bytes, {manifest.bytes} were backed up")
    return manifest


def copy_data(backup: Path, manifest: Manifest, directory: Path) -> None:
    """Copies the backup's data into the new ``directory``. `StoreError` if a single bit of it has changed."""
    make_directory(str(directory))
    copy = directory / layout.DATA_FILE
    shutil.copyfile(backup / layout.DATA_FILE, copy)
    copy.chmod(0o600)
    if sync_and_digest(copy) != manifest.sha256:
        raise DamagedBackup(f"{backup} is damaged: {layout.DATA_FILE} fails its SHA-256")
    sync_directory(str(directory))


def adopt(directory: Path, identity: Identity, *, commit: int, term: int, commands: Sequence[bytes]) -> None:
    """Gives the log in ``directory`` a new ``identity``, and resets it as in `begin_anew`."""
    try:
        with (
            open_lmdb(str(directory), _map_bytes(directory), lock=False) as env,
            env.begin(write=True) as txn,
        ):
            _, state, _ = _meta(str(directory), env, txn, txn.id() - 1)  # the transaction before this one wrote it
            databases = {name: env.open_db(name, txn=txn, create=False) for name in layout.databases_in(txn.get)}
            tables = Tables(str(directory), txn, databases)
            state = begin_anew(tables, state, commit=commit, term=term, commands=commands)
            state = state._replace(transaction=txn.id())
            tables.put(layout.META, layout.IDENTITY_KEY, layout.encode_identity(identity))
            tables.put(layout.META, layout.STATE_KEY, layout.encode_state(state))
    except lmdb.Error as error:
        raise StoreError(f"{directory}: {error}") from error


def begin_anew(tables: Tables, state: LogState, *, commit: int, term: int, commands: Sequence[bytes]) -> LogState:
    """Clears the vote of the log in ``tables``, and truncates it after ``commit``. Then appends ``commands``, one entry
    of ``term`` each, the same on all nodes. Returns the new state.
    """
    for index in range(commit + 1, state.last + 1):
        tables.delete(layout.ENTRIES, layout.index_key(index))
    last = min(commit, state.last)
    numbered = enumerate(commands, last + 1)
    append_entries(
        tables, layout.ENTRIES, [Entry(at, term, command, entry_crc(at, term, command)) for at, command in numbered]
    )
    last += len(commands)
    # Nobody has promised anything in the new cluster, so each node is a full member from the start. The new entries are
    # committed, because all nodes have them.
    state = state._replace(last=last, hard=HardState(term, None, last), joined=True)
    return state._replace(compacted=keep_own_blocks(tables, state))


def _map_bytes(directory: Path) -> int:
    """A map size that fits the transaction of `adopt`, which may have to copy a page of every tree."""
    return int((directory / layout.DATA_FILE).stat().st_size) + (64 << 20)


def _meta(
    directory: str, env: lmdb.Environment, txn: lmdb.Transaction[bytes], transaction: int
) -> tuple[Identity, LogState, bool]:
    """The meta values that ``txn`` sees. `StoreError` unless ``transaction`` wrote them."""
    try:
        meta: Any = env.open_db(layout.META, txn=txn, create=False)
    except lmdb.Error as error:
        raise StoreError(f"{directory} holds an LMDB environment that is not a lanyinglog log") from error
    return layout.read_meta(directory, partial(txn.get, db=meta), transaction)


def sync_and_digest(file: Path) -> str:
    with file.open("rb") as opened:
        sync_file(opened.fileno())
        return hashlib.file_digest(opened, "sha256").hexdigest()


def write_manifest(directory: Path, manifest: Mapping[str, object]) -> None:
    with (directory / MANIFEST_FILE).open("x") as opened:
        opened.write(json.dumps(manifest, indent=2) + "\n")
        opened.flush()
        sync_file(opened.fileno())
