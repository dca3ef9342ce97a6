"""Messages from a node to a client. `lanyinglog.wire.codec` has the general rules."""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Self

import google_crc32c
import msgspec

from lanyinglog import errors
from lanyinglog.errors import LanyingError, Outcome
from lanyinglog.format.batch import BATCH_BYTES_MAX, MESSAGES_MAX, RUN_HEADER_BYTES
from lanyinglog.format.lineage import ERAS_MAX, Era, Lineage
from lanyinglog.format.results import Item, Stored
from lanyinglog.wire.base import FEATURE_LIST, FEATURES, Body, Scope, WireMessage
from lanyinglog.wire.fields import (
    COUNT,
    COUNT_OR_NULL,
    SEQ_MAX,
    TEXT,
    TEXT_BYTES_MAX,
    TEXT_OR_NULL,
    U32_MAX,
    Fields,
    Value,
)
from lanyinglog.wire.frames import CRC_AT, HEAD_BYTES, HEADER_BYTES_MAX, encode_frame_head, encode_packed_head

FRAME_BYTES_MAX = BATCH_BYTES_MAX + HEADER_BYTES_MAX + HEAD_BYTES
"""The largest frame on a client's connection: enough to publish or push one batch of the largest size."""
WEB_MAX = 64
"""The most web addresses in a welcome. No cluster has nearly as many members."""


class ConnectionLimits(msgspec.Struct, frozen=True):
    """The limits of this connection: bytes, messages in a batch, a producer's unacknowledged batches, and so on."""

    frame_bytes_max: int = FRAME_BYTES_MAX
    batch_bytes_max: int = BATCH_BYTES_MAX
    messages_max: int = MESSAGES_MAX
    producer_window: int = 16
    subscriptions_max: int = 64


class Welcome(WireMessage, frozen=True):
    """The reply to `Hello`: the negotiated protocol version, the node's names, its limits and its `FEATURES`.

    ``leader_client`` is the client address of the leader of the first log, if the node knows it. ``lineage`` lists the
    eras of that log (`format.lineage`). It is empty if the node knows none yet. ``web`` lists the addresses at
    which browsers reach the members, as far as the node knows.

    ``routes`` is the version of the cluster's routes (`format.routes`), and ``log_id`` the id of a log other than
    ``main``. For such a log, everything else describes that log too.

    An ``edge`` serves every log, forwards to its leader, and names no node.

    ``seed`` is 32 random bytes in hex, for a client that has no source of its own and names the feature ``seed``.

    ``joint`` invites joint batches (`producer.joint`). A client with a quota is not invited, because the parts of a
    refused one would be charged twice.
    """

    KIND, NAME, SCOPE = 65, "welcome", Scope.CONNECTION
    FIELDS: ClassVar = {
        "version": Value(int, 1, 0xFFFF),
        "node": TEXT,
        "cluster": TEXT,
        "leader_client": TEXT_OR_NULL,
        "features": FEATURE_LIST,
        **dict.fromkeys(ConnectionLimits.__struct_fields__, Value(int, 1, U32_MAX)),
        "eras": Value(list, high=ERAS_MAX, or_null=True, items=Value(list, 2, 2, items=COUNT)),
        "web": Value(list, high=WEB_MAX, or_null=True, items=TEXT),
        "routes": COUNT_OR_NULL,
        "log_id": TEXT_OR_NULL,
        "edge": Value(bool, or_null=True),
        "seed": TEXT_OR_NULL,
        "joint": Value(bool, or_null=True),
    }
    version: int
    node: str
    cluster: str
    leader_client: str | None
    limits: ConnectionLimits
    features: tuple[str, ...] = FEATURES
    lineage: Lineage = ()
    web: tuple[str, ...] = ()
    routes: int = 0
    log_id: str | None = None
    edge: bool = False
    seed: str | None = None
    joint: bool = False

    def header(self) -> dict[str, Any]:
        return {
            "version": self.version,
            "node": self.node,
            "cluster": self.cluster,
            "leader_client": self.leader_client,
            **{name: getattr(self.limits, name) for name in ConnectionLimits.__struct_fields__},
            "features": self.features,
            "eras": self.lineage,
            **({"web": self.web} if self.web else {}),
            **({"routes": self.routes} if self.routes else {}),
            **({"log_id": self.log_id} if self.log_id else {}),
            **({"edge": True} if self.edge else {}),
            **({"seed": self.seed} if self.seed else {}),
            **({"joint": True} if self.joint else {}),
        }

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        values = fields.read(cls.FIELDS)
        values["limits"] = ConnectionLimits(*(values.pop(name) for name in ConnectionLimits.__struct_fields__))
        values["features"] = tuple(values["features"] or ())
        values["web"] = tuple(values["web"] or ())
        values["routes"] = values["routes"] or 0
        values["edge"] = bool(values["edge"])
        values["joint"] = bool(values["joint"])
        eras = values.pop("eras") or ()
        return cls(**values, lineage=tuple(Era(*era) for era in eras))


