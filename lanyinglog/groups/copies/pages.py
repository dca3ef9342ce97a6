"""Reads the pages through which a search for copies goes, slowly enough to leave time for clients."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

import trio

from lanyinglog.errors import BadBatch, Trimmed
from lanyinglog.format.batch import decoded_size
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.results import Item, Page
from lanyinglog.format.retention_rules import ANY_EXPIRY
from lanyinglog.groups.group_reader import INLINE_BYTES_MAX
from lanyinglog.log.reader import LogReader

PAGE_MESSAGES_MAX = 250
PAGE_BYTES_MAX = 256 << 10
PAUSE_S = 0.002
"""The pause after a full page, which is about as long as it takes to search it."""


class Pages:
    """Iterates over the pages of ``filters`` after the seq ``after``, until one reaches ``last_seq``. It skips what is
    hidden or trimmed.
    """

    def __init__(self, reader: LogReader, filters: Sequence[str], *, after: int, last_seq: int) -> None:
        self._reader = reader
        self._filters = filters
        self._after = after
        self._last_seq = last_seq
        self._pause_s = 0.0

    def __aiter__(self) -> AsyncIterator[Page]:
        return self

    async def __anext__(self) -> Page:
        reader = self._reader
        while (after := max(self._after, reader.first_seq - 1)) < min(self._last_seq, reader.last_seq):
            await trio.sleep(self._pause_s)
            try:
                page = await reader.read(
                    after=after,
                    filters=self._filters,
                    messages_max=PAGE_MESSAGES_MAX,
                    bytes_max=PAGE_BYTES_MAX,
                    accepted=ANY_EXPIRY,
                )
            except Trimmed:
                continue
            self._after = page.through
            self._pause_s = PAUSE_S if page.messages >= PAGE_MESSAGES_MAX or page.bytes >= PAGE_BYTES_MAX else 0.0
            return page
        raise StopAsyncIteration


async def decode(item: Item) -> DecodedRun | None:
    """Decodes a run, in a thread if it is large. Returns None for a malformed one, which no reader can read either."""
    try:
        if decoded_size(item.run) <= INLINE_BYTES_MAX:
            return DecodedRun(bytes(item.run))
        return await trio.to_thread.run_sync(DecodedRun, bytes(item.run))
    except BadBatch:
        return None
