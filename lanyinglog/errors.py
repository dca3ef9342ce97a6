"""Every error that lanyinglog raises or sends, in one table.

An error answers three questions. Its class says whose fault it is, its wire ``code`` is for programs, and its
``outcome`` says whether the operation may have happened (promise P7):

- ``Outcome.DEFINITE``: it did not happen and never will. It is safe to repeat it.
- ``Outcome.UNKNOWN``: it may have happened, or may still happen. Retry with the same producer id and batch number, or
  look at the log.

The wire carries ``code``, ``outcome``, ``message`` and, for some, a ``hint`` (`docs/protocol.md` prints this table).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, ClassVar


class Outcome(StrEnum):
    """Whether a failed operation may have taken effect."""

    DEFINITE = "definite"
    """The operation did not happen and never will, so it is safe to repeat."""
    UNKNOWN = "unknown"
    """The operation may have happened, or may still happen."""


class LanyingError(Exception):
    """The base class of all errors that the package raises deliberately."""

    code: ClassVar[str] = "internal"
    """The name of the error for programs, such as ``not_leader``. It is the same in the protocol and over HTTP."""
    outcome: Outcome = Outcome.UNKNOWN
    """Whether the failed operation may have taken effect. An error that a node has sent has the node's outcome."""
    advice: str = "check the node's log, and report this as a bug"
    """What to do about the error, for people."""

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        """What went wrong, for people."""
        self.hint = hint
        """A detail that depends on the class, or None. For `NotLeader` it is the leader's client address."""

    def advice_in(self, interface: Mapping[type[LanyingError], str]) -> str:
        """The raiser's advice if it gave any, or else what ``interface`` has for this class, or else the class's."""
        if "advice" in vars(self):
            return self.advice
        return interface.get(type(self), self.advice)


class _Definite:
    """Marks errors after which the operation did not happen, and never will."""

    outcome: Outcome = Outcome.DEFINITE


# ----------------------------------------------------------- the other side broke the protocol
class ProtocolError(_Definite, LanyingError):
    """The peer sent bytes that break the protocol; its connection is closed."""

    code = "protocol"
    advice = "fix the client: see docs/protocol.md"


class UnsupportedVersion(ProtocolError):
    """The two sides have no protocol version in common.

    A client also raises it for a call that needs a feature which the nodes do not have yet.
    """

    code = "unsupported_version"
    advice = "upgrade the older side"


class FrameTooLarge(ProtocolError):
    """A frame's declared size exceeds the limit of this port."""

    code = "frame_too_large"
    advice = "send smaller batches; the welcome frame names the limit"


class Unauthorized(ProtocolError):
    """The peer could not prove that it belongs to the cluster."""

    code = "unauthorized"
    advice = "use the cluster's secret"


# ----------------------------------------------------------- the request is wrong
class BadRequest(_Definite, LanyingError):
    """The request is well-formed but invalid."""

    code = "bad_request"
    advice = "correct the request"


class BadToken(BadRequest):
    """The client's token is missing, invalid, expired or revoked."""

    code = "bad_token"
    advice = "get a new access token from its issuer, or sign one with lanyinglog token"


class Forbidden(BadRequest):
    """The client lacks permission for this request. The message lists what it is allowed."""

    code = "forbidden"
    advice = "ask the cluster's administrator for the permission (lanyinglog key set)"


class BadBatch(BadRequest):
    """A batch is malformed, over a limit, or fails its CRC32C (then suspect memory or network)."""

    code = "bad_batch"
    advice = "correct the message, and send it again"


class BadTopic(BadRequest):
    """A topic or filter breaks the rules for names."""

    code = "bad_topic"
    advice = "dot-separated words, no spaces or control characters, at most 255 bytes"


class UnknownLog(BadRequest):
    """The node has no log with this name."""

    code = "unknown_log"
    advice = "check lanyinglog log list; the first log is called main"


class WrongLog(BadRequest):
    """The topic or filter belongs to another log of the cluster. ``hint`` is that log's name."""

    code = "wrong_log"
    advice = "keep a batch or transaction in one log; a client for all logs finds a topic's log by itself"


class UnknownGroup(BadRequest):
    """The log has no group with this name."""

    code = "unknown_group"
    advice = "check lanyinglog group list; a group is created when its first worker joins"


