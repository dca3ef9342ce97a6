"""Finds and counts the messages that match some filters among given seqs, such as those that a group has settled."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import trio

from lanyinglog.format.ranges import Range, RangeSet
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.log.page import BackwardCount
from lanyinglog.log.reader import LogReader
from lanyinglog.log.seek import oldest_seq


async def first_matching(reader: LogReader, filters: Sequence[str], seqs: RangeSet) -> int | None:
    """The first of ``seqs`` whose message is in the log and matches ``filters``. Raises as `LogReader.read` does."""
    seq = seqs.next_member(oldest_seq(reader, filters))
    while seq is not None and seq <= reader.last_seq:
        page = await reader.read(after=seq - 1, filters=filters, messages_max=1, bytes_max=1, accepted=ANY_EXPIRY)
        searched = page.through
        for item in page.items:
            found = seqs.next_member(max(seq, item.first_seq))
            if found is not None and found < item.first_seq + item.count:
                return found
        await trio.lowlevel.checkpoint()  # reads from memory do not yield
        seq = seqs.next_member(max(searched + 1, reader.first_seq))
    return None


async def count_matching(reader: LogReader, filters: Sequence[str], spans: Iterable[Range]) -> int:
    """How many messages in ``spans`` match ``filters``. Raises as `LogReader.step_back` does."""
    matching = 0
    for start, stop in spans:
        count = BackwardCount(end=stop - 1, left=stop - start, filters=filters, purged=reader.purged, after=start - 1)
        while not count.is_done:
            await reader.step_back(count)
        matching += stop - start - count.left
    return matching
