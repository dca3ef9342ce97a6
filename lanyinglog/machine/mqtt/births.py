"""Decides whether a retained will comes too late, as replicated state.

A *birth message* is the first retained message that a connection publishes on the topic of its own retained will, such
as "online". A will is *late* if a newer connection's birth message follows the last seq at which the will's own
connection is known to have lived. That is so when a device comes back under another client id before the log has
noticed that its node is dead, or within its will's delay.

Birth messages are recorded under two keys: the topic, and the digest of the will with its owner. A key is kept only
while some will has it, and only if its birth message came while an earlier will had it too.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Container, Iterable, Mapping
from enum import IntEnum

from lanyinglog.format import codec
from lanyinglog.format.batch import skim_batch
from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.format.tables import table_topic

_BIRTH, _HEARD = b"i", b"h"
_RETAINED_TOPIC = table_topic(RETAINED_TABLE)

WillKeys = tuple[bytes, ...]
"""The topic and the digest of a retained will. Other wills have none."""


class Lateness(IntEnum):
    """What is published of a due will. It never goes down."""

    ON_TIME = 0
    """All of it."""
    OVERTAKEN = 1
    """Its message, but not its retained row: the birth message may be that of another device."""
    REPLACED = 2
    """Nothing: the birth message is from a connection with the same owner and the same will."""


def keys_of(owner: str, batch: bytes) -> WillKeys:
    """The keys of the will ``batch``. No topic begins with NUL."""
    will = skim_batch(batch, 0, len(batch))
    if will is None or len(runs := will[2]) != 2 or runs[1][0] != _RETAINED_TOPIC:
        return ()
    digest = hashlib.blake2b(codec.pack([owner, batch]), digest_size=16).digest()
    return runs[0][0].encode(), b"\0" + digest


class Births:
    def __init__(self) -> None:
        self.newest: dict[bytes, tuple[int, int]] = {}
        """By key: the epoch and seq of the newest connection's birth message."""
        self.last_seq = 0
        """The highest seq that ``newest`` has had."""
        self.heard: dict[int, int] = {}
        """By incarnation: a seq after whose commit the leader has heard from it."""
        self.changes: dict[bytes, bytes | None] = {}
        self._wills: Counter[bytes] = Counter()  # by key

    def count(self, keys: WillKeys, step: int) -> None:
        """Notes that a will was added or removed."""
        for key in keys:
            self._wills[key] += step
            if not self._wills[key]:
                del self._wills[key]
                if self.newest.pop(key, None) is not None:
                    self.changes[_BIRTH + key] = None

    def note(self, keys: WillKeys, epoch: int, seq: int) -> None:
        """Notes that the connection ``epoch`` has published a retained message on the topic of its will."""
        for key in keys:
            if self._wills[key] > 1 and epoch > self.newest.get(key, (0, 0))[0]:
                self.newest[key], self.last_seq = (epoch, seq), seq
                self.changes[_BIRTH + key] = codec.pack([epoch, seq])
                self.changes[_HEARD] = b""

    def hear(self, incarnations: Iterable[int], seq: int, connected: Container[int]) -> None:
        """Notes that ``incarnations`` have outlived ``seq``, and forgets those that are not ``connected``."""
        heard = self.heard | {id: max(seq, self.heard.get(id, 0)) for id in incarnations}
        self.heard = {id: heard_seq for id, heard_seq in heard.items() if id in connected}
        self.changes[_HEARD] = b""

    def lateness(self, keys: WillKeys, epoch: int, alive_seq: int) -> Lateness:
        """How far newer birth messages have overtaken the will of ``epoch``, whose connection has outlived
        ``alive_seq``.
        """
        births = (self.newest.get(key, (0, 0)) for key in keys)
        return Lateness(sum(newer > epoch and seq > alive_seq for newer, seq in births))

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        changes, self.changes = self.changes, {}
        if _HEARD in changes:
            changes[_HEARD] = codec.pack([self.last_seq, sorted(self.heard.items())])
        return changes

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        self.newest = {key[1:]: tuple(codec.unpack_own(row)) for key, row in rows.items() if key.startswith(_BIRTH)}
        if _HEARD in rows:
            self.last_seq, heard = codec.unpack_own(rows[_HEARD])
            self.heard = dict(heard)
