"""The workloads: clients that use the cluster during the faults. Each is a module, named in `ALL_NAMES`.

The first line of a module's docstring says what the workload does, and the rest lists its anomalies. The module also
has:

- ``WRITES``: whether it writes or only reads
- ``WORKERS``: its number of workers
- ``LANES``: the lanes of each worker; a lane is a sequence of operations
- ``async run(session)``: works until ``session.stopping``, and records its operations. It may return an async
  function, which is called after healing

A workload for consumer groups also has:

- ``GROUP_WORKERS``: the workers of each group, which run in processes that pause now and then
- ``async serve(session)``: runs one of them
- ``async finish(session)``: processes the backlog after healing

What runs after healing shows its progress in ``session.counters.marks``. After `Unavailable` it is called again.
"""

from __future__ import annotations

import importlib
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol, cast

if TYPE_CHECKING:
    from suite.client_session import Session

NAMES = ("append", "atomic", "idempotent", "recency", "tail", "replay", "mixed", "queue", "pipeline", "keyed")
NAMES += ("bank", "register", "matcher")
"""Those that run by default."""
HTTP = "register"
"""The one that also reads over HTTP. Without it, nodes and edges have no web port."""
MATCHER = "matcher"
"""It has processes of its own (`suite.matchers`)."""
PUSH = "push"
"""It runs only if it is named, because it needs Node.js and two more processes."""
MQTT = {"mqtt": 1, "mqtt_once": 2}
"""With their QoS. They run only if they are named, so that other runs test nodes without an MQTT port."""
ROOMS = "rooms"
"""It has MQTT clients too."""
SPANNING = "spanning"
"""It runs by default if there are several logs."""
BACKLOG = "backlog"
"""It runs only alone, because it has the log trimmed, and the checks of all others need every message."""
LIFETIMES = "lifetimes"
"""It runs only alone too, because most of its messages expire or are purged."""
ALONE = (BACKLOG, LIFETIMES)
ALL_NAMES = (*NAMES, PUSH, *MQTT, SPANNING, ROOMS, *ALONE)
IN_EACH_LOG = ("append", "atomic", "idempotent", "recency", "tail", "replay", "mixed", "mqtt")
"""Those that run once more in each log besides ``main``."""
CONNECT_EARLY = ("append", "atomic", "mixed")
"""Their clients connect before their log exists, and so have old routes. The others wait for it."""


class Workload(Protocol):
    """The interface of a workload module."""

    __doc__: str
    WRITES: bool
    WORKERS: int
    LANES: int
    run: Callable[[Session], Awaitable[Callable[[], Awaitable[None]] | None]]


def load(name: str) -> Workload:
    """The workload ``name``."""
    return cast(Workload, importlib.import_module(f"suite.workloads.{name}"))


def purpose(name: str) -> str:
    """The first line of its docstring."""
    return (load(name).__doc__ or "").splitlines()[0]
