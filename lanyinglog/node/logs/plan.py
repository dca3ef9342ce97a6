"""Decides what a node does about the logs other than ``main``: what to create, start, stop and delete. No I/O.

`next_steps` compares the rows of ``main`` with the node's directories and processes. It keeps no state of its own, so a
node that is killed in any step, or was away, simply goes on from what it finds.

Invariants

1. A process runs only on a directory with the id of its route. So a log that is made again never meets old data.
2. Only a directory whose id the rows list as removed is deleted. Any other that is in the way is renamed.
3. No directory is changed while a process runs on it.
4. Directories are created or renamed only by rows that are known to be recent. Otherwise nodes that restart from old
   rows could found a removed log again. Existing logs need no such rows, and so start while ``main`` has no leader.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from enum import Enum
from typing import NamedTuple

from lanyinglog.format.routes import Routes


class LogAction(Enum):
    STOP = "stop"
    DELETE = "delete"
    SET_ASIDE = "set aside"
    CREATE = "create"
    START = "start"


class LogStep(NamedTuple):
    """One action on a log's directory or process. ``name`` is that of a log, which is also that of its directory.
    ``id`` is the one that the step is about.
    """

    action: LogAction
    name: str
    id: str


def next_steps(
    node: str,
    routes: Routes,
    removed: Container[str],
    *,
    directories: Mapping[str, str],
    processes: Mapping[str, str],
    is_recent: bool,
) -> list[LogStep]:
    """Returns the steps that bring a node's directories and processes in line with the routes, at most one for each
    name.

    Call it again after they are done, until there are none. ``directories`` and ``processes`` map names to the ids of
    their logs. ``is_recent``: the node has the state of ``main``, and follows a leader.
    """
    wanted = {route.name: route.id for route in routes if node in route.nodes}
    steps = []
    for name in sorted({*wanted, *directories, *processes}):
        id, stored = wanted.get(name), directories.get(name)
        if name in processes:
            if processes[name] != id:
                steps.append(LogStep(LogAction.STOP, name, processes[name]))
        elif stored is not None and stored in removed:
            steps.append(LogStep(LogAction.DELETE, name, stored))
        elif id is not None and stored == id:
            steps.append(LogStep(LogAction.START, name, id))
        elif id is not None and is_recent:
            steps.append(LogStep(LogAction.SET_ASIDE, name, stored) if stored else LogStep(LogAction.CREATE, name, id))
    return steps