class Acked(WireMessage, frozen=True):
    """The batch of this request is committed (P1). `lanyinglog.format.results.Stored` explains the fields.

    For a duplicate so old that the log has forgotten its original result, all numbers are 0. The reply to a `Delay`
    also has the ``delayed_id`` under which the batch is stored.
    """

    KIND, NAME = 66, "acked"
    FIELDS: ClassVar = {
        "first_seq": COUNT,
        "count": Value(int, high=MESSAGES_MAX),
        "timestamp": COUNT,
        "duplicate": Value(bool),
        "delayed_id": Value(int, 1, or_null=True),
    }
    first_seq: int
    count: int
    timestamp: int
    duplicate: bool = False
    delayed_id: int | None = None

    def header(self) -> dict[str, Any]:
        header = super().header()
        if self.delayed_id is None:
            del header["delayed_id"]
        return header

    @classmethod
    def of(cls, ack: Stored) -> Self:
        return cls(ack.first_seq, ack.count, ack.timestamp, ack.duplicate)


_ACKED = struct.Struct(">12sQ7sI11sQ10sB")
_ACKED_BYTES = HEAD_BYTES + _ACKED.size
_TRUE, _FALSE = 0xC3, 0xC2


def encode_acked(request: int, ack: Stored | Acked) -> bytes:
    """Encodes an `Acked` frame. It is the most frequent frame from a node, so its integers have a fixed size."""
    packed = _ACKED.pack(
        b"\x84\xa9first_seq\xcf",
        ack.first_seq,
        b"\xa5count\xce",
        ack.count,
        b"\xa9timestamp\xcf",
        ack.timestamp,
        b"\xa9duplicate",
        _TRUE if ack.duplicate else _FALSE,
    )
    return encode_packed_head(Acked.KIND, request, packed, 0)


_ACKED_HEAD = struct.Struct("<8sII")  # the constant prefix, the request id and the CRC32C
_EXAMPLE = encode_acked(0, Acked(0, 0, 0))
_ACKED_START = _EXAMPLE[:8]
_ACKED_KEYS = _ACKED.unpack_from(_EXAMPLE, HEAD_BYTES)[:-1:2]


def decode_acked(frame: bytes | bytearray | memoryview) -> tuple[int, Acked] | None:
    """Fast path for a frame from `encode_acked`, five times as fast as the general decoder.

    Returns the request id and message, or None if ``frame`` is anything else and needs the general decoder.
    """
    if len(frame) != _ACKED_BYTES:
        return None
    start, request, crc = _ACKED_HEAD.unpack_from(frame)
    key, first_seq, key_2, count, key_3, timestamp, key_4, duplicate = _ACKED.unpack_from(frame, HEAD_BYTES)
    if (
        start != _ACKED_START
        or (key, key_2, key_3, key_4) != _ACKED_KEYS
        or first_seq > SEQ_MAX
        or count > MESSAGES_MAX
        or timestamp > SEQ_MAX
        or duplicate not in (_TRUE, _FALSE)
        or google_crc32c.extend(google_crc32c.value(bytes(frame[:CRC_AT])), bytes(frame[HEAD_BYTES:])) != crc
    ):
        return None
    return request, Acked(first_seq, count, timestamp, duplicate == _TRUE)


