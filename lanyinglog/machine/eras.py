"""The eras of a log, as replicated state (`format.lineage`). An era is its history between restores or takeovers.

The leader of a new log begins the first era, with a random id. `lanyinglog restore` and `lanyinglog takeover` begin the
next, in an entry that they append. An era also determines where its Raft terms begin (`first_term`), so an entry of one
history is never mistaken for an entry of another with the same index.
"""

from __future__ import annotations

from lanyinglog.errors import BadRequest, ProtocolError
from lanyinglog.format import codec
from lanyinglog.format.lineage import ERAS_MAX, Era, Lineage
from lanyinglog.machine.commands import KIND_ERA, KIND_LEVEL, KIND_MEMBERS, SINCE, encode_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.members import Members
from lanyinglog.machine.state_part import ApplyContext, OneRow

_ELECTION_BITS = 24
"""The low bits of a term count the elections of its era."""
_ID_BITS = 16
"""Above those are the low bits of the era's id, and above both its number. Both are 0 in the log's first era."""


def encode_era(first: int, next: int | None = None) -> bytes:
    """The body of a command that begins era ``first`` if the log has none yet, and then era ``next``, if given."""
    return codec.pack([first] if next is None else [first, next])


def era_number(term: int) -> int:
    """How many restores and takeovers precede ``term``."""
    return term >> _ID_BITS + _ELECTION_BITS


def first_term(before: int, id: int) -> int:
    """The first term of era ``id``, after a log that ends in term ``before``."""
    number = era_number(before) + 1
    return (number << _ID_BITS | id & (1 << _ID_BITS) - 1) << _ELECTION_BITS | 1


def first_entries(id: int, members: Members, *, backup: int, timestamp: int) -> list[bytes]:
    """The entries that begin era ``id`` after a backup, for a new cluster of ``members``.

    The log may have had no era until then. Clients that have read it take its first era for their own
    (`format.lineage.shared_with`), and must notice that another one follows. So such a log first gets the empty era
    ``backup``, which is the same in all clusters restored from this backup.

    Each node generates these entries independently, possibly with a different version. So they set only the feature
    level that eras need, and the leader raises it later.
    """
    commands = (
        (KIND_LEVEL, encode_level(SINCE[KIND_ERA], "0.1.0")),
        (KIND_ERA, encode_era(backup, id)),
        (KIND_MEMBERS, members.encode()),
    )
    return [encode_entry(timestamp, [command]) for command in commands]


def is_current(lineage: Lineage, term: int) -> bool:
    """Whether ``lineage`` holds the era of ``term``. A node has the terms of a restored log before it has applied the
    entry that begins the era."""
    era = term >> _ELECTION_BITS
    return not era or (bool(lineage) and (lineage[-1].id ^ era) & (1 << _ID_BITS) - 1 == 0)


def is_same_era(term: int, other: int) -> bool:
    return term >> _ELECTION_BITS == other >> _ELECTION_BITS


def elections(term: int) -> int:
    """``term`` for display: the number of elections in its era."""
    return term & (1 << _ELECTION_BITS) - 1


class Eras(OneRow):
    """All eras that are remembered, as a part of the state."""

    lineage: Lineage = ()

    def begin(self, body: bytes, at: ApplyContext) -> None:
        """Applies an era command. A duplicate changes nothing, nor does a second first era, which comes from a leader
        that did not know of the other.
        """
        try:
            ids = codec.unpack(body)
        except ProtocolError as error:
            raise BadRequest(f"malformed era: {error}") from error
        if type(ids) is not list or not ids or any(type(id) is not int or not 0 <= id < 1 << 32 for id in ids):
            raise BadRequest(f"an era's id must fit 32 bits, not {ids!r:.99}")
        known = {era.id for era in self.lineage}
        begun = [id for id in (ids[1:] if known else ids) if id not in known]
        if begun:
            self.lineage = (*self.lineage, *(Era(id, at.last_seq + 1) for id in begun))[-ERAS_MAX:]
            self.changed = True

    def encode(self) -> bytes:
        return codec.pack([list(era) for era in self.lineage])

    def decode(self, row: bytes) -> None:
        self.lineage = tuple(Era(*era) for era in codec.unpack(row))
