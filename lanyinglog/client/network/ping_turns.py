"""Lets the idle subscriptions at one node take turns to ping it.

A client may have thousands of such connections, and a process hundreds of clients. If each pinged by itself, they would
fill a core at both ends. In turns, a frozen node is noticed as soon, and one dead connection when its turn comes.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Hashable
from typing import Protocol

from anyio.lowlevel import RunVar

GROUPS_MAX = 8
"""So many clients of one event loop ping a node independently. Further clients share their turns."""
_groups_by_node: RunVar[dict[Hashable, list[PingGroup]]] = RunVar("ping groups")


class Pinger(Protocol):
    def check_soon(self) -> None: ...

    def doubt(self, silent_at: float) -> None: ...


class PingGroup:
    """Connections that share one stream of pings. `join` finds or makes one."""

    def __init__(self, node: Hashable, heard_at: float) -> None:
        self.members: OrderedDict[Pinger, Hashable] = OrderedDict()
        """The connections of the group, each with its client, in the order of their turns."""
        self.heard_at = heard_at
        """When the node answered the last turn."""
        self._node = node
        self._clients: Counter[Hashable] = Counter()
        self._registry = _groups_by_node.get()

    @classmethod
    def join(cls, member: Pinger, *, node: Hashable, client: Hashable, heard_at: float) -> PingGroup:
        if _groups_by_node.get(None) is None:
            _groups_by_node.set({})
        groups = _groups_by_node.get().setdefault(node, [])
        group = next((group for group in groups if client in group._clients), None)
        if group is None:
            if len(groups) < GROUPS_MAX:
                groups.append(cls(node, heard_at))
            group = min(groups, key=lambda group: len(group.members))
        group.members[member] = client
        group._clients[client] += 1
        return group

    @property
    def in_turn(self) -> Pinger:
        return next(iter(self.members))

    def pass_turn(self, heard_at: float) -> None:
        self.heard_at = heard_at
        if len(self.members) > 1:
            self.members.move_to_end(self.in_turn)
            self.in_turn.check_soon()

    def leave(self, member: Pinger) -> None:
        client = self.members.pop(member)
        self._clients[client] -= 1
        if not self._clients[client]:
            del self._clients[client]
        if self.members:
            self.in_turn.check_soon()
            return
        self._registry[self._node].remove(self)
        if not self._registry[self._node]:
            del self._registry[self._node]
