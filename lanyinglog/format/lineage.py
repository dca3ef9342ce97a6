"""A log's history as a list of eras, which detects where two copies of a log have diverged.

A log restored from a backup and its original may both keep growing, and then hold different messages at the same seq.
So each restore begins a new *era* with a random id. A log that contains another's newest era and extends it is its
continuation. Otherwise the two are identical up to the seq at which either began its next era.

A position (``place`` in the API) names a seq and the era in which it was read: ``16@3f2a91c0``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from lanyinglog.errors import BadRequest

SEQ_MAX = (1 << 63) - 1
ERAS_MAX = 16
"""A log keeps only this many of its newest eras, so repeated restores don't grow the list."""
_POSITION = re.compile(r"([0-9]{1,19})@([0-9a-f]{8})")


class Era(NamedTuple):
    """One era of a log. ``id`` is 32 random bits, and ``first_seq`` is the first seq that the era could assign."""

    id: int
    first_seq: int

    def __str__(self) -> str:
        return f"{self.id:08x}"


Lineage = tuple[Era, ...]
"""The eras of one log, the oldest first."""


def shared_through(ours: Sequence[Era], theirs: Sequence[Era]) -> int:
    """The last seq up to which two histories are identical: `SEQ_MAX` if they end in the same era, 0 if unrelated."""
    indexes = {era.id: index for index, era in enumerate(theirs)}
    for index in range(len(ours) - 1, -1, -1):
        if ours[index].id in indexes:
            nexts = (*ours[index + 1 : index + 2], *theirs[indexes[ours[index].id] + 1 :][:1])
            return min((era.first_seq - 1 for era in nexts), default=SEQ_MAX)
    return 0


def shared_with(known: Lineage | None, reported: Lineage) -> int | None:
    """The last seq up to which the log that a client knows matches a node's. None if the node lags too far to tell.

    ``known`` is the lineage that the client saw before: None if it has used no log yet, and empty if its log had no era
    then. In that case the node's first era is assumed to be the client's.
    """
    if known is None or known == reported:
        return SEQ_MAX
    if reported == known[: len(reported)]:
        return None
    return shared_through(known or reported[:1], reported)


def continues(original: Sequence[Era], successor: Sequence[Era]) -> bool:
    """Whether ``successor`` was restored from a backup of the history ``original``, taken in its present era."""
    return bool(original) and original[-1].id in {era.id for era in successor[:-1]}


def has_split(ours: Sequence[Era], theirs: Sequence[Era]) -> bool:
    """Whether two histories share an era, after which each has begun another."""
    our_ids, their_ids = {era.id for era in ours}, {era.id for era in theirs}
    return bool(our_ids & their_ids) and ours[-1].id not in their_ids and theirs[-1].id not in our_ids


def parse_position(text: str) -> tuple[int, Lineage]:
    """Parses a position such as ``16@3f2a91c0`` into its seq and a partial lineage. Raises `BadRequest`."""
    found = _POSITION.fullmatch(text)
    if found is None or not 1 <= int(found[1]) <= SEQ_MAX:
        raise BadRequest(f"{text!r} is not a position: write SEQ@ERA, such as 16@3f2a91c0")
    return int(found[1]), (Era(int(found[2], 16), 1),)
