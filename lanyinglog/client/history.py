"""A client's pages of history, and its counts of messages (docs/history.md). Each log has a connection for them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from anyio.abc import TaskGroup
from msgspec import structs

from lanyinglog.client.consumer.cursor import check_filters
from lanyinglog.client.logs import Logs
from lanyinglog.client.network.client_state import Need
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.link_quality import FRAME_BYTES
from lanyinglog.client.requests.pipelined_reads import PipelinedReads
from lanyinglog.errors import BadBatch, BadRequest, LanyingError, Rewound
from lanyinglog.format.batch import Message, decode_run
from lanyinglog.format.history import COUNT_FILTERS_MAX, COUNT_MAX, PAGE_MESSAGES_MAX, PageEnd, check_exact, only_log
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.positions import parse_positions
from lanyinglog.format.routes import Routes
from lanyinglog.format.topics import refuse_mqtt_wildcards
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.history import CountQuery, CountReply, CountRequest, HistoryReply, HistoryRequest


@dataclass(frozen=True, slots=True)
class HistoryPage:
    """Consecutive matching messages, the oldest first. Created by `Client.history`."""

    messages: list[Message]
    """The messages of the page, the oldest first."""
    before: str
    """As ``before`` of `Client.history`, it gets the page before this one."""
    next: str
    """As ``start`` of `Client.subscribe`, it gets everything after this page."""
    more: bool
    """False if the log has no older matching message."""
    trimmed: bool
    """Whether `more` is False because retention has removed older messages."""


class _HistoryReader(PipelinedReads[HistoryRequest | CountRequest, HistoryPage | Sequence[int]]):
    FAILS_FAST_WITHOUT = Need.LEADER  # a node that has none refuses these reads
    _asks_small = False  # whether this connection's last request for a page did
    _undecodable: int | None = None  # the first seq of the run that failed last

    def _fitted(self, conn: NodeConnection, asked: HistoryRequest | CountRequest) -> HistoryRequest | CountRequest:
        if isinstance(asked, CountRequest):
            return asked
        self._asks_small = conn.link.wants_small_frames
        return structs.replace(asked, bytes=2 * FRAME_BYTES) if self._asks_small else asked

    def _expects_large(self, asked: HistoryRequest | CountRequest) -> bool:
        return isinstance(asked, HistoryRequest) and not self._asks_small

    def _result_of(
        self, conn: NodeConnection, asked: HistoryRequest | CountRequest, reply: WireMessage
    ) -> HistoryPage | Sequence[int] | LanyingError:
        if isinstance(reply, CountReply) and len(reply.counts) == len(getattr(asked, "queries", ())):
            self._servers.seen.note(conn.welcome.lineage, reply.last)
            return reply.counts
        if not isinstance(reply, HistoryReply) or not reply.before or not reply.next:
            raise ConnectionLost(f"{conn.address} answered {asked.NAME} with a {reply.NAME} that does not fit")
        self._servers.seen.note(conn.welcome.lineage, reply.last)
        messages: list[Message] = []
        for item in reply.push.items:
            try:
                run = decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp, log=asked.log)
            except BadBatch as error:
                why = f"messages {item.first_seq} to {item.first_seq + item.count - 1}: {error.message}"
                if self._undecodable == item.first_seq:  # so it was not damaged on its way
                    return BadBatch(why)
                self._undecodable = item.first_seq
                raise ConnectionLost(why) from error
            messages += run[max(0, reply.push.prev + 1 - item.first_seq) : reply.last + 1 - item.first_seq]
        return HistoryPage(messages, reply.before, reply.next, reply.end.may_have_more, reply.end is PageEnd.TRIMMED)


class HistoryReads:
    """Reads pages of history and counts, with one reader for each log.

    In each method, ``log`` is the one that the client is bound to, if any.
    """

    def __init__(self, logs: Logs, tasks: TaskGroup) -> None:
        self._logs, self._tasks = logs, tasks
        self._readers: dict[str, _HistoryReader] = {}

    async def page(
        self, filter: str | Sequence[str], *, before: str | int | None, limit: int, log: str | None, timeout: float
    ) -> HistoryPage:
        position = None if before is None else str(before)
        asked = HistoryRequest(check_filters(filter), _checked("limit", limit, 1, PAGE_MESSAGES_MAX), position)
        refuse_mqtt_wildcards(filter)
        [(seq, _), *_] = parse_positions("1" if position is None else position).values()

        async def read(routes: Routes) -> HistoryPage:
            in_log = structs.replace(asked, log=log or only_log(routes, asked.filters), bound=log is not None)
            page = await self._reader(in_log.log).read(in_log, timeout)
            assert isinstance(page, HistoryPage)
            return page

        try:
            return await self._logs.routed(read, timeout=timeout, is_read=True)
        except Rewound as error:  # from the wire, it lacks its numbers
            raise Rewound.of(seq - 1, int(error.hint or 0)) from None

    async def counts(
        self, asked: Sequence[tuple[str | Sequence[str], int]], *, limit: int | None, log: str | None, timeout: float
    ) -> list[int]:
        """The count of each filter after its seq. It makes as many requests as their number and their logs need."""
        queries = [(check_filters(filter), _checked("after", after, 0, SEQ_MAX)) for filter, after in asked]
        stop_at = COUNT_MAX
        if limit is not None:
            stop_at = _checked("limit", limit, 1, COUNT_MAX)
        refuse_mqtt_wildcards([filter for filters, _ in queries for filter in filters])

        async def read(routes: Routes) -> list[int]:
            by_log: dict[str, list[CountQuery]] = defaultdict(list)
            for query in queries:
                by_log[log or only_log(routes, query[0])].append(query)
            found: dict[CountQuery, int] = {}
            for name, of_log in by_log.items():
                step = COUNT_FILTERS_MAX // max(len(filters) for filters, _ in of_log)
                for part in (tuple(of_log[at : at + step]) for at in range(0, len(of_log), step)):
                    request = CountRequest(part, stop_at, log=name, bound=log is not None)
                    counts = await self._reader(name).read(request, timeout)
                    assert not isinstance(counts, HistoryPage)
                    found.update(zip(part, counts, strict=True))
            if limit is None:
                for (filters, _), count in found.items():
                    check_exact(filters, count)
            return [found[query] for query in queries]

        return await self._logs.routed(read, timeout=timeout, is_read=True)

    def _reader(self, log: str) -> _HistoryReader:
        if log not in self._readers:
            self._readers[log] = _HistoryReader(self._logs.servers(log), self._tasks)
        return self._readers[log]


def _checked(name: str, value: int, low: int, high: int) -> int:
    if type(value) is not int or not low <= value <= high:
        wanted = "a seq, or 0" if high == SEQ_MAX else f"from {low} to {high}"
        raise BadRequest(f"{name} must be {wanted}, not {value!r:.99}")
    return value
