"""MQTT sessions as values: what the log stores of a session, the updates that change it, and their limits.

A connection begins with `OpenSession`, which gives it an *epoch*: a number that is new with each CONNECT and unique in
the log. It goes on with `SessionUpdate`, and ends with `CloseSession`. Each of the three is atomic, and the log refuses
those of an epoch that has ended. `log.mqtt.log` submits them, and `machine.mqtt.sessions` applies them.

No message is copied for a session. It has a *position* in each log, and its subscriptions select what follows.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Sequence
from enum import Enum
from typing import Any, NamedTuple

from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.results import Stored

SHARED_DIGEST_CHARS = 16
SESSIONS_MAX = 200_000
SUBSCRIPTIONS_MAX = 10_000
"""Subscriptions of one session. It may have as many again that have ended, until its position passes them."""
ALL_SUBSCRIPTIONS_MAX = 2_000_000
STARTS_MAX = SUBSCRIPTIONS_MAX
"""The `LogPosition.starts` of one session, in all logs together."""
EARLY_SUBSCRIPTIONS_MAX, EARLY_STARTS_MAX, EARLY_USER_SESSIONS_MAX = 256, 2_048, 1_000
"""The limits before `format.levels.MQTT_SIZES_SINCE`. The last is for the sessions of one user of a token."""
RETAINED_SPARE_BYTES = (1 << 20) + (4 << 10)
"""What the batch of an update may have beyond a batch's limit, because it has a retained message twice."""
SHARED_GROUPS_MAX = 256
EDGES_MAX = 1_024
"""Edge processes that serve MQTT clients, or did so until a moment ago."""
PACKET_IDS_MAX = 1_024
"""Unfinished QoS 2 exchanges of one session, in each direction."""
MISSING_ACKS_MAX = 256
"""The `Acknowledged.missing` of one session, in all logs together. No more messages are in flight to a client."""
EXPIRY_S_MAX = 30 * 24 * 3600
"""A longer session expiry or will delay counts as this one."""
CLIENT_ID_BYTES_MAX = 128
OWNER_BYTES_MAX = 1_024
FILTER_BYTES_MAX = 1_024
WILL_BYTES_MAX = 64 << 10
"""The message of a will."""
WILL_BATCH_BYTES_MAX = 2 * WILL_BYTES_MAX + (8 << 10)
"""The batch of a retained will has the message twice."""
ALL_WILLS_BYTES_MAX = 256 << 20
SEQ_BYTES = 8

HEADER_PREFIX = "mqtt-"
"""Begins the headers in which a message keeps what is particular to MQTT."""
RETAIN_HEADER = "mqtt-retain"
OUTBOX_HEADER = "mqtt-outbox"
"""Of a message that has passed through the outbox: the seq of its copy there, a space, and that copy's timestamp."""
RETAINED_TABLE = "mqtt.retained"
"""Retained messages, keyed by their topic as the log spells it."""
EXPIRY_HEADER = "mqtt-expiry"
"""Seconds after its timestamp at which a message expires. The leader deletes retained rows by it."""
NO_PRODUCER = bytes(16)
"""The producer id of the batches of sessions, all of which have number 1. The log deduplicates their updates."""
OUTBOX = "$mqtt.outbox"
OUTBOX_PREFIX = OUTBOX + "."


def outbox_topic(log: str) -> str:
    """The topic in ``main`` of messages on their way to the log with the id ``log``. Each payload is an encoded run."""
    return OUTBOX_PREFIX + log


# ------------------------------------------------------------------------------------------------------ what is stored
class StoredSubscription(NamedTuple):
    """A subscription to ``filter``, which is spelt as the client did. It selects the seqs in ``(since, until]``.

    ``until`` is None unless it was unsubscribed: it then stays until the position reaches that seq, so that deliveries
    that had begun are finished. ``identifier`` is 0 for none. ``group`` is the consumer group of a shared subscription.

    Unless ``retained_after`` is None, it is still owed the retained rows after that key, if they were written up to
    ``retained_seq``.
    """

    filter: str
    qos: int
    no_local: bool
    retain_as_published: bool
    identifier: int
    group: str
    since: int
    until: int | None = None
    retained_seq: int = 0
    retained_after: str | None = None


class OutboundPacket(NamedTuple):
    """A QoS 2 delivery that has begun. After PUBREC ``is_received``, and only PUBREL may be sent.

    If it is a retained message, ``retained_key`` is the key of its row, and ``seq`` the row's.
    """

    packet_id: int
    seq: int
    retained_key: str = ""
    is_received: bool = False


