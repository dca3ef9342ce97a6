"""What an update makes of one MQTT session apart from its `subscriptions`, as pure functions."""

from __future__ import annotations

from collections.abc import Container, Sequence

from lanyinglog.errors import BadRequest, Busy
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import (
    MISSING_ACKS_MAX,
    PACKET_IDS_MAX,
    SEQ_BYTES,
    Acknowledged,
    LogPosition,
    SessionUpdate,
    StoredSession,
)
from lanyinglog.format.routes import Routes


def updated(session: StoredSession, update: SessionUpdate) -> StoredSession:
    """``session`` with the packet ids and gaps of ``update``. Raises `BadRequest` or `Busy`."""
    if update.released or update.received:
        session = _with_inbound(session, update.released, update.received)
    if update.completed or update.delivered or update.begun:
        session = _with_outbound(session, update)
    if update.gaps:
        session = session._replace(gaps=session.gaps + update.gaps)
    return session


def moved(session: StoredSession, position: int, last_seq: int) -> StoredSession:
    """``session`` at ``position``, in a log that ends at ``last_seq``."""
    position = min(position, last_seq)
    return session if position <= session.position else session._replace(position=position)


def moved_in_logs(
    session: StoredSession, positions: Sequence[LogPosition], routes: Routes, filters: Container[str]
) -> StoredSession:
    """Returns ``session`` advanced to ``positions`` in other logs, which add the starts of its ``filters``. Positions
    in logs without a route are dropped.
    """
    logs = {place.log: place for place in session.logs}
    for new in positions:
        old = logs.get(new.log)
        if old is None or old.era != new.era:
            old = LogPosition(new.log)
        position, starts = max(old.position, new.position), dict((*old.starts, *new.starts))
        ahead = tuple((name, seq) for name, seq in starts.items() if seq > position and name in filters)
        logs[new.log] = new._replace(position=position, starts=ahead)
    return session._replace(logs=tuple(logs[route.id] for route in routes if route.id in logs))


def with_acknowledged(session: StoredSession, reported: Sequence[Acknowledged]) -> StoredSession:
    """``session`` with the ``reported`` records. It forgets those that its positions have passed, those of logs or
    eras that it has left, and those beyond `MISSING_ACKS_MAX`, whose messages then come again.
    """
    if not (reported or session.acknowledged):
        return session
    positions = {("", 0): session.position} | {(place.log, place.era): place.position for place in session.logs}
    kept, room = [], SEQ_BYTES * MISSING_ACKS_MAX
    for record in {record.log: record for record in (*session.acknowledged, *reported)}.values():
        if record.through > positions.get((record.log, record.era), SEQ_MAX) and len(record.missing) <= room:
            kept.append(record)
            room -= len(record.missing)
    return session._replace(acknowledged=tuple(kept))


def check_starts(session: StoredSession, most: int) -> None:
    if sum(len(place.starts) for place in session.logs) > most:
        raise Busy(f"{most} subscriptions of this session begin beyond its positions: acknowledge its messages")


def interrupted(session: StoredSession, last_seq: int) -> StoredSession:
    """Returns ``session`` with everything up to ``last_seq`` marked as possibly sent, for a connection that could not
    say how far it has sent.
    """
    return session._replace(sent_seq=last_seq, logs=tuple(place._replace(sent_seq=SEQ_MAX) for place in session.logs))


def _with_inbound(session: StoredSession, released: Sequence[int], received: Sequence[int]) -> StoredSession:
    gone = set(released)
    ids = (*[packet_id for packet_id in session.inbound if packet_id not in gone], *received)
    _check_ids(ids)
    return session._replace(inbound=ids)


def _with_outbound(session: StoredSession, update: SessionUpdate) -> StoredSession:
    completed, delivered, begun_seq = set(update.completed), set(update.delivered), session.begun_seq
    kept = [
        packet._replace(is_received=True) if packet.packet_id in delivered else packet
        for packet in session.outbound
        if packet.packet_id not in completed
    ]
    for packet in update.begun:
        if not packet.retained_key:
            if packet.seq <= begun_seq:
                raise BadRequest(f"QoS 2 delivery has reached seq {begun_seq}, so it can't begin {packet.seq}")
            begun_seq = packet.seq
    packets = (*kept, *update.begun)
    _check_ids([packet.packet_id for packet in packets])
    return session._replace(outbound=packets, begun_seq=begun_seq)


def _check_ids(ids: Sequence[int]) -> None:
    if len(ids) > PACKET_IDS_MAX:
        raise Busy(f"an MQTT session has at most {PACKET_IDS_MAX} unfinished QoS 2 messages in each direction")
    if len(set(ids)) < len(ids):
        raise BadRequest("the packet id of a QoS 2 message is still in use")
