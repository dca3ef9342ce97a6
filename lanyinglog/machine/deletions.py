"""Deleted messages, and the work that they and purges leave to the leader, as a part of the state.

A deletion is a message (`format.deletions`). When its batch is stored, this part adds the seq that it names to a set,
by which all readers skip that message. The state does not know the topics of messages, so the leader has checked the
topic before it proposed the batch (`log.conditions.deletion_check`). A seq stays in the set until the log's own limits
have passed it, because a node that has been away may still have the message.

Nor can the state find the *copies* of a message, such as its dead letters. So the leader *sweeps*: it looks for the
copies of what was deleted or purged, and deletes those too (`groups.copies.sweeper`). This part records how far it has
got, so that the next leader finishes the work.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from lanyinglog.errors import BadRequest, BadTopic, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.deletions import MessageRef
from lanyinglog.format.topics import check_filter
from lanyinglog.machine.deleted_seqs import NONE_DELETED, SEQ_BYTES, DeletedSeqs
from lanyinglog.machine.purge import FILTERS_MAX
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.machine.state_part import ApplyContext

DELETED_MAX = 20_000_000
"""Deleted messages that the log's own limits have not passed. The leader refuses more."""
_LEAF_ROW, _PURGE_ROW = b"s", b"p"
_SWEPT, _PURGED, _PURGES_SWEPT = "swept", "purged", "purges_swept"


class UnsweptPurge(NamedTuple):
    """A purge of ``filter`` in the log ``of_log``, whose copies in this log have seqs up to ``through``.

    For a purge in this log itself, ``through`` is the last seq that it hides.
    """

    filter: str
    of_log: str
    through: int

    def encode(self) -> bytes:
        """The body of the command that asks for the sweep."""
        return codec.pack([_PURGED, *self])


def encode_swept(seq: int) -> bytes:
    """The body of the command that records that the deletions up to ``seq`` are swept. It also has the nodes erase all
    that is deleted so far.
    """
    return codec.pack([_SWEPT, seq])


def encode_purges_swept(number: int) -> bytes:
    """The body of the command that records that the purges up to ``number`` are swept."""
    return codec.pack([_PURGES_SWEPT, number])


class Deletions:
    def __init__(self) -> None:
        self.seqs = NONE_DELETED
        self.last_seq = 0
        """The seq of the last message of the newest batch that had a deletion."""
        self.swept_seq = 0
        self.swept_at = 0
        """The index of the entry that last recorded a sweep of deletions."""
        self.unswept_purges: dict[int, UnsweptPurge] = {}
        """By number, oldest first."""
        self.last_purge = 0
        """The number of the newest purge."""
        self.recent: RecentChanges[MessageRef] = RecentChanges()
        self.rows_changed = 0
        """An upper bound of the leaves that the next checkpoint has to write."""
        self._stored = NONE_DELETED  # the set as of the last checkpoint
        self._changes: dict[bytes, bytes | None] = {}

    def delete(self, targets: Sequence[MessageRef], *, first_seq: int, last_seq: int) -> None:
        """Applies the deletions of a batch that ends at ``last_seq``, in a log that begins at ``first_seq``."""
        new = [target for target in targets if first_seq <= target.seq <= last_seq and target.seq not in self.seqs]
        self.seqs = self.seqs.with_seqs(target.seq for target in new)
        for target in new:
            self.recent.note(target)
        self.last_seq = last_seq
        self.rows_changed = min(self.rows_changed + len(new), len(self.seqs.leaves))
        self._note_positions()

    def expire(self, first_seq: int) -> None:
        """Forgets the seqs that a log which begins at ``first_seq`` does not have."""
        self.seqs = self.seqs.without_before(first_seq)

    def sweep(self, body: bytes, at: ApplyContext) -> int:
        """Applies a command about sweeping, and returns the number of the newest purge."""
        try:
            values = codec.unpack(body)
        except ProtocolError as error:
            raise BadRequest(f"malformed command about copies: {error}") from error
        match values:
            case [str(verb), int(seq)] if verb == _SWEPT and 0 <= seq <= at.last_seq:
                self.swept_seq = max(self.swept_seq, seq)
                self.swept_at = at.entry
            case [str(verb), str(pattern), str(of_log), int(through)] if verb == _PURGED and through >= 0:
                self._add_purge(UnsweptPurge(pattern, of_log, through))
            case [str(verb), int(number)] if verb == _PURGES_SWEPT:
                for swept in [known for known in self.unswept_purges if known <= number]:
                    del self.unswept_purges[swept]
                    self._changes[_row_key(_PURGE_ROW, swept)] = None
            case _:
                raise BadRequest("malformed command about copies")
        self._note_positions()
        return self.last_purge

    def _add_purge(self, purge: UnsweptPurge) -> None:
        try:
            check_filter(purge.filter)
        except BadTopic as error:
            raise BadRequest(f"malformed command about copies: {error}") from error
        if len(self.unswept_purges) >= FILTERS_MAX:
            raise BadRequest(f"the copies of {FILTERS_MAX} purges are still to be deleted: repeat this one later")
        self.last_purge += 1
        self.unswept_purges[self.last_purge] = purge
        self._changes[_row_key(_PURGE_ROW, self.last_purge)] = codec.pack(list(purge))

    def _note_positions(self) -> None:
        self._changes[b""] = codec.pack([self.last_seq, self.swept_seq, self.swept_at, self.last_purge])

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changes, self._changes = self._changes, {}
        if self.seqs is not self._stored:
            # A leaf's row has its first seq as the key, so a new leaf may take the row of the one that it replaces.
            for leaf in self._stored.leaves_not_in(self.seqs):
                changes[_row_key(_LEAF_ROW, leaf[0])] = None
            for leaf in self.seqs.leaves_not_in(self._stored):
                changes[_row_key(_LEAF_ROW, leaf[0])] = struct.pack(f"<{len(leaf)}Q", *leaf)
        self._stored, self.rows_changed = self.seqs, 0
        return changes

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        leaves = []
        for key, row in sorted(rows.items()):
            if key.startswith(_LEAF_ROW):
                leaves.append(array("Q", struct.unpack(f"<{len(row) // SEQ_BYTES}Q", row)))
            elif key.startswith(_PURGE_ROW):
                self.unswept_purges[int.from_bytes(key[1:])] = UnsweptPurge(*codec.unpack(row))
            else:
                self.last_seq, self.swept_seq, self.swept_at, self.last_purge = codec.unpack(row)
        self.seqs = self._stored = DeletedSeqs(leaves)


def _row_key(kind: bytes, number: int) -> bytes:
    return kind + number.to_bytes(SEQ_BYTES)
