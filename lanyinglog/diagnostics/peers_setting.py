"""Compares the setting ``peers`` with the members that the log has stored, for a node's log and for `doctor`."""

from __future__ import annotations

from typing import TypedDict


class PeersDifference(TypedDict):
    why: str
    advice: str


def peers_difference(listed: set[str], members: set[str]) -> PeersDifference | None:
    """Describes how the setting ``peers`` differs from the log's ``members``, or returns None if it does not.
    ``listed`` are the names in ``peers``, without those of removed nodes.
    """
    if missing := ", ".join(sorted(members - listed)):
        why = f"it was started with peers that leave out {missing}, which the log has as members"
        if len(listed) == 1:
            why += ". With those peers and an empty directory, it would begin a new log by itself"
        advice = (
            "list all members in peers before the node's next start. To remove a member, run lanyinglog cluster remove;"
            " if a majority is lost for good, see docs/backup.md#after-most-disks-are-lost"
        )
        return PeersDifference(why=why, advice=advice)
    if extra := ", ".join(sorted(listed - members)):
        advice = "peers adds no member: run lanyinglog cluster add for each, or take them out of peers"
        return PeersDifference(why=f"its peers name {extra}, which the log does not have as members", advice=advice)
    return None