class LogPosition(NamedTuple):
    """Where a session is in a log other than ``main``, whose route has the id ``log``. Without one it is at the start.

    The seqs are those of the log's ``era``. ``position`` and ``sent_seq`` are as in `StoredSession`. ``starts`` has the
    filters that select only what follows a seq beyond the position, each with that seq.
    """

    log: str
    era: int = 0
    position: int = 0
    sent_seq: int = SEQ_MAX
    starts: tuple[tuple[str, int], ...] = ()


class Acknowledged(NamedTuple):
    """What an MQTT client has acknowledged in one log, beyond its session's position.

    Everything up to the seq ``through`` is acknowledged or not for the session, except the seqs in ``missing``. ``log``
    and ``era`` are as in `LogPosition`, or "" and 0 for ``main``. ``missing`` is from `pack_seqs`.
    """

    log: str = ""
    era: int = 0
    through: int = 0
    missing: bytes = b""


def pack_seqs(seqs: Sequence[int]) -> bytes:
    """Packs ``seqs`` into 8 bytes each, which takes a fifth of the memory of a tuple."""
    return struct.pack(f"<{len(seqs)}Q", *seqs)


def unpack_seqs(packed: bytes) -> tuple[int, ...]:
    return struct.unpack(f"<{len(packed) // SEQ_BYTES}Q", packed)


class StoredSession(NamedTuple):
    """A session at one moment. Its name is its owner and client id, and ``number`` is unique in the log."""

    number: int
    owner: str
    client_id: str
    epoch: int
    """That of its newest connection."""
    incarnation: int
    """That of the node or edge process that serves it; 0 while it is offline."""
    expiry_s: int
    connected_seq: int
    """The log's last seq at CONNECT. QoS 0 messages up to it are not sent."""
    offline_ms: int | None = None
    """When its timers began, by the session clock (`machine.mqtt.sessions`). None until the leader has noted that."""
    subscriptions: tuple[StoredSubscription, ...] = ()
    """Empty in `machine.mqtt.table.SessionTable.by_epoch`, which keeps them apart. See also `SessionResult`."""
    position: int = 0
    """Everything up to this seq is acknowledged, or was not for this session."""
    sent_seq: int = 0
    """Earlier connections may have sent messages up to this seq, which therefore get DUP."""
    begun_seq: int = 0
    """The last seq that was noted for QoS 2 delivery. None up to it may be begun again."""
    gaps: int = 0
    """How often retention has removed messages beyond its position."""
    inbound: tuple[int, ...] = ()
    """The packet ids of QoS 2 messages from the client that are stored, and whose PUBREL has not come."""
    outbound: tuple[OutboundPacket, ...] = ()
    """In the order in which they were begun."""
    logs: tuple[LogPosition, ...] = ()
    acknowledged: tuple[Acknowledged, ...] = ()
    """For the logs in which the client has acknowledged messages beyond the position."""

    def to_encode(self) -> tuple[Any, ...]:
        """The session's fields as a tuple to encode. The last, ``acknowledged``, is left out if it is empty, because
        all nodes must store the same row.
        """
        return self if self.acknowledged else self[:-1]

    @classmethod
    def of(cls, values: Sequence[Any]) -> StoredSession:
        """The session whose fields were encoded as ``values``, with lists for tuples."""
        plain, logs = cls(*values), values[cls._fields.index("logs")]
        return plain._replace(
            subscriptions=tuple(map(StoredSubscription._make, plain.subscriptions)),
            inbound=tuple(plain.inbound),
            outbound=tuple(map(OutboundPacket._make, plain.outbound)),
            logs=tuple(LogPosition._make((*position[:-1], tuple(map(tuple, position[-1])))) for position in logs),
            acknowledged=tuple(map(Acknowledged._make, plain.acknowledged)),
        )


# ------------------------------------------------------------------------------------------------------------- updates
class SessionWill(NamedTuple):
    """The encoded batch to publish when a connection breaks, with the row of a retained will."""

    batch: bytes
    delay_s: int = 0


class OpenSession(NamedTuple):
    """CONNECT: resumes or creates the session, and ends its previous connection.

    With ``is_user`` the owner is the user of a token, to whom `EARLY_USER_SESSIONS_MAX` applies. ``expiry_s`` 0
    makes a session that ends with its connection.
    """

    owner: str
    client_id: str
    clean_start: bool
    expiry_s: int
    will: SessionWill | None = None
    is_user: bool = False
    keeps_acknowledged: bool = False
    """Without it, as in old entries, the session forgets `StoredSession.acknowledged`."""