class UnknownAudience(BadRequest):
    """No audience with this name has a member."""

    code = "unknown_audience"
    advice = "check lanyinglog audience list; an audience is created by adding users to it"


class UnknownBroadcast(BadRequest):
    """No broadcast of the last 90 days has this id."""

    code = "unknown_broadcast"
    advice = "check lanyinglog broadcast list"


class BatchOutOfOrder(BadRequest):
    """A batch number follows one that the log has never seen (promise P5)."""

    code = "batch_out_of_order"
    advice = "send the missing batch numbers first"


class ProducerUnknown(BadRequest):
    """The log does not remember this producer, and the batch number is not 1."""

    code = "producer_unknown"
    advice = "restart with a new producer id and batch number 1; an unanswered attempt may have been stored"


class KeyReused(BadRequest):
    """The operation with this idempotency key is already stored, with other content, or was delayed and cancelled.

    ``hint`` is ``SEQ:COUNT`` of the batch that the key has, or None if that is a delayed one.
    """

    code = "key_reused"
    advice = (
        "a retry is already stored, so do not send it again; if attempts may differ, pass identified_by with each,"
        " even the first; use a new idempotency key only for a new operation"
    )

    @property
    def first_seq(self) -> int:
        """The seq of the first message that is stored under the key, or 0 for a delayed message."""
        return int((self.hint or "0:0").partition(":")[0])

    @property
    def count(self) -> int:
        """The number of messages that are stored under the key, or 0 for a delayed message."""
        return int((self.hint or "0:0").partition(":")[2])


class TooManyTopics(BadRequest):
    """The result of an old entry that had one topic too many. A log no longer limits its topics."""

    code = "too_many_topics"


# ----------------------------------------------------------- a condition refused the batch
class _Refused(_Definite):
    """The log has recorded this verdict, so no copy of the batch can be stored. ``hint`` is ``POSITION:SEQ``."""

    hint: str | None
    condition: Any = None
    """The `lanyinglog.Condition` that refused the batch, or the increment, with its subject, key, by and min."""
    refusal: Any = None  # the `format.conditions.Refusal`, at the leader
    log: str | None = None  # whose batch number it has used up, at the gateway

    @property
    def position(self) -> int:
        """Which condition it was, counted from 0 in the order in which they were given."""
        return int((self.hint or "0:0").partition(":")[0])

    @property
    def seq(self) -> int:
        """The seq that broke the condition: the row's, which is 0 if there is none, or that of a later message."""
        return int((self.hint or "0:0").partition(":")[2])


class Conflict(_Refused, LanyingError):
    """A condition does not hold, so nothing of its batch was stored."""

    code = "conflict"
    advice = "read again, and decide anew"


class UnverifiableCondition(_Refused, LanyingError):
    """The log can't tell whether a condition holds, so nothing of its batch was stored."""

    code = "unverifiable_condition"
    advice = "change the condition as the message says"


# ----------------------------------------------------------- the cluster can't serve the request at the moment
class NotLeader(_Definite, LanyingError):
    """Only the leader accepts publishes; ``hint`` is its client address if known."""

    code = "not_leader"
    advice = "retry on the leader, or on any other node"


class NoLeader(_Definite, LanyingError):
    """The node has not heard from a leader for a while, so it may not be receiving new messages."""

    code = "no_leader"
    advice = "try another node; if all fail, check that a majority of the nodes is up and connected"


class Busy(_Definite, LanyingError):
    """A limit on connections, subscriptions or queued bytes was reached (promise P8)."""

    code = "busy"
    advice = "wait, then try again"


class StorageFull(_Definite, LanyingError):
    """The disk, the tables or a user's share of them are full. Writes are rejected, and reads continue."""

    code = "storage_full"
    advice = (
        "add disk space or raise store_bytes_max, or else lower retention. If the tables or a share of them are full,"
        " delete rows. lanyinglog doctor tells which it is"
    )


class Lost(LanyingError):
    """A transaction had no effect, because this worker no longer holds its job.

    The message is already acknowledged, possibly by the same transaction, or another worker holds it.
    """

    code = "lost"
    outcome = Outcome.DEFINITE
    advice = "continue with the next message"


class OutcomeUnknown(LanyingError):
    """Leadership was lost, or time ran out, before the batch was known to be committed."""

    code = "outcome_unknown"
    outcome = Outcome.UNKNOWN
    advice = "it may be stored: check the newest messages of its topic before you publish it again"


