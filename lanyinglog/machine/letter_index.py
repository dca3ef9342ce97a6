"""Finds the dead letters of a message. The replicated state has only their own seqs.

It is no part of that state, and nothing replicated depends on it. Each node notes the letters that it applies, so an
election loses nothing. Those from before the process began are read from the log when somebody asks
(`groups.fate_admin`).

1. It has every letter after the seq ``known_after``, unless its group is gone.
2. So it has each group's newest letters, and all of them if they are as many as the group has counted.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Sequence
from enum import IntEnum
from typing import NamedTuple

INDEXED_MAX = 500_000
"""Letters of all groups, at 17 bytes each. Beyond that, the oldest are forgotten."""

GroupId = tuple[str, int]
"""A group's name and number."""


class Redriven(IntEnum):
    UNKNOWN = 0
    NO = 1
    YES = 2


class IndexedLetter(NamedTuple):
    """A dead letter in the index. ``source`` is the seq of the original message, or of an earlier letter of it that was
    redriven.
    """

    seq: int
    source: int
    redriven: Redriven


class _GroupLetters:
    """The `IndexedLetter` values of one group, sorted by seq."""

    __slots__ = ("redriven", "seqs", "sources")

    def __init__(self) -> None:
        self.seqs = array("Q")
        self.sources = array("Q")
        self.redriven = bytearray()

    def with_source(self, source: int) -> Iterator[IndexedLetter]:
        at = bisect_right(self.seqs, source)
        while True:
            try:
                at = self.sources.index(source, at)
            except ValueError:
                return
            yield IndexedLetter(self.seqs[at], source, Redriven(self.redriven[at]))
            at += 1


class LetterIndex:
    def __init__(self) -> None:
        self._groups: dict[GroupId, _GroupLetters] = {}
        self._count = 0
        self.known_after: int | None = None
        """None stands for the end of the log."""

    @property
    def is_full(self) -> bool:
        return self._count >= INDEXED_MAX

    def count_of(self, group: GroupId) -> int:
        if group not in self._groups:
            return 0
        return len(self._groups[group].seqs)

    def note_letter(self, group: GroupId, *, seq: int, source: int) -> None:
        """Adds a letter that has just been applied."""
        if self.known_after is None:
            self.known_after = seq - 1
        while self.is_full:
            self.known_after += max(1, (seq - self.known_after) // 8)
            self._forget_through(self.known_after)
        columns = self._columns(group)
        columns.seqs.append(seq)
        columns.sources.append(source)
        columns.redriven.append(Redriven.NO)
        self._count += 1

    def note_redrive(self, group: GroupId, seq: int) -> None:
        columns = self._groups.get(group)
        if columns is None:
            return
        at = bisect_left(columns.seqs, seq)
        if at < len(columns.seqs) and columns.seqs[at] == seq:
            columns.redriven[at] = Redriven.YES

    def add_older(self, group: GroupId, letters: Sequence[IndexedLetter]) -> None:
        """Adds sorted letters that precede all known ones. The caller then lowers ``known_after``."""
        columns = self._columns(group)
        columns.seqs[:0] = array("Q", [letter.seq for letter in letters])
        columns.sources[:0] = array("Q", [letter.source for letter in letters])
        columns.redriven[:0] = bytes([letter.redriven for letter in letters])
        self._count += len(letters)

    def letters_of(self, group: GroupId, seqs: Collection[int]) -> list[IndexedLetter]:
        """The letters that stem from one of ``seqs``, even through redrives, the oldest first."""
        columns = self._groups.get(group)
        if columns is None:
            return []
        found: set[IndexedLetter] = set()
        sources = list(seqs)
        while sources:
            for letter in columns.with_source(sources.pop()):
                found.add(letter)
                if letter.redriven is not Redriven.NO:
                    sources.append(letter.seq)
        return sorted(found)

    def _columns(self, group: GroupId) -> _GroupLetters:
        if group not in self._groups:
            self._groups[group] = _GroupLetters()
        return self._groups[group]

    def _forget_through(self, seq: int) -> None:
        for group, columns in list(self._groups.items()):
            forgotten = bisect_right(columns.seqs, seq)
            del columns.seqs[:forgotten], columns.sources[:forgotten], columns.redriven[:forgotten]
            self._count -= forgotten
            if not columns.seqs:
                del self._groups[group]
