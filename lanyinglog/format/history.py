"""The limits of reading a log backwards, and the reasons for which a page of history ends."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from lanyinglog.errors import BadRequest
from lanyinglog.format.routes import MAIN, AmbiguousLog, Routes, in_words

PAGE_MESSAGES = 50
PAGE_MESSAGES_MAX = 1_000
"""The default and the highest limit of a page."""
COUNT_MAX = 100_000
"""The highest limit of a count. A count without a limit asks for this one, and then calls `check_exact`."""
COUNT_FILTERS_MAX = 100
"""Filters in one request for counts."""


class PageEnd(StrEnum):
    """Why a page has no older messages."""

    FIRST = "first"  # the log has none that match
    TRIMMED = "trimmed"  # it has none left, and retention has removed the start of the log or of a topic
    FULL = "full"  # there is one, but the page has reached its limit in messages or bytes
    SEARCHING = "searching"  # the search has done as much work as one request may

    @property
    def may_have_more(self) -> bool:
        return self in (PageEnd.FULL, PageEnd.SEARCHING)


def check_exact(filters: Sequence[str], count: int) -> None:
    """Raises `BadRequest` if the ``count`` of ``filters``, whose caller gave no limit, has stopped at `COUNT_MAX`."""
    if count >= COUNT_MAX:
        raise BadRequest(
            f"{', '.join(filters):.999} has {COUNT_MAX:,} messages or more, which is too many for an exact count: give"
            " a limit, count after a later seq, or list the topics, which have their totals"
        )


def only_log(routes: Routes, filters: Sequence[str]) -> str:
    """The one log of ``filters``. Raises `AmbiguousLog` with the names if they span several."""
    if len(logs := routes.logs_of(filters)) > 1:
        raise AmbiguousLog(
            f"history and counts read one log, but {', '.join(filters):.999} spans the logs {in_words(logs)}:"
            " narrow the filter, or name a log"
        )
    return logs[0] if logs else MAIN
