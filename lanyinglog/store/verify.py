"""Verifies a data directory offline: reports what is corrupt, and counts what is intact.

`verify` locks the directory, so that no node can start on it, and changes nothing. A child process does the reading
(`verify_worker`), because corruption inside LMDB's own pages can crash the reader. `verify` then reports at which entry
that happened, and starts another child after it.

These are checked:

- LMDB's meta pages and page structure, the format version, the identity and the state
- the newest small entries, which may still be in the WAL
- entries: no gaps, header and command by their CRC32C, terms that never fall
- records: no gaps, seqs without gaps, rising timestamps
- blocks: no holes, and each by its CRC32C
- every row and posting, and that commit and applied index are inside the log
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Final

from lanyinglog.errors import StoreError
from lanyinglog.store import layout
from lanyinglog.store.directory import take_directory
from lanyinglog.store.verify_worker import Cell, Phase, ScanPosition

PROBLEMS_PER_KIND: Final = 20
"""How many problems of each kind a report names. All are counted."""

_WALKS_MAX: Final = 64
"""After this many crashed children the check gives up, because most of the file is damaged."""

_MESSAGE_CHARACTERS_MAX: Final = 500

_SENT_BY_OTHERS: Final = (signal.SIGKILL, signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
"""A child that ends with one of these says nothing about the data."""


@dataclass(frozen=True, slots=True)
class Problem:
    """One piece of damage that `verify` has found. ``kind`` is pages, meta, wal, entry, record, row, posting, base
    row, block or crash. ``index`` is the entry's, if it is about one.
    """

    kind: str
    index: int | None
    message: str


@dataclass(frozen=True, slots=True)
class Report:
    """The result of `verify`. ``entries``, ``records``, ``rows`` and ``postings`` count the intact ones, as does
    ``blocks``. ``messages`` and ``last_seq`` are those of the intact records and blocks. ``counts`` has the number of
    problems of each kind, and ``problems`` lists the first of them.
    Values that could not be read are None. If ``installing``, the node was
    stopped during a snapshot installation. It resumes at its next start, and until then there is no log to check.
    """

    directory: str
    bytes: int
    log: str | None
    node: str | None
    cluster: str | None
    term: int | None
    vote: str | None
    commit: int | None
    first: int | None
    last: int | None
    applied: int | None
    entries: int
    records: int
    messages: int
    last_seq: int
    last_timestamp: int
    rows: int
    postings: int
    base_rows: int = 0
    blocks: int = 0
    installing: bool = False
    counts: dict[str, int] = field(default_factory=dict)
    problems: tuple[Problem, ...] = ()

    @property
    def ok(self) -> bool:
        return not self.counts


def verify(directory: str | os.PathLike[str]) -> Report:
    """Checks all of ``directory`` for damage, and returns a report. `StoreError` if it is not a data directory, or a
    node is using it.
    """
    path = os.path.abspath(os.fspath(directory))
    data = os.path.join(path, layout.DATA_FILE)
    if not os.path.isfile(data):
        raise StoreError(f"{path} holds no log")
    # A copy without the lock file has no owner.
    owned = os.path.exists(os.path.join(path, layout.OWNER_FILE))
    owner = take_directory(path, shared=True) if owned else None
    try:
        return _Supervisor(path).run()
    finally:
        if owner is not None:
            os.close(owner)


class _Supervisor:
    def __init__(self, path: str) -> None:
        self._path = path
        self._problems: list[Problem] = []
        self._counts: Counter[str] = Counter()
        self._meta: dict[str, Any] = {}

    def run(self) -> Report:
        with tempfile.TemporaryFile() as file:
            position = ScanPosition(file.fileno())
            try:
                for _ in range(_WALKS_MAX):
                    death = self._walk(file.fileno())
                    if death is not None and position.cells[Cell.PHASE] != Phase.DONE:
                        self._step_over(position, death)
                    if position.cells[Cell.PHASE] == Phase.DONE:
                        break
                else:
                    self._add("crash", None, f"gave up after {_WALKS_MAX} crashes")
                found: dict[str, Any] = {cell.name.lower(): position.cells[cell] for cell in Cell if cell > Cell.INDEX}
            finally:
                position.close()
        size = os.path.getsize(os.path.join(self._path, layout.DATA_FILE))
        found["installing"] = bool(self._meta.get("installing"))
        names = ("log", "node", "cluster", "term", "vote", "commit", "first", "last", "applied")
        found.update({name: self._meta.get(name) for name in names})
        return Report(self._path, size, **found, counts=dict(self._counts), problems=tuple(self._problems))

    def _walk(self, descriptor: int) -> str | None:
        """Runs one child to its end; returns what it died of, or None if it read everything."""
        command = [sys.executable, "-m", "lanyinglog.store.verify_worker", self._path, str(descriptor)]
        environ = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        with tempfile.TemporaryFile() as errors:
            with subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=errors, pass_fds=(descriptor,), env=environ
            ) as child:
                assert child.stdout is not None
                for line in child.stdout:
                    self._take(line)
            if child.returncode == 0:
                return None
            if -child.returncode in _SENT_BY_OTHERS:
                name = signal.Signals(-child.returncode).name
                error = StoreError(f"{self._path} was not checked: the checking process was ended with {name}")
                error.advice = "try again; if it was killed for lack of memory, give it more"
                raise error
            if child.returncode < 0:
                return signal.Signals(-child.returncode).name
            errors.seek(0)
            return errors.read().decode("utf-8", "replace").strip().rpartition("\n")[2] or f"{child.returncode}"

    def _take(self, line: bytes) -> None:
        try:
            reported = json.loads(line)
        except ValueError:  # the child died while it wrote this line
            return
        if isinstance(reported, dict):
            self._meta.update(reported)
        else:
            self._add(*reported)

    def _add(self, kind: str, index: int | None, message: str) -> None:
        self._counts[kind] += 1
        if self._counts[kind] <= PROBLEMS_PER_KIND:
            self._problems.append(Problem(kind, index, message[:_MESSAGE_CHARACTERS_MAX]))

    def _step_over(self, position: ScanPosition, death: str) -> None:
        """Reports where a child died, and lets the next one continue after that position."""
        cells = position.cells
        phase, index = Phase(cells[Cell.PHASE]), cells[Cell.INDEX]
        if phase in (Phase.ENTRIES, Phase.RECORDS) and index:
            kind = "entry" if phase is Phase.ENTRIES else "record"
            self._add("crash", index, f"{kind} {index} can't be read: reading it crashed the process with {death}")
            cells[Cell.INDEX] = index + 1
            return
        self._add("crash", None, f"the {phase.name.lower()} can't be read: reading them crashed with {death}")
        # Without the meta values the bounds of everything else are unknown.
        cells[Cell.PHASE] = Phase.DONE if phase is Phase.META else phase + 1
        cells[Cell.INDEX] = 0
