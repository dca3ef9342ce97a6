"""The bytes of the two kinds of commands that change MQTT sessions (`mqtt_sessions`).

Both have a header and perhaps a batch, joined like a transaction (`commands.join_transaction`).

An **update** comes from the node or edge that serves a connection. Its header is, little-endian::

    0   8   its incarnation
    8   8   the update's number in that incarnation, from 1
    16  8   the connection's epoch, or 0
    24  1   the operation, plus the flags `HAS_BATCH` and `NEEDS_SPACE`
    25  ..  the fields of the update, as msgpack; nothing for `PUBLISH` and `DECLINED`

A **duty** comes from the leader. Its header is msgpack: a name from `DUTIES`, and that duty's values.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.batch import BATCH_HEADER_BYTES
from lanyinglog.format.mqtt_sessions import (
    CLIENT_ID_BYTES_MAX,
    FILTER_BYTES_MAX,
    MISSING_ACKS_MAX,
    OWNER_BYTES_MAX,
    SEQ_BYTES,
    WILL_BATCH_BYTES_MAX,
    Acknowledged,
    CloseSession,
    JointPublish,
    LogPosition,
    NewSubscription,
    OpenSession,
    OutboundPacket,
    SessionUpdate,
    SessionWill,
    Update,
)
from lanyinglog.format.routes import LOGS_MAX
from lanyinglog.format.tables import KEY_BYTES_MAX
from lanyinglog.machine.commands import join_transaction
from lanyinglog.wire.fields import NAME_BYTES_MAX, SEQ_MAX

PUBLISH, CHANGE, OPEN, CLOSE, POSITIONS, DECLINED, LOG_POSITIONS, ACKNOWLEDGED, JOINT_PUBLISH = range(9)
"""`PUBLISH` is a `SessionUpdate` that has only a batch. `DECLINED` uses up the number of one that found no space."""
OPERATION_BITS = 0x3F
HAS_BATCH = 0x40
"""Without it, a batch that can't be parsed would look like none, and be acknowledged."""
NEEDS_SPACE = 0x80
"""Set if the update is not one of those that finish what has begun, which may use the reserve of a full disk."""
HEAD = struct.Struct("<QQQB")
POSITIONS_AT_ONCE = 2_048
ACKNOWLEDGED_AT_ONCE = 256
"""Each has about 2 KiB at most."""
DUTIES_AT_ONCE = 512
"""The most sessions that one command of the leader changes."""
_SIZE_AND_HEAD = struct.Struct("<IQQQB")
UPDATE_BYTES_MIN = _SIZE_AND_HEAD.size
_U32 = struct.Struct("<I")
_MESSAGES_AT = BATCH_HEADER_BYTES - 2 * _U32.size


# ------------------------------------------------------------------------------------------------------------ encoding
def encode_update(incarnation: int, number: int, update: Update) -> bytes:
    """The body of the command for ``update``."""
    if isinstance(update, OpenSession):
        fields: tuple[object, ...] = update if update.keeps_acknowledged else update[:-1]  # as before level 13
        return _join(incarnation, number, 0, OPEN | NEEDS_SPACE, codec.pack(fields))
    if isinstance(update, CloseSession):
        fields = update[1:] if update.acknowledged or update.alive_seq is not None else update[1:-2]
        return _join(incarnation, number, update.epoch, CLOSE, codec.pack(fields))
    if isinstance(update, JointPublish):
        operation = JOINT_PUBLISH | HAS_BATCH | NEEDS_SPACE
        return _join(incarnation, number, 0, operation, codec.pack(update.epochs)) + update.batch
    flags = HAS_BATCH | NEEDS_SPACE if update.batch else NEEDS_SPACE if update.subscribe else 0
    if any(update[2:]):
        return _join(incarnation, number, update.epoch, CHANGE | flags, codec.pack(update[2:])) + update.batch
    return _join(incarnation, number, update.epoch, PUBLISH | flags) + update.batch


def encode_positions(incarnation: int, number: int, positions: Sequence[tuple[int, int]]) -> bytes:
    """The body of an update that moves many sessions, each given by its epoch and position."""
    return _join(incarnation, number, 0, POSITIONS, codec.pack(positions))