class NewSubscription(NamedTuple):
    """One filter of SUBSCRIBE. It replaces the options of a subscription to the same filter, whose backlog stays.

    A shared subscription names its ``group``, and the group's filters as the log spells them. The first subscription
    creates the group, and it is removed with the last.
    """

    filter: str
    qos: int
    no_local: bool = False
    retain_as_published: bool = False
    retain_handling: int = 0
    identifier: int = 0
    group: str = ""
    group_filters: Sequence[str] = ()


class SessionUpdate(NamedTuple):
    """Changes to a session, and messages from its client. They take effect in the order of the fields, but ``batch``
    comes last. A connection has one update in flight at a time, or a refusal could reorder its messages.
    """

    epoch: int
    batch: bytes = b""
    """An encoded batch of `NO_PRODUCER`, which may change `RETAINED_TABLE` too."""
    position: int = 0
    """The position never moves back."""
    unsubscribe: Sequence[tuple[str, int]] = ()
    """Filters, each with the last seq whose delivery may have begun."""
    retained_sent: Sequence[tuple[str, int, str | None]] = ()
    """The filter and ``retained_seq`` of subscriptions, each with its new ``retained_after``."""
    subscribe: Sequence[NewSubscription] = ()
    released: Sequence[int] = ()
    """Inbound packet ids whose PUBREL has come. PUBCOMP must wait for the result."""
    received: Sequence[int] = ()
    """The packet ids of the QoS 2 messages in ``batch``. PUBREC must wait for the result."""
    completed: Sequence[int] = ()
    """Outbound packet ids whose PUBCOMP has come. They are free after the result."""
    delivered: Sequence[int] = ()
    """Outbound packet ids whose PUBREC has come. PUBREL must wait for the result."""
    begun: Sequence[OutboundPacket] = ()
    """QoS 2 deliveries. PUBLISH must wait for the result."""
    gaps: int = 0
    """Added to `StoredSession.gaps`."""
    logs: Sequence[LogPosition] = ()
    """Where the new subscriptions begin in other logs."""


class CloseSession(NamedTuple):
    """The end of a connection. Its will is published only ``with_will``. ``expiry_s`` replaces that of CONNECT.

    It may follow an update that is still in flight, and is never refused for lack of space or capacity.
    """

    epoch: int
    with_will: bool
    position: int = 0
    sent_seq: int = 0
    expiry_s: int | None = None
    logs: Sequence[LogPosition] = ()
    acknowledged: Sequence[Acknowledged] = ()
    alive_seq: int | None = None
    """With a retained will: the last seq that its server knew when it last had something from the client."""


class JointPublish(NamedTuple):
    """The messages of the connections ``epochs`` in one ``batch``, which changes no table.

    It is refused as a whole, even if one of the connections has ended. Its result has no session.
    """

    epochs: Sequence[int]
    batch: bytes


Update = OpenSession | SessionUpdate | CloseSession | JointPublish


def needs_space(update: Update) -> bool:
    """Whether a full disk refuses ``update``. Those that finish what has begun may use its reserve."""
    if isinstance(update, SessionUpdate):
        return bool(update.batch or update.subscribe)
    return not isinstance(update, CloseSession)


# ------------------------------------------------------------------------------------------------------------- results
class SessionResult(NamedTuple):
    """An update that a majority has synced, and that this node has applied.

    ``session`` is as the update left it. ``stored`` has the seqs of its batch; without one it has no messages, and
    ``first_seq - 1`` was the log's last seq. ``is_present`` is the flag of CONNACK.

    Only after `OpenSession` does the session have all its subscriptions. Otherwise it has at least those that the
    update has made, replaced or ended, and may lack its ``logs``.

    At an edge, ``session`` and ``stored`` are empty unless the update opens a session or changes its subscriptions.
    """

    session: StoredSession
    stored: Stored
    is_present: bool = False


PLAIN_SUCCESS = SessionResult(StoredSession(0, "", "", 0, 0, 0, 0), Stored(0, 0, 0))
"""Stands for the result of an update that neither opens a session nor changes its subscriptions."""


class ClosedBy(Enum):
    """Why the log has ended a connection that its node had not closed."""

    TAKEOVER = "takeover"
    ADMIN = "admin"


def shared_digest(patterns: Sequence[str], is_queue: bool) -> str:
    """The last token in the name of a shared subscription's consumer group."""
    words = ("", *patterns) if is_queue else patterns
    return hashlib.sha256(" ".join(words).encode()).hexdigest()[:SHARED_DIGEST_CHARS]


def is_shared_group(name: str, filters: Sequence[str]) -> bool:
    """Whether a group is a shared subscription's. It has sorted its ``filters``, which puts ``a`` before ``a.>``."""
    patterns = sorted(filters, reverse=True)
    return any(name.endswith("." + shared_digest(patterns, is_queue)) for is_queue in (False, True))
