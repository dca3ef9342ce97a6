"""The bytes that an edge's link (`edge_link`) and its relay at the leader (`relay`) send each other.

Both ends have proved that they belong to the cluster, so the limits for values from clients do not apply.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from lanyinglog import errors
from lanyinglog.errors import LanyingError, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.mqtt_sessions import ClosedBy, SessionResult, StoredSession
from lanyinglog.format.results import Stored
from lanyinglog.machine.mqtt.edges import EdgeEvent
from lanyinglog.raft.messages import Forward

_OPENED, _REFUSED, _CLOSED = range(3)


class EdgeReport(NamedTuple):
    """The updates up to ``number`` are applied, and have succeeded unless one of the ``events`` says otherwise."""

    number: int
    has_space: bool
    events: Sequence[EdgeEvent]


def encode_forward(message: Forward) -> bytes:
    return codec.pack([message.answered, message.first, message.updates])


def decode_forward(content: bytes, incarnation: int) -> Forward:
    """Decodes the session updates that an edge has sent in its ``incarnation``. Raises `ProtocolError`."""
    try:
        answered, first, updates = codec.unpack_own(content)
        if type(answered) is not int or type(first) is not int or any(type(update) is not bytes for update in updates):
            raise TypeError("a value has the wrong type")
    except (TypeError, ValueError) as error:
        raise ProtocolError(f"malformed updates of MQTT sessions: {error}") from error
    return Forward(0, incarnation, incarnation, answered, first, tuple(updates))


def encode_event(event: EdgeEvent) -> bytes:
    number, what = event
    if isinstance(what, SessionResult):
        stored = what.stored.first_seq, what.stored.count, what.stored.timestamp
        return codec.pack([number, _OPENED, what.session.to_encode(), stored, what.is_present])
    if isinstance(what, LanyingError):
        return codec.pack([number, _REFUSED, what.code, what.message])
    return codec.pack([number, _CLOSED, what.value])


def encode_report(number: int, events: Sequence[bytes], *, has_space: bool) -> bytes:
    """Encodes a report to an edge that its updates up to ``number`` are applied. ``events`` are from `encode_event`."""
    return codec.pack([number, has_space, events])


def decode_report(content: bytes) -> EdgeReport:
    """Decodes the leader's report on an edge's updates. Raises `ProtocolError`."""
    try:
        number, has_space, events = codec.unpack_own(content)
        return EdgeReport(int(number), bool(has_space), [_event(*codec.unpack_own(event)) for event in events])
    except (TypeError, ValueError) as error:
        raise ProtocolError(f"malformed results of MQTT sessions: {error}") from error


def _event(number: int, kind: int, *values: Any) -> EdgeEvent:
    if kind == _OPENED:
        session, stored, is_present = values
        return EdgeEvent(number, SessionResult(StoredSession.of(session), Stored(*stored), is_present))
    if kind == _REFUSED:
        return EdgeEvent(number, errors.from_wire(*values))
    return EdgeEvent(number, ClosedBy(*values))
