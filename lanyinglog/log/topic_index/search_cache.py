"""Keeps the searches of a log between the pages of its readers, in bounded memory.

A page names only its filters and its position, whether it is read for a subscription, a group, a request or an edge.
So that is what finds a search again, and readers with the same filters share it. A search that was evicted costs its
reader only time.
"""

from __future__ import annotations

import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable

from lanyinglog.log.topic_index.search import FREE_LEAVES, POSTINGS_PER_LEAF, Search
from lanyinglog.log.topic_index.segment import IndexSegment

BYTES_MAX = 48 << 20
"""Enough for 200 readers at different positions, each with 500 topics."""
SEARCHES_MAX = 1_024

_Query = tuple[weakref.ref[IndexSegment], tuple[str, ...], bool]


class SearchCache:
    """Keeps searches of segments between the pages of their readers. Any thread may use it. The search that was used
    least recently is evicted first.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: OrderedDict[Search, tuple[_Query, int]] = OrderedDict()  # each with its size
        self._by_query: dict[_Query, list[Search]] = {}
        self.bytes = 0

    def advance(self, segment: IndexSegment, new: Search, may_go_on: Callable[[], bool]) -> Search | None:
        """Advances a kept search that covers the start of ``new``, or else ``new``. Returns it if it is done, and
        still covers that start: its reader may have scanned beyond its window."""
        query = weakref.ref(segment), new.filters, new.reverse
        search = self._take(query, new) if query in self._by_query else new
        if search.is_done:
            return search
        has_time = search.advance(segment, may_go_on)
        is_done = search.is_done  # once it is kept, another thread may be advancing it
        if not has_time or search.leaves > FREE_LEAVES:
            self._keep(query, search)
        return search if is_done and search.covers(new.start) else None

    def _take(self, query: _Query, new: Search) -> Search:
        """Returns the most advanced kept search that covers the start of ``new``, or else ``new``. An unfinished one
        leaves the cache, so that only one thread advances it.
        """
        with self._lock:
            kept = self._by_query.get(query, ())
            if covering := [search for search in kept if search.covers(new.start)]:
                search = max(covering, key=lambda search: (search.is_done, search.leaves))
                if search.is_done:
                    self._kept.move_to_end(search)
                else:
                    self._remove(search)
                return search
            for used_up in [search for search in kept if search.goal == new.start + (1 if new.reverse else -1)]:
                # Otherwise a busy topic could narrow the window before the search knows how many topics follow.
                new.postings_min = max(new.postings_min, POSTINGS_PER_LEAF * used_up.leaves)
                self._remove(used_up)
            return new

    def _keep(self, query: _Query, search: Search) -> None:
        with self._lock:
            self._kept[search] = query, (size := search.size)
            self._by_query.setdefault(query, []).append(search)
            self.bytes += size
            while self.bytes > BYTES_MAX or len(self._kept) > SEARCHES_MAX:
                self._remove(next(iter(self._kept)))

    def _remove(self, search: Search) -> None:
        query, size = self._kept.pop(search)
        self.bytes -= size
        self._by_query[query].remove(search)
        if not self._by_query[query]:
            del self._by_query[query]
