"""Finds the dead letters that are copies of some messages, whether they are pending, dropped or redriven.

The replicated state does not say whose copy a dead letter is. Only its headers do, so the letters have to be read.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from lanyinglog.format.dead_letters import origin_in
from lanyinglog.format.deletions import MessageRef
from lanyinglog.format.groups import DEAD
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.results import Page
from lanyinglog.groups.copies.pages import PAGE_MESSAGES_MAX, Pages, decode
from lanyinglog.log.reader import LogReader

ALL_LETTERS = (DEAD + ">",)
_THROUGH = attrgetter("through")


class Letter(NamedTuple):
    """A dead letter, and the message whose copy it is."""

    own: MessageRef
    origin: MessageRef


async def letters_in(page: Page) -> list[Letter]:
    """The dead letters of ``page``. Each is a run of its own."""
    letters = []
    for item in page.items:
        run = await decode(item)
        if run is not None:
            letters.append(Letter(MessageRef(run.topic, item.first_seq), MessageRef(*origin_in(run.headers(0)))))
    return letters


@dataclass(slots=True)
class _Stretch:
    """The dead letters after the seq ``after`` and up to ``through``, whose origins lie from ``lowest`` to
    ``highest``.
    """

    after: int
    through: int
    letters: int = 0
    lowest: int = SEQ_MAX
    highest: int = 0


class LetterSearch:
    """Finds the dead letters of deleted messages. It reads each letter once, and remembers for each few hundred of them
    between which seqs their origins lie. So a deletion reads only a few letters, however many the log has.
    """

    def __init__(self, reader: LogReader) -> None:
        self._reader = reader
        self._stretches = [_Stretch(0, 0)]

    async def copies_of(self, targets: Collection[MessageRef]) -> list[MessageRef]:
        """The dead letters that can be read, and that are copies of one of ``targets``."""
        await self._read_new()
        seqs = sorted(target.seq for target in targets)
        copies = []
        for stretch in self._stretches[bisect_left(self._stretches, seqs[0], key=_THROUGH) :]:
            at = bisect_left(seqs, stretch.lowest)
            if at == len(seqs) or seqs[at] > stretch.highest:
                continue
            async for page in Pages(self._reader, ALL_LETTERS, after=stretch.after, last_seq=stretch.through):
                letters = await letters_in(page)
                copies += [own for own, origin in letters if origin in targets and own.seq <= stretch.through]
        return copies

    async def _read_new(self) -> None:
        stretches = self._stretches
        del stretches[: min(len(stretches) - 1, bisect_left(stretches, self._reader.first_seq, key=_THROUGH))]
        async for page in Pages(self._reader, ALL_LETTERS, after=stretches[-1].through, last_seq=self._reader.last_seq):
            origins = [letter.origin.seq for letter in await letters_in(page)]
            if stretches[-1].letters >= PAGE_MESSAGES_MAX:
                stretches.append(_Stretch(stretches[-1].through, stretches[-1].through))
            stretch = stretches[-1]
            stretch.through = page.through
            stretch.letters += len(origins)
            stretch.lowest = min([stretch.lowest, *origins])
            stretch.highest = max([stretch.highest, *origins])
