"""The frames that read a log backwards: a page of history, and counts of messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar, Self

from lanyinglog.format import codec
from lanyinglog.format.batch import BATCH_BYTES_MAX
from lanyinglog.format.history import COUNT_FILTERS_MAX, COUNT_MAX, PAGE_MESSAGES_MAX, PageEnd
from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import COUNT, FILTER, TEXT, TEXT_OR_NULL, Fields, Value
from lanyinglog.wire.replies import Push
from lanyinglog.wire.requests import DEFAULT_LOG, FILTERS_MAX
from lanyinglog.wire.tables import Checksummed

CountQuery = tuple[tuple[str, ...], int]
"""Filters, and the seq after which their messages are counted."""
_FILTERS = Value(list, 1, FILTERS_MAX, items=FILTER)
_READ = {"log": TEXT, "bound": Value(bool), "min_seq": COUNT}


class HistoryRequest(WireMessage, frozen=True):
    """Reads the last ``limit`` matching messages below the position ``before``, once the node has message ``min_seq``.

    Unless it is ``bound`` to its log, the filters must be in no other. The reply is `HistoryReply`.
    """

    KIND, NAME, FEATURE = 35, "history", "history"
    FIELDS: ClassVar = {
        **_READ,
        "filters": _FILTERS,
        "before": TEXT_OR_NULL,
        "limit": Value(int, 1, PAGE_MESSAGES_MAX),
        "bytes": Value(int, 1, BATCH_BYTES_MAX),
    }
    filters: tuple[str, ...]
    limit: int
    before: str | None = None
    bytes: int = BATCH_BYTES_MAX
    min_seq: int = 0
    log: str = DEFAULT_LOG
    bound: bool = False


class HistoryReply(WireMessage, frozen=True):
    """All matching messages with ``push.prev < seq <= last``. The first and last run may have others too.

    ``before`` and ``next`` are the positions of the page's two ends. A peer gets neither.
    """

    KIND, NAME, FEATURE, HAS_BODY = 92, "history_page", "history", True
    _OWN: ClassVar = {"last": COUNT, "end": TEXT, "before": TEXT_OR_NULL, "next": TEXT_OR_NULL}
    FIELDS: ClassVar = Push.FIELDS | _OWN
    push: Push
    last: int
    end: PageEnd
    before: str | None = None
    next: str | None = None

    def header(self) -> dict[str, Any]:
        return self.push.header() | {"last": self.last, "end": self.end.value, "before": self.before, "next": self.next}

    def body(self) -> Sequence[bytes | memoryview]:
        return self.push.body()

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        last, end, before, after = fields.read(cls._OWN).values()
        if end not in tuple(PageEnd):
            raise fields.fail(f"end must be one of {', '.join(PageEnd)}")
        return cls(Push.read(fields, body), last, PageEnd(end), before, after)


def _read_queries(body: bytes) -> tuple[CountQuery, ...]:
    queries = codec.unpack(body)
    if type(queries) is not list or not 1 <= len(queries) <= COUNT_FILTERS_MAX:
        raise ValueError(f"its body must be a list of 1 to {COUNT_FILTERS_MAX} queries")
    for query in queries:
        if type(query) is not list or len(query) != 2 or not _FILTERS.fits(query[0]) or not COUNT.fits(query[1]):
            raise ValueError("a query is not a list of filters and a seq")
    return tuple((tuple(filters), after) for filters, after in queries)


class CountRequest(Checksummed, frozen=True):
    """Counts the messages of each query, up to ``limit``. See `HistoryRequest`. The reply is `CountReply`."""

    KIND, NAME, FEATURE, HAS_BODY, BODY = 36, "count", "history", True, Body("queries", codec.pack, _read_queries)
    FIELDS: ClassVar = {**_READ, "limit": Value(int, 1, COUNT_MAX)}
    queries: tuple[CountQuery, ...]
    limit: int
    min_seq: int = 0
    log: str = DEFAULT_LOG
    bound: bool = False


class CountReply(WireMessage, frozen=True):
    """One count for each query, as of message ``last``."""

    KIND, NAME, FEATURE = 93, "counts", "history"
    FIELDS: ClassVar = {"counts": Value(list, high=COUNT_FILTERS_MAX, items=COUNT), "last": COUNT}
    counts: tuple[int, ...]
    last: int
