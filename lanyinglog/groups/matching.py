"""Finds and counts the messages that match some filters among given seqs, such as those that a group has settled."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import trio

from lanyinglog.format.ranges import Range, RangeSet
from lanyinglog.log.page import BackwardCount
from lanyinglog.log.reader import LogReader

_PAGE_MESSAGES_MAX, _PAGE_BYTES_MAX = 1_024, 256 << 10


async def first_matching(reader: LogReader, filters: Sequence[str], seqs: RangeSet) -> int | None:
    """The first of ``seqs`` whose message is in the log and matches ``filters``. Raises as `LogReader.read` does."""
    seq = seqs.next_member(reader.first_seq)
    while seq is not None and seq <= reader.last_seq:
        page = await reader.read(after=seq - 1, filters=filters, messages_max=1, bytes_max=1)
        searched = page.through
        for item in page.items:
            found = seqs.next_member(max(seq, item.first_seq))
            if found is not None and found < item.first_seq + item.count:
                return found
        await trio.lowlevel.checkpoint()  # reads from memory do not yield
        seq = seqs.next_member(max(searched + 1, reader.first_seq))
    return None


async def not_matching(reader: LogReader, filters: Sequence[str], seqs: RangeSet) -> RangeSet:
    """Those of ``seqs`` whose messages are in the log, but are purged or do not match ``filters``. Raises as
    `LogReader.read` does.
    """
    others = RangeSet()
    seq = seqs.next_member(reader.first_seq)
    while seq is not None and seq <= reader.last_seq:
        wanted = min(seqs.next_missing(seq) - seq, _PAGE_MESSAGES_MAX)
        page = await reader.read(after=seq - 1, filters=filters, messages_max=wanted, bytes_max=_PAGE_BYTES_MAX)
        for start, stop in seqs.within(seq, page.through + 1):
            others.add(start, stop)
        for item in page.items:
            others.remove(item.first_seq, item.first_seq + item.count)
        await trio.lowlevel.checkpoint()  # reads from memory do not yield
        seq = seqs.next_member(max(page.through + 1, reader.first_seq))
    return others


async def count_matching(reader: LogReader, filters: Sequence[str], spans: Iterable[Range]) -> int:
    """How many messages in ``spans`` match ``filters``. Raises as `LogReader.step_back` does."""
    matching = 0
    for start, stop in spans:
        count = BackwardCount(end=stop - 1, left=stop - start, filters=filters, purged=reader.purged, after=start - 1)
        while not count.is_done:
            await reader.step_back(count)
        matching += stop - start - count.left
    return matching
