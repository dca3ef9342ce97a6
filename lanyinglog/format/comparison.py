"""Finds the first message in which two copies of a log differ, from checksums of ranges (`log.checksums`).

Raft compares only the index and term of entries. After two leaders in one term, which takes an operator's mistake, two
copies can differ in the middle and agree at the end. Once retention has removed that middle, only the seqs of later
entries or a `StateChecksum` show it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

from lanyinglog.errors import Busy

DIVERGED_ADVICE = (
    "empty no directory yet, because each side may have the only copy of acknowledged messages. Save them first: see"
    " docs/operations.md#diverged-nodes"
)
STATE_READ_S_MAX = 300.0
"""How long a node may read for a `StateChecksum`. It reuses no freed page meanwhile."""
_LEFT_OUT_SHARES = (0, 1 / 16, 1 / 2)
"""For each attempt, the share of the oldest entries that it leaves out, because retention may be removing them."""


class RangeChecksum(NamedTuple):
    """A node's answer about a range of its log's entries.

    A node has the committed entries ``first_index`` to ``commit``. ``checksum`` is that of the requested range, or 0
    if the node can't read it. ``seq`` is that of the first message in the range or after it.
    """

    first_index: int
    commit: int
    checksum: int = 0
    seq: int = 0


class StateChecksum(NamedTuple):
    """The last seq, and a checksum of each part of the state, as of the entry ``applied`` (`log.state_checksum`)."""

    applied: int
    last_seq: int = 0
    rows: int = 0
    groups: int = 0
    producers: int = 0
    rules: int = 0
    compacted: int = 0


class Difference(NamedTuple):
    """An entry that differs between two copies, or whose messages have other seqs, and the first of those seqs."""

    entry: int
    seq: int


AskChecksum = Callable[[int, int], Awaitable[RangeChecksum]]
"""Asks one copy about the range from a first to a last entry."""


async def first_difference(ask_ours: AskChecksum, ask_theirs: AskChecksum) -> Difference | None:
    """Where the copies begin to differ, or None. Only what both keep is compared. `Busy` if one can't read it."""
    for share in _LEFT_OUT_SHARES:
        ours, theirs = await ask_ours(0, 0), await ask_theirs(0, 0)
        first, last = max(ours.first_index, theirs.first_index), min(ours.commit, theirs.commit)
        if first > last:
            return None
        with suppress(Busy):
            return await _bisect(ask_ours, ask_theirs, first + int(share * (last - first)), last)
    raise Busy("entries were trimmed meanwhile, or are damaged")


async def _bisect(ask_ours: AskChecksum, ask_theirs: AskChecksum, first: int, last: int) -> Difference | None:
    async def difference(through: int) -> Difference | None:
        ours, theirs = await ask_ours(first, through), await ask_theirs(first, through)
        if not (ours.checksum and theirs.checksum):
            raise Busy(f"the entries {first} to {through} can't be read")
        if (ours.checksum, ours.seq) == (theirs.checksum, theirs.seq):
            return None
        return Difference(first, min(ours.seq, theirs.seq))

    if await difference(last) is None:
        return None
    while first < last:
        middle = (first + last) // 2
        if await difference(middle) is None:
            first = middle + 1
        else:
            last = middle
    return await difference(last)
