"""The wills of MQTT connections, as replicated state.

A will belongs to one connection, and is known by its epoch. It becomes *due* when that has broken and its delay or its
session has ended. From then on nothing withdraws it. The leader publishes it in a command that removes it, so it comes
once. As with delayed batches, the bytes are in rows on disk and not in memory.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from lanyinglog.format import codec
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import EXPIRY_S_MAX, SessionWill
from lanyinglog.format.owners import add_held
from lanyinglog.machine.mqtt.births import Births, Lateness, WillKeys
from lanyinglog.machine.mqtt.table import owner_in_name

PART = b"x"
"""The prefix of all rows of MQTT among the rows of the state."""
_BATCH, _TERMS = b"b", b"w"
_EPOCH = struct.Struct(">Q")


def will_row_key(epoch: int) -> bytes:
    """The key under which a checkpoint stores the batch of a will."""
    return PART + _BATCH + _EPOCH.pack(epoch)


class WillTerms(NamedTuple):
    """What the state keeps in memory about a will. ``session`` is the name of its session
    (`machine.mqtt.table.session_name`), and ``size`` that of its batch.
    """

    session: str
    delay_s: int
    size: int
    is_due: bool = False
    keys: WillKeys = ()
    alive_seq: int = SEQ_MAX
    """With ``keys``, once its connection has ended: the last seq that this is known to have outlived."""


class Wills:
    def __init__(self) -> None:
        self.terms: dict[int, WillTerms] = {}
        self.due: dict[int, None] = {}
        self.births = Births()
        self.bytes = 0
        self.held_bytes: Counter[str] = Counter()
        self.published = 0
        """How many this process has seen published. It is not replicated."""
        self.changes: dict[bytes, bytes | None] = {}
        """The rows that are in no checkpoint yet."""
        self._due_by_session: dict[str, list[int]] = {}

    def put(self, epoch: int, session: str, will: SessionWill, keys: WillKeys) -> None:
        self._set(epoch, WillTerms(session, min(will.delay_s, EXPIRY_S_MAX), len(will.batch), keys=keys))
        self.changes[_BATCH + _EPOCH.pack(epoch)] = will.batch
        self._count(self.terms[epoch], 1)

    def _count(self, terms: WillTerms, step: int) -> None:
        self.bytes += step * terms.size
        self.births.count(terms.keys, step)
        add_held(self.held_bytes, owner_in_name(terms.session), step * terms.size)

    def waiting(self, epoch: int) -> WillTerms | None:
        """The will of a connection, unless it is due."""
        terms = self.terms.get(epoch)
        return None if terms is None or terms.is_due else terms

    def note_end(self, epoch: int, alive_seq: int) -> None:
        """Notes that a connection has ended after ``alive_seq``."""
        if (terms := self.waiting(epoch)) is not None and terms.keys:
            self._set(epoch, terms._replace(alive_seq=alive_seq))

    def lateness(self, epoch: int) -> Lateness:
        """What is to be published of a due will. Nothing is, of one that is gone."""
        terms = self.terms.get(epoch)
        return Lateness.REPLACED if terms is None else self.births.lateness(terms.keys, epoch, terms.alive_seq)

    def make_due(self, epoch: int) -> None:
        if (terms := self.waiting(epoch)) is not None:
            self._set(epoch, terms._replace(is_due=True))

    def withdraw(self, epoch: int) -> None:
        """Removes the will of a connection, unless it is due."""
        if self.waiting(epoch) is not None:
            self.remove(epoch)

    def remove(self, epoch: int) -> None:
        terms = self.terms.pop(epoch)
        self._count(terms, -1)
        self.changes[_BATCH + _EPOCH.pack(epoch)] = self.changes[_TERMS + _EPOCH.pack(epoch)] = None
        if terms.is_due:
            del self.due[epoch]
            self._due_by_session[terms.session].remove(epoch)
            if not self._due_by_session[terms.session]:
                del self._due_by_session[terms.session]

    def due_of(self, session: str) -> list[int]:
        """The epochs of a session's due wills, oldest first."""
        return self._due_by_session.get(session, [])

    def fresh(self, epoch: int) -> bytes | None:
        """The batch of the will ``epoch`` if no checkpoint has it yet, or else None. The others are in the store."""
        return self.changes.get(_BATCH + _EPOCH.pack(epoch))

    def _set(self, epoch: int, terms: WillTerms) -> None:
        self._index(epoch, terms)
        self.changes[_TERMS + _EPOCH.pack(epoch)] = codec.pack(terms if terms.keys else terms[:4])

    def _index(self, epoch: int, terms: WillTerms) -> None:
        self.terms[epoch] = terms
        if terms.is_due:
            self.due[epoch] = None
            self._due_by_session.setdefault(terms.session, []).append(epoch)

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changes, self.changes = self.changes, {}
        return {**changes, **self.births.take_changes()}

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        for key in sorted(key for key in rows if key.startswith(_TERMS)):
            terms = WillTerms(*codec.unpack_own(rows[key]))
            self._index(_EPOCH.unpack_from(key, 1)[0], terms._replace(keys=tuple(terms.keys)))
        self.births.load(rows)
        for terms in self.terms.values():
            self._count(terms, 1)
