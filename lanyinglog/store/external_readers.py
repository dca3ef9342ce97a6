"""Opens a log's LMDB environment for reading from a process other than its node.

A node reuses freed pages unless a reader in LMDB's reader table (``lock.mdb``) still needs them. To register there, a
process must be able to write that file, and no other registered process may have the same pid. Containers can break
both: LMDB silently reads without the table on a read-only mount, and every container has a process 1.

So a long read is protected by `pinned`, which runs this module as a child process that only holds a read transaction.
If its pid is taken, the next child has another. The child exits when its parent is killed or frozen.
"""

from __future__ import annotations

import errno
import os
import select
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import lmdb

from lanyinglog.errors import StoreError
from lanyinglog.store import layout

IDLE_S_MAX = 60.0
"""How long a copy that makes no progress may keep a node from reusing freed pages."""

_GROWTH_BYTES = 64 << 20
_OPENS_MAX = 16
_PIDS_MAX = 16
_PID_TAKEN = 3
_ALIVE = b"."


def why_unprotected(directory: str) -> str | None:
    """Why this process can't enter the reader table of ``directory``, or None if it can."""
    lock = os.path.join(directory, layout.LOCK_FILE)
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        return f"{directory} is mounted read-only"
    if not os.access(lock if os.path.exists(lock) else directory, os.W_OK):
        return f"{lock} is read-only for this user"
    return None


def is_pid_taken(error: lmdb.Error) -> bool:
    """Whether ``error`` says that another process has this pid in LMDB's reader table. LMDB then finds the byte of
    ``lock.mdb`` locked that stands for this pid (``mdb_reader_pid``).
    """
    return bool(error.code == errno.EAGAIN)


@contextmanager
def reading(directory: str, *, lock: bool) -> Iterator[tuple[lmdb.Environment, lmdb.Transaction[Any]]]:
    """Opens the environment in ``directory`` read-only, and yields it with a read transaction. Without ``lock`` a
    running node knows nothing of it, and may overwrite its pages. Raises `lmdb.Error`.
    """
    data, table = (os.path.join(directory, name) for name in (layout.DATA_FILE, layout.LOCK_FILE))
    for opens in range(1, _OPENS_MAX + 1):
        with ExitStack() as stack:
            found = os.stat(data)
            if lock and not os.path.exists(table):
                os.close(os.open(table, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600))
                with suppress(OSError):  # the node could not open a file that root has made
                    os.chown(table, found.st_uid, found.st_gid)
            try:
                env = lmdb.open(
                    os.fsencode(directory),
                    map_size=found.st_size + _GROWTH_BYTES,
                    max_dbs=len(layout.DATABASES),
                    readonly=True,
                    create=False,
                    lock=lock,
                    lib_version=layout.LMDB_VERSION,
                )
                stack.callback(env.close)
                txn = stack.enter_context(env.begin())
            except lmdb.MapResizedError:  # the node has outgrown the map since it was measured
                if opens == _OPENS_MAX:
                    raise
                continue
            yield env, txn
            return


@contextmanager
def pinned(directory: str, *, idle_s_max: float = IDLE_S_MAX) -> Iterator[Callable[[], None]]:
    """Keeps the node of ``directory`` from reusing pages that are in use now, or will be. The block gets a function
    that renews this for ``idle_s_max``, and raises `StoreError` if it has lapsed."""
    command = [sys.executable, "-P", "-m", __spec__.name, directory, str(idle_s_max)]
    environ = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    pipe = subprocess.PIPE
    for _ in range(_PIDS_MAX):
        # In a session of its own, so that Ctrl-Z does not freeze it along with its parent.
        with subprocess.Popen(
            command, bufsize=0, stdin=pipe, stdout=pipe, stderr=pipe, env=environ, start_new_session=True
        ) as child:
            assert child.stdout is not None and child.stderr is not None
            if child.stdout.read(1):
                yield partial(_renew, child, directory, idle_s_max)
                return
            why = child.stderr.read().decode(errors="replace").strip().rpartition("\n")[2]
        if child.returncode != _PID_TAKEN:
            break
    raise StoreError(f"cannot read {directory}: {why or f'its reader ended with status {child.returncode}'}")


def _renew(child: subprocess.Popen[bytes], directory: str, idle_s_max: float) -> None:
    assert child.stdin is not None and child.stdout is not None
    with suppress(BrokenPipeError):
        child.stdin.write(_ALIVE)
        if child.stdout.read(1):
            return
    why = "its reader process was killed" if child.wait() else f"it made no progress for {idle_s_max:g} s"
    error = StoreError(f"the copy of {directory} was aborted: {why}")
    error.advice = "try again"
    raise error


def _hold(directory: str, idle_s_max: float) -> int:
    """Runs the child process of `pinned`: holds a read transaction, and echoes its input until that ends or pauses."""
    try:
        with reading(directory, lock=True) as (env, _):
            env.reader_check()  # readers that were killed still pin pages
            os.write(1, _ALIVE)
            while select.select([0], [], [], idle_s_max)[0] and os.read(0, 1):
                os.write(1, _ALIVE)
    except lmdb.Error as error:
        if not is_pid_taken(error):
            raise
        print(f"{_PIDS_MAX} pids in a row are taken by processes of other containers", file=sys.stderr)
        return _PID_TAKEN
    return 0


if __name__ == "__main__":
    sys.exit(_hold(sys.argv[1], float(sys.argv[2])))
