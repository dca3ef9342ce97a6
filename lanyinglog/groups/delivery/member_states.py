"""The states of a group's member at the leader, and the events that change them. No I/O.

| state | its connection | it gets messages | its outcomes count | it keeps its started messages |
|---|---|---|---|---|
| `ACTIVE` | is open | yes | yes | until their ack timeout |
| `EVICTED`: the leader has taken some | is open | no | no | until their ack timeout |
| `REJOINING`: it was told so | has ended | no | no | until their ack timeout |
| `DISCONNECTED` | has ended | no | yes | until it counts as dead |

Each has a silent twin, for a member that has missed its heartbeats. Such a member gets no messages.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto


class MemberState(Enum):
    ACTIVE = auto()
    SILENT = auto()
    EVICTED = auto()
    SILENT_EVICTED = auto()
    REJOINING = auto()
    SILENT_REJOINING = auto()
    DISCONNECTED = auto()
    SILENT_DISCONNECTED = auto()


class MemberEvent(Enum):
    HEARD = auto()
    FELL_SILENT = auto()
    LOST_MESSAGES = auto()
    TOLD_TO_REJOIN = auto()
    CONNECTION_ENDED = auto()
    JOINED = auto()


TRANSITIONS: Mapping[MemberEvent, Mapping[MemberState, MemberState]] = {
    MemberEvent.HEARD: {
        MemberState.SILENT: MemberState.ACTIVE,
        MemberState.SILENT_EVICTED: MemberState.EVICTED,
    },
    MemberEvent.FELL_SILENT: {
        MemberState.ACTIVE: MemberState.SILENT,
        MemberState.EVICTED: MemberState.SILENT_EVICTED,
        MemberState.REJOINING: MemberState.SILENT_REJOINING,
        MemberState.DISCONNECTED: MemberState.SILENT_DISCONNECTED,
    },
    MemberEvent.LOST_MESSAGES: {
        MemberState.ACTIVE: MemberState.EVICTED,
        MemberState.SILENT: MemberState.SILENT_EVICTED,
    },
    MemberEvent.TOLD_TO_REJOIN: {
        MemberState.EVICTED: MemberState.REJOINING,
        MemberState.SILENT_EVICTED: MemberState.SILENT_REJOINING,
    },
    MemberEvent.CONNECTION_ENDED: {
        MemberState.ACTIVE: MemberState.DISCONNECTED,
        MemberState.EVICTED: MemberState.DISCONNECTED,
        MemberState.SILENT: MemberState.SILENT_DISCONNECTED,
        MemberState.SILENT_EVICTED: MemberState.SILENT_DISCONNECTED,
    },
    MemberEvent.JOINED: {
        MemberState.EVICTED: MemberState.ACTIVE,
        MemberState.REJOINING: MemberState.ACTIVE,
        MemberState.DISCONNECTED: MemberState.ACTIVE,
        MemberState.SILENT_EVICTED: MemberState.SILENT,
        MemberState.SILENT_REJOINING: MemberState.SILENT,
        MemberState.SILENT_DISCONNECTED: MemberState.SILENT,
    },
}
"""An event leaves the states that it does not list as they are."""

CONNECTED_STATES = tuple(TRANSITIONS[MemberEvent.CONNECTION_ENDED])
SILENT_STATES = tuple(TRANSITIONS[MemberEvent.FELL_SILENT].values())
EVICTED_STATES = (MemberState.EVICTED, MemberState.SILENT_EVICTED)
REJOINING_STATES = (MemberState.REJOINING, MemberState.SILENT_REJOINING)