class SumUnknown(LanyingError):
    """An increment is stored, once, but the sum that it made can't be read."""

    code = "sum_unknown"
    outcome = Outcome.UNKNOWN
    advice = "do not repeat the increment, unless you want to add again"


CAUSAL_READ_HINT = ". A table's get or scan with linearizable=False needs no leader, but its rows may be out of date"
"""Ends the message of a linearizable read's `Unavailable`."""


class Unavailable(LanyingError):
    """No node answered, or there was no quorum, within the caller's timeout.

    A publish may have been stored, unless the error is the subclass `NotSent`.
    """

    code = "unavailable"
    outcome = Outcome.UNKNOWN
    advice = "check that a majority of the nodes is up and connected"


class NotSent(_Definite, Unavailable):
    """The cluster was unavailable, and no node can have stored the request. It is safe to retry."""

    code = "not_sent"


class HandoverFailed(_Definite, LanyingError):
    """A leadership transfer failed or timed out. The old leader remains."""

    code = "handover_failed"
    advice = "check the status of that node, then retry or choose another"


class ShuttingDown(_Definite, LanyingError):
    """The node is stopping and takes no new requests."""

    code = "shutting_down"
    advice = "try another node"


# ----------------------------------------------------------- what is stored is damaged or gone
class Trimmed(_Definite, LanyingError):
    """Retention has removed the requested message. ``hint`` is the oldest available seq, in decimal. There is no hint
    if only some of the reader's topics have expired, because it would jump over the messages of the others.
    """

    code = "trimmed"
    advice = "resume with the messages that remain; raise retention (log set) or consume faster"


class Rewound(_Definite, LanyingError):
    """The log was restored from a backup or recreated, and differs from the one this client used."""

    code = "rewound"
    advice = "continue after the last seq that both logs share; the old log's later messages are not in this one"

    seen = shared = 0
    """``seen`` is the last seq that this client knew, and the two logs are identical up to the seq ``shared``."""

    @classmethod
    def of(cls, seen: int, shared: int) -> Rewound:
        """The error for a client that knew seq ``seen``, in a log that is unchanged only up to ``shared``."""
        if shared:
            same = f"it is unchanged up to seq {shared}"
        else:
            same = "none of its earlier messages remain"
        text = f"the log was restored or recreated: {same}, and messages {shared + 1} to {seen} were replaced"
        error = cls(text, hint=str(shared))
        error.seen, error.shared = seen, shared
        return error


class CorruptEntry(_Definite, LanyingError):
    """A stored entry fails its CRC32C. It is never served, and never sent to another node."""

    code = "corrupt_entry"
    advice = "read from another node; run verify on this one's data directory"


class StoreError(_Definite, LanyingError):
    """A data directory can't be used: wrong format, wrong node, in use, or damaged."""

    code = "store"
    advice = "fix the cause; if the data is damaged, see docs/disk.md for repairing it from other nodes"


class ContinuityError(_Definite, LanyingError):
    """A subscription was about to skip or repeat a message. That is a defect, and never ignored."""

    code = "continuity"
    advice = "report this as a bug, with the node's log"


class ConfigError(_Definite, LanyingError):
    """A setting is wrong. The message names it, and says what it should be."""

    code = "config"
    advice = "correct the setting"


def _subclasses(cls: type[LanyingError]) -> list[type[LanyingError]]:
    return [cls] + [leaf for child in cls.__subclasses__() for leaf in _subclasses(child)]


BY_CODE: dict[str, type[LanyingError]] = {cls.code: cls for cls in _subclasses(LanyingError)}
"""Wire code -> class. A test makes sure that no two classes share a code."""


def from_wire(code: str, message: str, *, hint: str | None = None, outcome: Outcome | None = None) -> LanyingError:
    """Converts a peer's error frame to an exception. An unknown code becomes a plain `LanyingError`.

    The peer's ``outcome`` overrides the class default, which matters most for unknown codes (P7).
    """
    cls = BY_CODE.get(code)
    if cls is None:
        error = LanyingError(f"{code}: {message}", hint=hint)
    else:
        error = cls(message, hint=hint)
    if outcome is not None:
        error.outcome = outcome
    return error