class Subscribed(WireMessage, frozen=True):
    """The subscription starts at message ``next_seq``. ``last_seq`` is the newest committed one at that time.

    If retention has removed messages from the requested seq or time on, ``trimmed`` is true, and ``next_seq`` is the
    seq from which some remain.
    """

    KIND, NAME = 67, "subscribed"
    FIELDS: ClassVar = {"next_seq": Value(int, 1), "last_seq": COUNT, "trimmed": Value(bool, or_null=True)}
    next_seq: int
    last_seq: int
    trimmed: bool | None = None

    def header(self) -> dict[str, Any]:
        return {"next_seq": self.next_seq, "last_seq": self.last_seq, **({"trimmed": True} if self.trimmed else {})}


_ITEM = struct.Struct("<QQI")
_ITEM_AND_COUNT = struct.Struct("<QQI12xI4x")  # with the header of the run that follows
ITEM_HEAD_BYTES = _ITEM.size
RUN_COUNT = struct.Struct("<12xI")  # the message count in a run's header (`lanyinglog.format.batch`)


class Push(WireMessage, frozen=True):
    """The next part of a subscription. ``items`` has every matching message with ``prev < seq <= through``.

    ``prev`` is the ``through`` of the push before it, and ``next_seq - 1`` of `Subscribed` for the first one. Runs are
    never cut. So the first one may begin at or below ``prev``, if the subscription began in its middle. If nothing
    matched, ``items`` is empty. ``purged`` counts matching messages that are left out because they were purged. It
    covers this push, and later ones as far as the node knows.

    The frame's body has the items. Each is ``<QQI`` first_seq, timestamp (ns) and length of the run, then the run. The
    header's ``crc`` covers these 20-byte heads, and runs have their own.
    """

    KIND, NAME, HAS_BODY = 68, "push", True
    FIELDS: ClassVar = dict.fromkeys(("prev", "through", "messages"), COUNT) | {
        "purged": COUNT_OR_NULL,
        "crc": Value(int, 0, U32_MAX),
    }
    prev: int
    through: int
    messages: int
    items: tuple[Item, ...]
    body_bytes: int
    """The bytes of credit that the frame consumes."""
    purged: int = 0

    def header(self) -> dict[str, Any]:
        heads = [_ITEM.pack(item.first_seq, item.timestamp, len(item.run)) for item in self.items]
        return _push_header(self.prev, self.through, self.messages, heads, self.purged)

    def body(self) -> Sequence[bytes | memoryview]:
        parts: list[bytes | memoryview] = []
        for item in self.items:
            parts += (_ITEM.pack(item.first_seq, item.timestamp, len(item.run)), item.run)
        return parts

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        prev, through, messages, purged, crc = fields.read(cls.FIELDS).values()
        if through < prev:
            raise fields.fail(f"it goes back from {prev} to {through}")
        items = _read_items(fields, body, prev, through, crc)
        found = sum([item.count for item in items])
        if found != messages:
            raise fields.fail(f"it counts {messages} messages, but its runs have {found}")
        return cls(prev, through, messages, items, len(body), purged or 0)


def _push_header(prev: int, through: int, messages: int, heads: Sequence[bytes], purged: int) -> dict[str, Any]:
    header = {"prev": prev, "through": through, "messages": messages, "crc": google_crc32c.value(b"".join(heads))}
    return header | {"purged": purged} if purged else header


def _read_items(fields: Fields, body: bytes, prev: int, through: int, crc: int) -> tuple[Item, ...]:
    items: list[Item] = []
    heads: list[bytes] = []
    view = memoryview(body)
    at = 0
    last = prev  # the highest seq so far; the first run may begin below it, but must end above it
    end, unpack = len(body), _ITEM_AND_COUNT.unpack_from
    while at < end:
        try:
            first_seq, timestamp, run_bytes, count = unpack(body, at)
        except struct.error:
            raise fields.fail("an item is cut off") from None
        run_at = at + ITEM_HEAD_BYTES
        heads.append(body[at:run_at])
        at = run_at + run_bytes
        if run_bytes < RUN_HEADER_BYTES or at > end:
            raise fields.fail(f"a run of {run_bytes} bytes does not fit")
        if not 1 <= count <= MESSAGES_MAX:
            raise fields.fail(f"a run of {count} messages")
        begins_in_order, last_of_run = first_seq > last or (not items and first_seq >= 1), first_seq + count - 1
        if not begins_in_order or not last < last_of_run <= through or timestamp > SEQ_MAX:
            raise fields.fail(f"a run of {count} from seq {first_seq} at {timestamp} between {last} and {through}")
        items.append(Item(first_seq, timestamp, count, view[run_at:at]))
        last = last_of_run
    if google_crc32c.value(b"".join(heads)) != crc:
        raise fields.fail("the heads of its items fail their CRC32C")
    return tuple(items)


