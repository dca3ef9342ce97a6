"""Liveness and readiness probes for load balancers and orchestrators, served on the metrics and web ports."""

from __future__ import annotations

from lanyinglog.gateway.http.responses import Response
from lanyinglog.raft.progress import WINDOW_APPENDS_MAX
from lanyinglog.raft.status import ReplicaStatus

LIVE = Response(200, b"live\n")
READY = Response(200, b"ready\n")


async def live() -> Response:
    return LIVE


def not_ready(why: str) -> Response:
    return Response(503, f"not ready: {why}\n".encode())


def ready(replica: ReplicaStatus, role: str | None = None) -> Response:
    why = why_not_ready(replica, role)
    return READY if why is None else not_ready(why)


def why_not_ready(replica: ReplicaStatus, role: str | None = None) -> str | None:
    """Returns why the node is not ready, or None if it knows a leader, is a member, has caught up, and its disk works.

    With the ``role`` follower, a leader reports not ready as long as it knows a peer that is.
    """
    why = replica.catch_up
    if replica.disk_stalled:
        why = f"its disk has not finished a write for {replica.write_pending_ms / 1000:.1f} s"
    elif replica.leader is None:
        why = "it knows no leader"
    elif replica.role == "stranger":
        why = "it is not a member"
    elif role is not None and any(
        peer.connected and peer.lag is not None and peer.lag < WINDOW_APPENDS_MAX for peer in replica.peers.values()
    ):
        why = "it is the leader, and other nodes are ready"
    return why
