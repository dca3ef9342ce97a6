"""Retention: a log's limits, the commands that change them and trim the log, and the choice of the trim point.

The limits and the start of the log are replicated state. When a limit is exceeded, the leader proposes "the log begins
at entry I, with seq S", and every node applies that. So all nodes trim alike, whatever their clocks show: time enters
only through the leader's choice of I.

A limit is a minimum of what is retained: an entry is trimmed only when the rest still satisfies the limit. With a limit
of 1,000 messages, the newest 1,000 can always be read. A log exceeds its limits by up to one entry, plus the entries
since the last checkpoint. With several limits, the one that retains least wins.

Bytes are counted by `disk_bytes`. Age is the difference between an entry's timestamp and the leader's clock.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass, replace
from typing import NamedTuple

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.levels import HOLD_SINCE
from lanyinglog.limits import RETENTION_BOUNDS as BOUNDS
from lanyinglog.machine.state_part import ApplyContext, OneRow
from lanyinglog.store.record_search import first_where
from lanyinglog.store.types import EntryRecord
from lanyinglog.wire.fields import SEQ_MAX

TRIM_BYTES_MIN = 1 << 20
"""Freed bytes that make a trim worth an entry of its own, even if it removes no message."""
_NS = 1_000_000_000
_TRIM = struct.Struct("<QQ")


@dataclass(frozen=True, slots=True)
class Retention:
    """The limits of a log: seconds, bytes by `disk_bytes`, and messages. None is no limit."""

    age_s: int | None = None
    bytes: int | None = None
    messages: int | None = None

    @property
    def is_unlimited(self) -> bool:
        return self.age_s is self.bytes is self.messages is None


class TrimPoint(NamedTuple):
    """The log is to begin at entry ``first_index``, whose first message is (or would be) ``first_seq``."""

    first_index: int
    first_seq: int


def check_changes(changes: Mapping[str, object]) -> dict[str, int | None]:
    """``changes`` to a `Retention`, field -> new limit or None for no limit. `BadRequest` names what is wrong."""
    if not changes:
        raise BadRequest(f"nothing to change: give at least one of {', '.join(BOUNDS)}")
    checked: dict[str, int | None] = {}
    for name, value in changes.items():
        if name not in BOUNDS:
            raise BadRequest(f"unknown retention limit {name!r}; valid limits: {', '.join(BOUNDS)}")
        low, high = BOUNDS[name]
        if value is None:
            checked[name] = None
        elif type(value) is int and low <= value <= high:
            checked[name] = value
        else:
            raise BadRequest(f"the limit {name} must be {low} to {high} or none, not {value!r}")
    return checked


def encode_settings(changes: Mapping[str, int | None]) -> bytes:
    """The body of a settings command. It names only limits that change, so that two changes at a time both count."""
    return codec.pack(check_changes(changes))


def encode_trim(point: TrimPoint) -> bytes:
    return _TRIM.pack(*point)


def decode_trim(body: bytes) -> TrimPoint:
    """Decodes the body of a trim command. `BadRequest` unless it is what `encode_trim` wrote."""
    if len(body) != _TRIM.size:
        raise BadRequest(f"a trim command of {len(body)} bytes")
    return TrimPoint(*_TRIM.unpack(body))


class LogStart(OneRow):
    """The start of the log, and its retention limits. Nodes serve no entry before ``first_index``."""

    def __init__(self) -> None:
        self.retention = Retention()
        self.first_index = self.first_seq = 1
        self.held_seq: Callable[[int], int] = lambda first_seq: SEQ_MAX
        """`groups.Groups.held_seq`."""
        self.check_limits: Callable[[Retention], None] = lambda limits: None
        """`rules.check_limits`."""

    def configure(self, body: bytes, at: ApplyContext) -> None:
        try:
            changes = check_changes(codec.unpack_map(body))
        except ProtocolError as error:
            raise BadRequest(f"malformed settings command: {error.message}") from error
        limits = replace(self.retention, **changes)
        self.check_limits(limits)
        self.retention, self.changed = limits, True

    def trim(self, body: bytes, at: ApplyContext) -> None:
        """Applies a trim command. `BadRequest` if the log already begins there or later, by a newer leader's trim."""
        point = decode_trim(body)
        if (
            not self.first_index < point.first_index <= at.entry
            or not self.first_seq <= point.first_seq <= at.last_seq + 1
        ):
            raise BadRequest(f"a trim to {point}; the log begins at entry {self.first_index}, seq {self.first_seq}")
        # A group may have been created or moved back since the leader chose the point.
        if at.level >= HOLD_SINCE and point.first_seq > self.held_seq(self.first_seq):
            raise BadRequest(f"a trim to {point}, which would remove messages that a group holds")
        (self.first_index, self.first_seq), self.changed = point, True

    def encode(self) -> bytes:
        return codec.pack([self.first_index, self.first_seq, *astuple(self.retention)])

    def decode(self, row: bytes) -> None:
        self.first_index, self.first_seq, *limits = codec.unpack(row)
        self.retention = Retention(*limits)