def encode_log_positions(incarnation: int, number: int, positions: Sequence[tuple[int, LogPosition]]) -> bytes:
    """The body of an update that moves many sessions in logs other than ``main``, each with its epoch and position."""
    return _join(incarnation, number, 0, LOG_POSITIONS, codec.pack(positions))


def encode_acknowledged(incarnation: int, number: int, acknowledged: Sequence[tuple[int, Acknowledged]]) -> bytes:
    """The body of an update that records for many sessions, each given by its epoch, what is acknowledged beyond their
    positions.
    """
    return _join(incarnation, number, 0, ACKNOWLEDGED, codec.pack(acknowledged))


def encode_duty(name: str, *values: object, batch: bytes = b"") -> bytes:
    """The body of the command for one of `DUTIES`."""
    assert name in DUTIES
    return join_transaction(codec.pack([name, *values]), batch)


def _join(incarnation: int, number: int, epoch: int, operation: int, fields: bytes = b"") -> bytes:
    return _SIZE_AND_HEAD.pack(HEAD.size + len(fields), incarnation, number, epoch, operation) + fields


def declined(body: bytes) -> bytes:
    """The body that stands in for the update ``body`` if the disk is full. It is ``body`` if that may be stored."""
    _, incarnation, number, epoch, operation = _SIZE_AND_HEAD.unpack_from(body)
    return _join(incarnation, number, epoch, DECLINED) if operation & NEEDS_SPACE else body


def epoch_in(body: bytes) -> int:
    """The epoch of the update ``body``."""
    return int(_SIZE_AND_HEAD.unpack_from(body)[3])


def opening_in(body: bytes) -> OpenSession | None:
    """Decodes the update ``body`` if it opens a session, and otherwise returns None. Raises `BadRequest`."""
    size, *_, operation = _SIZE_AND_HEAD.unpack_from(body)
    return decode_fields(OPEN, body[_U32.size : _U32.size + size]) if operation & OPERATION_BITS == OPEN else None


def batch_in(body: bytes) -> bytes:
    """The batch of the command ``body``; empty if it has none."""
    return body[_U32.size + _U32.unpack_from(body)[0] :]


def messages_in(body: bytes) -> int:
    """How many messages the command ``body`` adds, by the header of its batch."""
    at = _U32.size + _U32.unpack_from(body)[0] + _MESSAGES_AT
    return int(_U32.unpack_from(body, at)[0]) if at + _U32.size <= len(body) else 0


# ------------------------------------------------------------------------------------------------------------ decoding
_Shape = Callable[[Any], Any]
"""Checks a decoded value and converts it. Raises `ValueError` or `TypeError`."""


def _plain(kind: type, fits: Callable[[Any], bool] = lambda value: True) -> _Shape:
    def check(value: Any) -> Any:
        if type(value) is not kind or not fits(value):
            raise ValueError(f"{value!r:.99} has the wrong type, or is out of bounds")
        return value

    return check


def _number(low: int = 0, high: int = SEQ_MAX) -> _Shape:
    return _plain(int, range(low, high + 1).__contains__)


def _text(bytes_max: int) -> _Shape:
    return _plain(str, lambda text: len(text.encode()) <= bytes_max)


def _or_none(shape: _Shape) -> _Shape:
    return lambda value: None if value is None else shape(value)


def _many(shape: _Shape, most: int = 1 << 16) -> _Shape:
    is_list = _plain(list, lambda values: len(values) <= most)
    return lambda values: tuple(map(shape, is_list(values)))


def _record(*shapes: _Shape, make: Callable[..., Any] = lambda *values: values) -> _Shape:
    is_list = _plain(list)
    return lambda values: make(*[shape(value) for shape, value in zip(shapes, is_list(values), strict=True)])


def _extended(shape: _Shape, least: int, *defaults: object) -> _Shape:
    """The shape of a record whose fields after the first ``least`` came with a later feature level. If they are absent,
    it fills in ``defaults``.
    """
    is_list = _plain(list)
    return lambda values: shape([*values, *defaults] if len(is_list(values)) == least else values)


