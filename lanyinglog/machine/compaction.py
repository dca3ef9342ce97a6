"""Which entries the nodes are to compact into blocks (`store.blocks`), as a part of the state.

A purge, a watermark or a deletion hides messages, and this part notes how far. The leader then proposes an entry before
which each node keeps only the messages that remain. That changes nothing that can be read, so nodes do it at their own
pace.

A *request* also asks them to clean their blocks at once. An administrator makes one, and so does a leader that is short
of space. It is known by the index of its entry.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format import codec
from lanyinglog.format.retention_rules import NO_RULES, Rules, TopicRule
from lanyinglog.machine.purge import Purged
from lanyinglog.machine.state_part import ApplyContext, OneRow
from lanyinglog.wire.fields import SEQ_MAX

_COMMAND = struct.Struct("<QB")


class Compact(NamedTuple):
    """The entries before ``first_index`` are to be compacted."""

    first_index: int
    is_request: bool = False

    def encode(self) -> bytes:
        return _COMMAND.pack(*self)


class Compaction(OneRow):
    def __init__(self) -> None:
        self.first_index = 1
        self.hidden_seq = 0
        """No message after this seq is hidden."""
        # The indexes of the entries that last hid messages, purged some, and made a request.
        self.hidden_at = self.purged_at = self.requested_at = 0

    def compact(self, body: bytes, at: ApplyContext) -> int:
        """Applies a `Compact`, and returns the index of its entry."""
        if len(body) != _COMMAND.size:
            raise BadRequest(f"a compaction command of {len(body)} bytes")
        first_index, is_request = _COMMAND.unpack(body)
        if first_index > at.entry:
            raise BadRequest(f"a compaction up to entry {first_index} in entry {at.entry}")
        # The point never moves back, because nodes may have deleted the entries before it.
        self.first_index, self.changed = max(self.first_index, first_index), True
        if is_request:
            self.requested_at = at.entry
        return at.entry

    def note_hidden(self, seq: int, entry: int, *, is_purge: bool) -> None:
        """Notes that ``entry`` has hidden messages up to ``seq``."""
        self.hidden_seq, self.hidden_at, self.changed = max(self.hidden_seq, seq), entry, True
        if is_purge:
            self.purged_at = entry

    def encode(self) -> bytes:
        return codec.pack([self.first_index, self.hidden_seq, self.hidden_at, self.purged_at, self.requested_at])

    def decode(self, row: bytes) -> None:
        self.first_index, self.hidden_seq, self.hidden_at, self.purged_at, self.requested_at = codec.unpack(row)


class RetentionState(NamedTuple):
    """What a node has to keep, by the state as of one entry. The fields are those of `LogStart` and `Compaction`."""

    first_index: int = 1
    first_seq: int = 1
    purged: Purged = Purged()
    compacted_before: int = 1
    purged_at: int = 0
    requested_at: int = 0
    deleted_at: int = 0
    """The index of the entry that last asked to erase the deleted messages (`Deletions.swept_at`)."""

    @property
    def first_entry(self) -> int:
        """The index of the first entry that is neither trimmed nor compacted."""
        return max(self.first_index, self.compacted_before)


class Cleaned(NamedTuple):
    """How far a node has cleaned: its blocks have nothing that ``rules`` have expired, that was purged up to the entry
    ``purged_at``, or that was deleted up to the entry ``deleted_at``. It has carried out the request ``requested_at``.
    """

    rules: Rules = NO_RULES
    purged_at: int = 0
    requested_at: int = 0
    deleted_at: int = 0

    def encode(self) -> bytes:
        return codec.pack([[list(rule) for rule in self.rules], *self[1:]])

    @classmethod
    def decode(cls, row: bytes) -> Cleaned:
        rules, *indexes = codec.unpack(row)
        return cls(Rules(TopicRule(*fields) for fields in rules), *indexes)

    def ranges_until(self, goal: Cleaned, deleted: Iterable[range] = ()) -> list[range]:
        """The seqs that must be cleaned to get from here to ``goal``, in order. The caller has to know where messages
        were ``deleted`` in between.
        """
        if goal.purged_at != self.purged_at:
            return [range(1, SEQ_MAX)]  # a purged topic can be in any block
        # The topics of a rule that is gone now belong to another, and were cleaned only up to its own watermark.
        gone = [rule.watermark for rule in self.rules if goal.rules.get(rule.topics) is None]
        moves = [(min([self.rules.watermark_of(rule.topics), *gone]), rule.watermark) for rule in goal.rules]
        moves += [(seqs.start - 1, seqs.stop - 1) for seqs in deleted]
        ranges: list[range] = []
        for after, last_seq in sorted(move for move in moves if move[0] < move[1]):
            # Ranges that touch are joined, so that no block is scanned twice.
            if ranges and after < ranges[-1].stop:
                ranges[-1] = range(ranges[-1].start, max(ranges[-1].stop, last_seq + 1))
            else:
                ranges.append(range(after + 1, last_seq + 1))
        return ranges
