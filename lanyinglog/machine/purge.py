"""Purging: hides all messages that some topics have so far, on every node.

A purge is an entry, so all nodes purge alike. It selects topics by a filter, and hides their messages before that
entry. Seqs do not change: readers skip purged messages as they skip other topics. An entry may also hold messages of
other topics, so the bytes stay until it is compacted (`machine.compaction`) or trimmed.

The state keeps each purge as its filter and the log's last seq at that time, until retention has removed all that it
hides. Below `UNLIMITED_TOPICS_SINCE`, it marks the matching topics in the `TopicTable` instead.

A retried request must not purge messages that arrived in between. So each purge has an idempotency number, and the log
remembers the last `REMEMBERED` of them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from lanyinglog.errors import BadRequest, BadTopic, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.levels import UNLIMITED_TOPICS_SINCE
from lanyinglog.format.retention_rules import NO_RULES, Rules
from lanyinglog.format.topics import TABLE_PREFIX, check_filter, has_wildcard, is_deletion, matcher, subject_of
from lanyinglog.machine.deleted_seqs import NONE_DELETED, DeletedSeqs
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.machine.state_part import ApplyContext

REMEMBERED = 64
NUMBER_MAX = (1 << 63) - 1
FILTERS_MAX = 200_000
"""Filters of purges whose messages are not trimmed yet. The leader refuses more."""
_FILTER_ROW = b"f"


class Purge(NamedTuple):
    """A request to hide all messages so far of the topics that match ``filter``. Its idempotency ``number`` is 1 to
    NUMBER_MAX, drawn at random by the caller.
    """

    filter: str
    number: int

    def encode(self) -> bytes:
        """The body of a purge command; `BadRequest`, `BadTopic`."""
        check_filter(self.filter)
        if type(self.number) is not int or not 1 <= self.number <= NUMBER_MAX:
            raise BadRequest(f"the number of a purge must be 1 to {NUMBER_MAX}, not {self.number}")
        return codec.pack([self.filter, self.number])

    @classmethod
    def decode(cls, body: bytes) -> Purge:
        """Decodes the body of a purge command; `BadRequest` for bytes that `encode` does not make."""
        try:
            purge = cls(*codec.unpack(body))
            if purge.encode() == body:
                return purge
        except (ProtocolError, BadTopic, TypeError, ValueError, AttributeError) as error:
            raise BadRequest(f"malformed purge command: {error}") from error
        raise BadRequest("malformed purge command")


class Purged:
    """Which messages are hidden from all readers: ``filters`` maps each purge's filter to the seq up to which it hides
    them, ``rules`` say which have expired, and ``deleted`` has single seqs. Immutable, so that threads can read it, and
    a change shows as another object.

    Filters and rules hide whole runs. A deletion may hide any message of a run (`log.cut_runs`).

    A look-up does not try each filter. It writes the topic in each *shape* that some filter has, which is a pattern of
    wildcards and literal tokens, and looks that up. A purge for each of 100,000 users has one shape.
    """

    def __init__(
        self,
        filters: Mapping[str, int] | None = None,
        shapes: frozenset[str] | None = None,
        rules: Rules = NO_RULES,
        deleted: DeletedSeqs = NONE_DELETED,
    ) -> None:
        self.deleted = deleted
        self.rules = rules
        self.filters: Mapping[str, int] = filters or {}
        self._shapes = frozenset(map(_shape, filter(has_wildcard, self.filters))) if shapes is None else shapes

    def __bool__(self) -> bool:
        return bool(self.filters or self.rules.highest or self.deleted)

    @property
    def hides_runs(self) -> bool:
        """Whether `seq_of` can be above 0."""
        return bool(self.filters or self.rules.highest)

    def seq_of(self, topic: str) -> int:
        """The seq up to which ``topic`` is purged or has expired, or 0."""
        if not self.rules.highest:
            return self.purged_seq_of(topic)
        return max(self.purged_seq_of(topic), self.rules.watermark_of(topic))

    def purged_seq_of(self, topic: str) -> int:
        """The seq up to which ``topic`` is purged, or 0. No wildcard matches a table."""
        if topic[:1] == "$":
            topic = subject_of(topic)
        seq = self.filters.get(topic, 0)
        if self._shapes and not topic.startswith(TABLE_PREFIX):
            tokens = topic.split(".")
            for shape in self._shapes:
                if len(tokens) == len(shape) or (len(tokens) > len(shape) and shape[-1] == ">"):
                    written = [token if kind == "t" else kind for kind, token in zip(shape, tokens, strict=False)]
                    seq = max(seq, self.filters.get(".".join(written), 0))
        return seq

    def hides(self, topic: str, seq: int) -> bool:
        """Whether the message ``seq`` of ``topic`` is purged or has expired."""
        return 0 < seq <= self.seq_of(topic)

    def hides_message(self, topic: str, seq: int) -> bool:
        """Whether the message ``seq`` of ``topic`` is purged, has expired or is deleted."""
        return self.hides(topic, seq) or seq in self.deleted

    def with_deleted(self, deleted: DeletedSeqs) -> Purged:
        if deleted is self.deleted:
            return self
        return Purged(self.filters, self._shapes, self.rules, deleted)

    @property
    def of_runs(self) -> Purged:
        """The same without the deleted seqs. Whoever keeps a version for long keeps this one, which is small."""
        return self.with_deleted(NONE_DELETED)

    def with_filter(self, pattern: str, seq: int) -> Purged:
        shapes = self._shapes | {_shape(pattern)} if has_wildcard(pattern) else self._shapes
        return Purged({**self.filters, pattern: seq}, shapes, self.rules, self.deleted)

    def with_rules(self, rules: Rules) -> Purged:
        return Purged(self.filters, self._shapes, rules, self.deleted)

    def with_changes(self, changes: Mapping[str, int | None]) -> Purged:
        """Returns a copy in which each filter of ``changes`` hides messages up to its seq. None drops a filter. Its
        shape stays, which costs only a look-up.
        """
        filters = {**self.filters}
        for pattern, seq in changes.items():
            if seq is None:
                filters.pop(pattern, None)
            else:
                filters[pattern] = seq
        shapes = self._shapes | frozenset(map(_shape, filter(has_wildcard, changes)))
        return Purged(filters, shapes, self.rules, self.deleted)


def _shape(pattern: str) -> str:
    """The shape of a filter, with a character for each token: its wildcard, or t for a literal."""
    return "".join(token if token in ("*", ">") else "t" for token in pattern.split("."))


NOTHING_HIDDEN = Purged()
"""For a read that wants all that is stored. It may find blank messages (`log.cut_runs`)."""


class Purges:
    """The purges that still hide messages, and the numbers of the last ones, as a part of the state."""

    def __init__(self) -> None:
        self.numbers: tuple[int, ...] = ()
        self.purged = Purged()
        self.recent: RecentChanges[str] = RecentChanges()
        """The filters that have changed, for feeds. It is replaced when any of them may have."""
        self._oldest = 0  # no filter has a lower seq
        self._changes: dict[bytes, bytes | None] = {}

    def purge(self, body: bytes, at: ApplyContext) -> None:
        """Applies a purge command, unless it was applied before."""
        purge = Purge.decode(body)
        if purge.number in self.numbers:
            return
        self.numbers = (*self.numbers, purge.number)[-REMEMBERED:]
        self._changes[b""] = codec.pack(self.numbers)
        if at.level < UNLIMITED_TOPICS_SINCE:
            at.topics.purge(matcher([purge.filter], own=True))
            self.purged, self.recent = Purged(at.topics.purged_seqs(), frozenset()), RecentChanges()
        elif not purge.filter.startswith(TABLE_PREFIX):
            self.purged = self.purged.with_filter(purge.filter, at.last_seq)
            self.recent.note(purge.filter)
            self._changes[_FILTER_ROW + purge.filter.encode()] = codec.pack(at.last_seq)

    def check(self, purge: Purge) -> None:
        """Raises `BadRequest` if ``purge`` names tables, or too many filters are purged. The leader checks that before
        it proposes it.
        """
        if purge.filter.startswith(TABLE_PREFIX):
            raise BadRequest(f"{purge.filter!r} names tables, which a purge does not change: delete their keys")
        if is_deletion(purge.filter):
            raise BadRequest(f"deletions are purged along with their topic: purge {subject_of(purge.filter)!r}")
        if len(self.purged.filters) >= FILTERS_MAX and purge.filter not in self.purged.filters:
            raise BadRequest(
                f"{FILTERS_MAX} filters are purged already: set a retention limit, which removes each purge along with"
                " its messages"
            )

    def adopt(self, topics: Mapping[str, int]) -> None:
        """Turns the purges in a topic table into filters."""
        self.purged, self._oldest, self.recent = Purged(topics, frozenset()), 0, RecentChanges()
        self._changes.update((_FILTER_ROW + topic.encode(), codec.pack(seq)) for topic, seq in topics.items())

    def expire(self, first_seq: int) -> None:
        """Drops the filters that hide nothing in a log that begins at ``first_seq``."""
        if self._oldest >= first_seq or not self.purged.filters:
            return
        kept = {pattern: seq for pattern, seq in self.purged.filters.items() if seq >= first_seq}
        self._oldest = min(kept.values(), default=0)
        if gone := self.purged.filters.keys() - kept.keys():
            self._changes.update((_FILTER_ROW + pattern.encode(), None) for pattern in sorted(gone))
            self.purged = Purged(kept)
            for pattern in sorted(gone):
                self.recent.note(pattern)

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changes, self._changes = self._changes, {}
        return changes

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        self.numbers = tuple(codec.unpack(rows[b""])) if b"" in rows else ()
        self.purged = Purged({key[1:].decode(): codec.unpack(row) for key, row in rows.items() if key})
