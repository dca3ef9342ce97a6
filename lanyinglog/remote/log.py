"""Both halves of a remote log, which `session.context.ServerContext` takes in place of a `log.service.LogService`.

To its clients, the process presents itself as the leader, and names no node. Clients of all releases look for the
leader by asking each server for its status, and connect to the addresses that they find there.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import trio

from lanyinglog.limits import Limits
from lanyinglog.log.status import NodeStatus
from lanyinglog.remote.proposer import RemoteProposer
from lanyinglog.remote.reader import RemoteReader


class RemoteLog:
    """Follows the log of ``reader``, and writes to it with the same credentials."""

    def __init__(self, reader: RemoteReader, limits: Limits) -> None:
        self.reader = reader
        self.proposer = RemoteProposer(reader, limits)

    async def run(self) -> None:
        """Runs the reader and the proposer until cancelled. `RemoteReader.wait_state` says when the log is usable."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.reader.run)
            nursery.start_soon(self.proposer.run)

    def presented_status(self, name: str) -> NodeStatus:
        """The status of the process ``name`` for clients. Its role is follower while they should publish elsewhere."""
        status, problem = self.reader.status(), None
        if self.reader.cut_off:
            problem = "it has no feed from a node with a leader"
        elif self.proposer.is_down:
            problem = "it can't reach the leader"
        replica = replace(
            status.replica,
            node=name,
            role="follower" if problem else "leader",
            leader=name,
            catch_up=problem or status.replica.catch_up,
            peers={},
            members={},
        )
        return replace(status, replica=replica, client="", leader_client=None)

    async def logs(self) -> dict[str, Any]:
        """Lists the routes of the cluster's logs without the addresses of nodes, for the operation ``logs``."""
        routes = self.reader.routes
        return {"version": routes.version, "logs": [route.as_dict() | {"clients": {}} for route in routes]}
