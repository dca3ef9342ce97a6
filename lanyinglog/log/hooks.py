"""What a log's core asks of the process around it.

A snapshot replaces the `LogCore`, so nothing may be attached to a core after it is built. Instead, a process makes one
`CoreHooks` for its log, and gives that same value to every core. Parts that are built after the first core, such as the
driver and the service, set their hooks in that value.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from lanyinglog.format.routes import Routes
from lanyinglog.log.identity import LogIdentity
from lanyinglog.raft.disk_watch import OtherDelays


@dataclass(slots=True, kw_only=True)
class CoreHooks:
    """The callbacks of a core. None of them may block. The defaults are those of a node without peers or clients."""

    version_of: Callable[[str], int] = lambda peer: 0
    """Returns a peer's highest protocol version, or 0 while the peer is not connected."""
    identities: Callable[[], Mapping[str, LogIdentity]] = dict
    """Returns what each connected peer has said of its log."""
    all_routes: Callable[[], Routes] = Routes
    """Returns the routes of all logs, so that an error can name the right log. Set it before a core is built."""
    is_drill: Callable[[], bool | None] = lambda: False
    """Returns whether the cluster is a drill, or None while that is not known (`node.drill`)."""
    leader_hint: Callable[[], str | None] = lambda: None
    """Returns the leader's client address, if this node knows it. `LogService` sets this hook."""
    wants_read: Callable[[], object] = lambda: None
    """Is called when the conditions of a batch need a disk read. `read_for_conditions` sets this hook."""
    delays: OtherDelays = field(default_factory=OtherDelays)
    """Tells a slow disk from a busy process or a distant peer. `Driver` and `LogService` set its fields."""

    def may_expire(self) -> bool:
        """Whether data may expire, which it does only in a cluster that is known to be no drill."""
        return self.is_drill() is False
