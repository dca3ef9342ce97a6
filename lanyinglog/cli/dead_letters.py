"""Reads a group's pending dead letters for the ``dlq`` commands, and redrives or drops a selection of them.

The dead letters come from a subscription to their topic, so filters need the right to read that topic. Every change
names its seqs: no node can take an empty selection for all dead letters.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from typing import TYPE_CHECKING, Literal

from lanyinglog.cli.connect import Client
from lanyinglog.cli.options import command_here
from lanyinglog.cli.terminal import output
from lanyinglog.errors import BadRequest, Trimmed
from lanyinglog.format.dead_letters import LetterFilter
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.routes import MAIN
from lanyinglog.wire.fields import SEQ_MAX

if TYPE_CHECKING:
    from lanyinglog import Message

Action = Literal["redrive", "drop"]


class PendingLetters:
    """The dead letters that the group ``name`` has now. ``form`` is the format of warnings."""

    def __init__(self, client: Client, name: str, *, form: str) -> None:
        row = client.ask("group_info", group=name)
        self._name, self._form = name, form
        self._log = client.log(row.get("log", MAIN))
        self._missed: int = row["letters_missed"]
        self._seqs = self._seqs_of(row)

    def _seqs_of(self, status: output.Row) -> RangeSet:
        """Returns the seqs of the pending dead letters. A group's ``status`` has only the oldest of a long list."""
        oldest = RangeSet.of_flat(status["letter_seqs"])
        if oldest.count >= status["letters"]:
            return oldest
        return RangeSet.of_flat(self._log.ask("letters_pending", group=self._name)["letter_seqs"])

    def among(self, seqs: Sequence[int]) -> list[int]:
        """Returns ``seqs`` in order, and raises `BadRequest` unless all are pending. It needs no right to read them."""
        found = sorted(set(seqs))
        for seq in found:
            if seq not in self._seqs:
                where = f"their seqs are in the first column of {command_here('dlq list', self._name)}"
                raise BadRequest(f"{seq} is not a pending dead letter of {self._name}: {where}")
        return found

    def matching(self, wanted: LetterFilter, seqs: Sequence[int], *, after: int = 0) -> Generator[Message, None, None]:
        """Yields the pending dead letters that are ``wanted``, and among ``seqs`` if there are any, oldest first."""
        candidates = RangeSet(self._seqs.within(after + 1, SEQ_MAX))
        if seqs:
            candidates = RangeSet.of_numbers(sorted({seq for seq in seqs if seq in candidates}))
        gone = self._missed + candidates.count
        for letter in self._read(candidates):
            gone -= 1
            if wanted.matches(letter.headers, letter.key, letter.timestamp):
                yield letter
        if gone:
            output.warn(f"pending dead letters that the log no longer has: {gone:,}", form=self._form)

    def _read(self, seqs: RangeSet) -> Iterator[Message]:
        """Yields the dead letters with ``seqs`` that the log still has. Retention may remove some meanwhile."""
        start = 0
        while left := seqs.within(start, SEQ_MAX):
            try:
                with self._log.subscribe(DEAD + self._name, start=left[0][0], until=left[-1][1] - 1) as letters:
                    for letter in letters:
                        start = letter.seq + 1
                        if letter.seq in seqs:
                            yield letter
                return
            except Trimmed as error:
                start = max(start + 1, int(error.hint or 0))

    def change(self, action: Action, seqs: list[int]) -> tuple[int, int]:
        """Redrives or drops the dead letters with ``seqs``, which ascend and are at most `SEQS_AT_ONCE_MAX`. Returns
        how many the leader has changed, and for how many a redrive had no room.
        """
        if len(seqs) > 1:
            reply = self._log.ask(f"letters_{action}_seqs", group=self._name, seqs=seqs)
            left = reply["left"]
        else:  # a single one may use the ranges that a selection leaves in reserve
            reply = self._log.ask(f"letters_{action}", group=self._name, first=seqs[0], last=seqs[0])
            left = int(seqs[0] in self._seqs_of(reply))
        return reply.get("done", len(seqs) - left), left
