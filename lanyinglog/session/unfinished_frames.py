"""Bounds the memory of the frames and MQTT packets that users have begun to send, for a whole process (P8).

Beyond `BYTES_MAX`, the user who holds most loses a connection. Backends are not counted: the limit on connections
bounds theirs.
"""

from __future__ import annotations

from collections import Counter
from typing import Protocol

from lanyinglog.errors import Busy, LanyingError
from lanyinglog.format.owners import add_held

BYTES_MAX = 64 << 20
COUNTED_BYTES_MIN = 4 << 10
"""Less than this is part of what a connection costs."""


class FrameSender(Protocol):
    owner: str

    def end(self, reason: LanyingError, /) -> None: ...


class UnfinishedFrames:
    def __init__(self) -> None:
        self._sizes: dict[str, dict[FrameSender, int]] = {}  # by owner, the longest silent first
        self._held = Counter[str]()
        self._total = 0

    def note(self, sender: FrameSender, size: int) -> None:
        """Records that the process holds ``size`` bytes from ``sender`` that it can't act on yet."""
        self.discard(sender)
        if size < COUNTED_BYTES_MIN or not sender.owner:
            return
        self._sizes.setdefault(sender.owner, {})[sender] = size
        add_held(self._held, sender.owner, size)
        self._total += size
        while self._total > BYTES_MAX:
            slowest = next(iter(self._sizes[max(self._held, key=self._held.__getitem__)]))
            self.discard(slowest)
            slowest.end(Busy("this process holds too many unfinished messages, and most of them are yours: retry"))

    def discard(self, sender: FrameSender) -> None:
        if (sizes := self._sizes.get(sender.owner)) is not None and (size := sizes.pop(sender, 0)):
            add_held(self._held, sender.owner, -size)
            self._total -= size
            if not sizes:
                del self._sizes[sender.owner]