_COUNT, _FLAG, _NAME = _number(), _plain(bool), _text(NAME_BYTES_MAX)
_FILTER, _KEY, _PACKET_ID = _text(FILTER_BYTES_MAX), _text(KEY_BYTES_MAX), _number(1, 0xFFFF)
_EPOCHS = _many(_COUNT, DUTIES_AT_ONCE)
_CLIENT_ID = _plain(str, lambda text: "\0" not in text and 0 < len(text.encode()) <= CLIENT_ID_BYTES_MAX)
_WILL = _record(_plain(bytes, lambda batch: 0 < len(batch) <= WILL_BATCH_BYTES_MAX), _COUNT, make=SessionWill)
_SUBSCRIPTION = _record(
    _FILTER, _number(0, 2), _FLAG, _FLAG, _number(0, 2), _COUNT, _NAME, _many(_NAME), make=NewSubscription
)
_LOG_POSITION = _record(_NAME, _COUNT, _COUNT, _COUNT, _many(_record(_FILTER, _COUNT)), make=LogPosition)
_LOGS = _many(_LOG_POSITION, LOGS_MAX)
_SEQS = _plain(bytes, lambda packed: len(packed) in range(0, SEQ_BYTES * MISSING_ACKS_MAX + 1, SEQ_BYTES))
_ACKNOWLEDGED = _record(_NAME, _COUNT, _COUNT, _SEQS, make=Acknowledged)
_OPEN = _record(_text(OWNER_BYTES_MAX), _CLIENT_ID, _FLAG, _COUNT, _or_none(_WILL), _FLAG, _FLAG, make=OpenSession)
_CLOSE = _record(
    *(_FLAG, _COUNT, _COUNT, _or_none(_COUNT), _LOGS, _many(_ACKNOWLEDGED, LOGS_MAX + 1), _or_none(_COUNT)),
    make=lambda *values: CloseSession(0, *values),
)
_FIELDS: Mapping[int, _Shape] = {
    OPEN: _extended(_OPEN, 6, False),
    CLOSE: _extended(_CLOSE, 5, [], None),
    CHANGE: _record(
        _COUNT,
        _many(_record(_FILTER, _COUNT)),
        _many(_record(_FILTER, _COUNT, _or_none(_KEY))),
        _many(_SUBSCRIPTION),
        *[_many(_PACKET_ID)] * 4,
        _many(_record(_PACKET_ID, _COUNT, _KEY, _FLAG, make=OutboundPacket)),
        _number(0, 0xFFFF),
        _LOGS,
        make=lambda *values: SessionUpdate(0, b"", *values),
    ),
    JOINT_PUBLISH: _plain(list, lambda epochs: set(map(type, epochs)) == {int}),
    POSITIONS: _many(_record(_COUNT, _COUNT), POSITIONS_AT_ONCE),
    LOG_POSITIONS: _many(_record(_COUNT, _LOG_POSITION), POSITIONS_AT_ONCE),
    ACKNOWLEDGED: _many(_record(_COUNT, _ACKNOWLEDGED), ACKNOWLEDGED_AT_ONCE),
}
DUTIES: Mapping[str, _Shape] = {
    "begin": _record(_NAME, _COUNT, _number(1)),
    "begin_edge": _record(_NAME, _number(1)),
    "end": _record(_COUNT),
    "tick": _record(_COUNT, _EPOCHS),
    "will": _record(_COUNT),
    "overtaken_will": _record(_COUNT),
    "heard": _record(_COUNT, _many(_COUNT)),
    "expire": _record(_KEY, _COUNT),
    "remove": _record(_EPOCHS),
    "forwarded": _record(_NAME, _COUNT, _COUNT, _COUNT, _FLAG),
}
"""The values of each duty. The methods of `mqtt_sessions.MqttSessions` describe them."""


def decode_fields(operation: int, header: bytes) -> Any:
    """Decodes and checks the fields of the update in ``header``. Depending on ``operation``, they are the update
    without its epoch and batch, or epochs, perhaps with positions. Raises `BadRequest`.
    """
    try:
        return _FIELDS[operation](codec.unpack(header[HEAD.size :]))
    except (ProtocolError, KeyError, TypeError, ValueError) as error:
        raise BadRequest(f"invalid update of an MQTT session: {error}") from error


def decode_duty(header: bytes) -> tuple[str, tuple[Any, ...]]:
    """The name and the checked values of the duty in ``header`` (`encode_duty`). Raises `BadRequest`."""
    try:
        name, *values = codec.unpack(header)
        return name, DUTIES[name](values)
    except (ProtocolError, KeyError, TypeError, ValueError) as error:
        raise BadRequest(f"malformed MQTT command: {error}") from error
