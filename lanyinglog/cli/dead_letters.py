"""Reads a group's pending dead letters for the ``dlq`` commands, and redrives or drops a selection of them.

The dead letters come from a subscription to their topic, so filters work with nodes of every release, and need the
right to read that topic. Every change names its seqs: no node can take an empty selection for all dead letters.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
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
        self._count: int = row["letters"]
        self._missed: int = row.get("letters_missed", 0)
        self._is_long = RangeSet.of_flat(row["letter_seqs"]).count < self._count
        self._seqs, self._is_complete = self._seqs_of(row)

    def _seqs_of(self, status: output.Row) -> tuple[RangeSet, bool]:
        """Returns the seqs of the pending dead letters, and whether that list is complete. A group's ``status`` has
        only the oldest of a long list.
        """
        oldest = RangeSet.of_flat(status["letter_seqs"])
        if oldest.count >= status["letters"]:
            return oldest, True
        with _if_supported():
            return RangeSet.of_flat(self._log.ask("letters_pending", group=self._name)["letter_seqs"]), True
        return oldest, False

    def among(self, seqs: Sequence[int]) -> list[int]:
        """Those of ``seqs`` that may be pending, in order. This needs no right to read them.

        Another seq raises `BadRequest`. With a long list it is a warning, because scripts rely on that exit code.
        """
        found = []
        for seq in sorted(set(seqs)):
            if seq in self._seqs or not self._is_complete:
                found.append(seq)
                continue
            where = f"their seqs are in the first column of {command_here('dlq list', self._name)}"
            problem = f"{seq} is not a pending dead letter of {self._name}: {where}"
            if not self._is_long:
                raise BadRequest(problem)
            output.warn(problem, form=self._form)
        return found

    def matching(self, wanted: LetterFilter, seqs: Sequence[int], *, after: int = 0) -> Generator[Message, None, None]:
        """Yields the pending dead letters that are ``wanted``, and among ``seqs`` if there are any, oldest first."""
        if not self._is_complete:
            shown = f"only the oldest {self._seqs.count:,} of {self._count:,} dead letters are listed"
            output.warn(f"{shown}: redrive or drop them to see the rest, or upgrade the nodes", form=self._form)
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
        """Yields the dead letters with ``seqs`` that the log still has. Retention may remove some meanwhile, and an
        older leader names those.
        """
        start = 0
        while left := seqs.within(start, SEQ_MAX):
            try:
                with self._log.subscribe(DEAD + self._name, start=left[0][0], until=left[-1][1] - 1) as letters:
                    for letter in letters:
                        start = letter.seq + 1
                        if letter.seq in seqs:
                            yield letter
                return
            except Trimmed:
                start = max(start + 1, self._log.log_info()["first_seq"])

    def change(self, action: Action, seqs: list[int]) -> int:
        """Redrives or drops the dead letters with ``seqs``, which ascend and are at most `SEQS_AT_ONCE_MAX`. Returns
        for how many a redrive had no room.
        """
        if len(seqs) > 1:  # a single one may use the ranges that a selection leaves in reserve
            with _if_supported():
                return int(self._log.ask(f"letters_{action}_seqs", group=self._name, seqs=seqs)["left"])
        for start, stop in RangeSet.of_numbers(seqs):
            row = self._log.ask(f"letters_{action}", group=self._name, first=start, last=stop - 1)
            pending, _ = self._seqs_of(row)
            refused = pending.within(start, stop)
            if refused:
                return len(seqs) - seqs.index(refused[0][0])
        return 0


@contextmanager
def _if_supported() -> Iterator[None]:
    """Leaves the block if the node lacks its operation, as those up to 0.8.0 do."""
    try:
        yield
    except BadRequest as error:
        if "has no operation" not in error.message:
            raise