def encode_push(
    request: int, *, prev: int, through: int, items: Sequence[Item], purged: int = 0
) -> tuple[bytes, int, int]:
    """A `Push` as ``(frame, messages, body bytes)``. A node calls this for each page of each subscription."""
    heads = [_ITEM.pack(item.first_seq, item.timestamp, len(item.run)) for item in items]
    messages = sum([item.count for item in items])
    runs = [item.run for item in items]
    body_bytes = ITEM_HEAD_BYTES * len(items) + sum(map(len, runs))
    head = encode_frame_head(Push.KIND, request, _push_header(prev, through, messages, heads, purged), body_bytes)
    parts: list[bytes | memoryview] = [head] * (1 + 2 * len(items))
    parts[1::2], parts[2::2] = heads, runs
    return b"".join(parts), messages, body_bytes


class Unsubscribed(WireMessage, frozen=True):
    """No more pushes follow for this request id, which may be reused. Also sent for an unknown subscription."""

    KIND, NAME = 69, "unsubscribed"


class StatusReply(WireMessage, frozen=True):
    """The fields of `log.status.NodeStatus`, as a msgpack map in the body."""

    KIND, NAME, HAS_BODY, BODY = 70, "status_reply", True, Body.of_map("status")
    status: Mapping[str, Any]


class NewestReply(WireMessage, frozen=True):
    """The reply to `Newest`. Every message that was committed before the request has at most this seq."""

    KIND, NAME, FIELDS = 82, "newest_reply", {"last_seq": COUNT}
    last_seq: int


class OperationReply(WireMessage, frozen=True):
    """The reply to `OperationRequest`: the result (`lanyinglog.wire.operations`), as a msgpack map in the body."""

    KIND, NAME, FEATURE, HAS_BODY, BODY = 83, "answer", "ask", True, Body.of_map("answer")
    answer: Mapping[str, Any]


class RoutesChanged(WireMessage, frozen=True):
    """The routes now have this ``version``. The operation ``logs`` lists them. Only connections to ``main`` get it."""

    KIND, NAME, FEATURE, SCOPE, FIELDS = 79, "routes", "logs", Scope.CONNECTION, {"version": COUNT}
    version: int


class Pong(WireMessage, frozen=True):
    KIND, NAME = 72, "pong"


class Error(WireMessage, frozen=True):
    """A request failed (`lanyinglog.errors`). With request id 0 the whole connection failed, and is then closed."""

    KIND, NAME, SCOPE = 73, "error", Scope.EITHER
    FIELDS: ClassVar = {"code": TEXT, "outcome": TEXT, "message": Value(str, high=TEXT_BYTES_MAX), "hint": TEXT_OR_NULL}
    code: str
    outcome: Outcome
    message: str
    hint: str | None = None

    @classmethod
    def of(cls, error: LanyingError) -> Self:
        clipped = error.message.encode(errors="replace")[:TEXT_BYTES_MAX].decode(errors="ignore")
        return cls(error.code, error.outcome, clipped, error.hint)

    def exception(self) -> LanyingError:
        """The exception for the client to raise, with the outcome that the node reported."""
        return errors.from_wire(self.code, self.message, hint=self.hint, outcome=self.outcome)

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        values = fields.read(cls.FIELDS)
        if values["outcome"] not in list(Outcome):
            raise fields.fail(f"outcome {values['outcome']!r} is neither definite nor unknown")
        return cls(**values | {"outcome": Outcome(values["outcome"])})
