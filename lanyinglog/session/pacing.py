"""Cuts a subscription's messages into small pushes, for a client on a slow or breaking link (`Subscribe.push_bytes`).

A client can use a push only once all of it has arrived, and a run may have 1 MiB. If its connections carry less than
that, it never gets further. So such a run is re-encoded as several, each with some of its messages.

Pushes grow with what the subscription has sent. So a break wastes a small part of a connection's bytes at most, and on
a link that has become fast the pushes soon have their usual size.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from lanyinglog.errors import BadBatch
from lanyinglog.format import codec
from lanyinglog.format.batch import decoded_size
from lanyinglog.format.results import Item, Page
from lanyinglog.format.tables import RowPage
from lanyinglog.session.open_runs import INLINE_BYTES_MAX, open_run

PUSH_BYTES_MIN = 1 << 10
GROWTH = 8
"""A push may have this fraction of the bytes that were sent before it."""
CUTS_MAX = 8
"""Runs that are cut from one at a time. Other subscriptions of the connection wait for them."""
CUTTERS = trio.CapacityLimiter(1)
"""One thread for all connections. It holds one run of up to 64 MiB at a time."""


def push_limit(wanted: int, sent_bytes: int) -> int:
    """The size of the next push of a subscription that has asked for ``wanted``, and was sent ``sent_bytes``."""
    return max(wanted, PUSH_BYTES_MIN, sent_bytes // GROWTH)


async def cut_page(page: Page, after: int, bytes_max: int, cuts_max: int = CUTS_MAX) -> Page:
    """Shortens ``page`` for a slow link: its first large run is cut into runs of about ``bytes_max`` or of one message,
    and the rest is dropped.

    The page follows the seq ``after``.
    """
    for at, item in enumerate(page.items):
        if len(item.run) <= bytes_max or item.count == 1:
            continue
        if decoded_size(item.run) <= INLINE_BYTES_MAX:
            cuts = _cuts(item, after, bytes_max, cuts_max)
        else:
            cuts = await trio.to_thread.run_sync(_cuts, item, after, bytes_max, cuts_max, limiter=CUTTERS)
        items = [*page.items[:at], *cuts]
        messages, size = sum(item.count for item in items), sum(len(item.run) for item in items)
        return Page(items, cuts[-1].first_seq + cuts[-1].count - 1, messages, size, page.purged)
    return page


def cut_rows(page: RowPage, bytes_max: int) -> RowPage:
    """The start of ``page``, up to the row that reaches ``bytes_max``."""
    size = 0
    for count, row in enumerate(page.rows[:-1], 1):
        size += len(codec.pack(row))
        if size >= bytes_max:
            return RowPage(page.rows[:count], page.seq, row.key)
    return page


def _cuts(item: Item, after: int, bytes_max: int, cuts_max: int) -> Sequence[Item]:
    """The first messages of ``item`` that follow ``after``, in runs of their own."""
    cuts: list[Item] = []
    start = max(0, after + 1 - item.first_seq)
    decoded_max = bytes_max * decoded_size(item.run) // len(item.run)  # they are compressed as the whole run is
    try:
        run = open_run(item.run)
        while start < item.count and len(cuts) < cuts_max:
            stop = run.fitting(start, item.count, decoded_max)
            while len(encoded := run.extract(start, stop)) > 2 * bytes_max and stop > start + 1:
                stop = (start + stop) // 2  # this part compresses worse than the rest
            cuts.append(Item(item.first_seq + start, item.timestamp + start, stop - start, memoryview(encoded)))
            start = stop
    except BadBatch:
        return cuts or [item]  # the subscriber reports it, as on any other link
    return cuts