@dataclass(frozen=True, slots=True)
class LogExtent:
    """The part of a log in which a trim point is chosen: the entries from ``first_index``, which has ``first_seq``, to
    ``stored``. ``record`` looks one up. ``last_seq`` messages and ``end_bytes`` have come since the log began.
    """

    first_index: int
    first_seq: int
    stored: int
    last_seq: int
    end_bytes: int
    record: Callable[[int], EntryRecord]
    held_seq: int = SEQ_MAX
    """A consumer group holds the messages from this seq on (`groups.Groups.held_seq`)."""
    aged_seq: int = 0
    """Messages up to here are older than the limit, whatever their timestamps say."""
    is_only_trims: Callable[[range], bool] = lambda indexes: True
    """Whether these entries have nothing but trims."""


def trim_point(retention: Retention, log: LogExtent, *, now_ns: int) -> TrimPoint | None:
    """Where the log should begin by its limits at ``now_ns``, None if a trim would gain nothing. Costs a few dozen
    look-ups."""
    first, last = log.first_index, log.stored - 1  # two entries stay: the engine needs them
    if retention.is_unlimited or last <= first:
        return None
    tests = _retention_tests(retention, log, now_ns)
    index = min(last, max(first_where(log.record, first, last, keeps) for keeps in tests))
    if log.held_seq <= log.last_seq:
        held = first_where(log.record, first, last, lambda record: record.first_seq + record.count > log.held_seq)
        index = min(index, held)
    if index <= first:
        return None
    seq = log.record(index).first_seq
    freed = log.record(index - 1).end_bytes - log.record(first).end_bytes
    # The last messages of an idle log can be trimmed too, because the trim itself is an entry after them.
    goes_whole = log.first_seq <= log.last_seq and not all(keeps(log.record(log.stored)) for keeps in tests)
    is_worth_it = seq > log.first_seq or freed >= TRIM_BYTES_MIN or goes_whole
    return TrimPoint(index, seq) if is_worth_it or _has_expired_commands(retention, log, now_ns) else None


def _has_expired_commands(retention: Retention, log: LogExtent, now_ns: int) -> bool:
    """Whether entries without messages are older than the limit. They have data too, such as a delayed message that was
    cancelled. Trims do not count, or each would cause another.
    """
    if retention.age_s is None:
        return False
    cutoff = now_ns - retention.age_s * _NS
    stop = first_where(log.record, log.first_index, log.stored, lambda record: record.timestamp >= cutoff)
    return not log.is_only_trims(range(log.first_index, stop))


def _retention_tests(retention: Retention, log: LogExtent, now_ns: int) -> list[Callable[[EntryRecord], bool]]:
    """For each limit, a monotonic predicate: whether it retains an entry, and hence all later ones."""
    tests: list[Callable[[EntryRecord], bool]] = []
    if retention.messages is not None:
        oldest = log.last_seq - retention.messages + 1
        tests.append(lambda record: record.first_seq + record.count > oldest)
    if retention.bytes is not None:
        surplus = log.end_bytes - retention.bytes
        tests.append(lambda record: record.end_bytes > surplus)
    if retention.age_s is not None:
        cutoff = now_ns - retention.age_s * _NS
        tests.append(lambda record: record.timestamp + max(1, record.count) - 1 >= cutoff)
        if log.aged_seq:
            tests.append(lambda record: record.first_seq + record.count > log.aged_seq + 1)
    return tests
