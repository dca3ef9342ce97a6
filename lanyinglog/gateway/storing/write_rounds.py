"""Submits the writes of all ready requests together, so that they share an entry of the log.

A leader gives them to its own proposer. Elsewhere, and for other logs, they leave together on the client's pipelined
connection. That is only a batch's first attempt, which is skipped if neither way is open. `_conclude` makes all
other attempts with `client.requests.calls.store`, at whichever node leads by then.

1. After an unknown outcome the same bytes are sent again, so the log stores them once (P4). No later refusal counts as
   definite, unless the log has looked for the first copy (P7).
2. Writes without a producer of their own share a batch, if they put to the same tables. If that is definitely not
   stored, each is published again by itself, so that one refused write fails no other.
3. The producer of a shared batch has one batch in flight, and is used again only after an acknowledgement.

Bounds (P8): each connection has one write here, and a proposer without capacity gets none.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import cached_property, partial

import structlog
import trio

from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.pool import Traffic
from lanyinglog.client.producer.batching import PublishCall, encode
from lanyinglog.client.producer.producer_pool import ProducerPool
from lanyinglog.client.requests import calls
from lanyinglog.client.shared_errors import copy_of
from lanyinglog.errors import (
    Conflict,
    KeyReused,
    LanyingError,
    NotSent,
    Outcome,
    OutcomeUnknown,
    UnverifiableCondition,
    WrongLog,
)
from lanyinglog.format.batch import encode_batch, parse_published
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.message_limits import check_messages
from lanyinglog.format.results import Stored
from lanyinglog.log.batcher import Result
from lanyinglog.log.interfaces import ReadableLog, WritableLog
from lanyinglog.net.loop_budget import yield_if_spent
from lanyinglog.weak import without_frames
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.replies import Acked, Error
from lanyinglog.wire.requests import Publish

SHARED_BYTES_MAX = 64 << 10
"""A larger write has a batch to itself. Over a network the client library sends it, which adapts to slow links."""
QUIET_PASSES = 4
"""A round takes writes until none has come in so many passes of the loop: those from a commit to the next request."""
WRITES_ENOUGH = 64
"""A round also closes when it has this many writes."""
OPEN_S_MAX = 0.05
"""A round stays open for at most this long."""
CONNECT_S_MAX = 2.0
_SKIPPED = NotSent("no way to the leader is open")
"""Stands for a first attempt that was not made. The client library then sends the batch, and connects for that."""
_VERDICTS = (Conflict, UnverifiableCondition, KeyReused)
"""The log's answers to a condition or a key. They follow from its state, and are final even after a lost attempt."""

log = structlog.get_logger()


class _Submission:
    """One batch of a round, and the result of storing it. A shared one is encoded from its ``calls``, which have
    ``count`` messages and ``size`` bytes.
    """

    def __init__(self, batch: bytes = b"", idempotency_key: bytes | None = None, alias: bytes | None = None) -> None:
        self.batch = batch
        self.idempotency_key = idempotency_key
        self.alias = alias
        self.calls: list[PublishCall] = []
        self.count = 0
        self.size = 0
        self.producer: tuple[bytes, int] | None = None  # the id and number that a shared batch has from the pool
        self.result: Result | None = None  # of the first attempt
        self.retried: Stored | None = None  # the result of a later attempt
        self.ended = trio.Event()

    @cached_property
    def retrying(self) -> trio.Lock:
        return trio.Lock()

    @property
    def is_refused(self) -> bool:
        return isinstance(self.result, LanyingError) and self.result.outcome is Outcome.DEFINITE

    def settle(self, result: Result | None) -> None:
        """Ends the first attempt. None means that it has timed out."""
        if not self.ended.is_set():
            self.result = result
            self.ended.set()

    def on_reply(self, log: str, reply: WireMessage | None) -> None:
        if isinstance(reply, Acked):
            self.settle(Stored(reply.first_seq, reply.count, reply.timestamp, reply.duplicate, log))
        elif isinstance(reply, Error):
            self.settle(reply.exception())
        else:
            self.settle(OutcomeUnknown("the leader was lost"))


@dataclass(slots=True)
class _WriteRound:
    """The writes that are submitted together to the log of ``servers``, with one ``timeout``."""

    servers: Servers
    timeout: float
    began: float
    writes: int = 0
    submissions: list[_Submission] = field(default_factory=list)
    shared: dict[frozenset[str], _Submission] = field(default_factory=dict)
    lineage: Lineage | None = None  # of the node that got them


class WriteRounds:
    """Collects the writes of all ready requests into rounds, and submits each round together. ``reader`` and
    ``proposer`` are those of this process. Each round is a task in ``nursery``.
    """

    def __init__(self, nursery: trio.Nursery, reader: ReadableLog, proposer: WritableLog, pool: ProducerPool) -> None:
        self._nursery = nursery
        self._reader = reader
        self._proposer = proposer
        self._producers = pool
        self._open: dict[tuple[Servers, float], _WriteRound] = {}

    async def store(self, publish: Publish, servers: Servers, timeout: float) -> Stored:
        """Stores a batch that has its own producer. Errors are those of `calls.store`."""
        round = self._join(servers, timeout)
        submission = _Submission(publish.batch, publish.idempotency_key, publish.alias)
        round.submissions.append(submission)
        await submission.ended.wait()
        return await _conclude(round, submission)

    async def store_shared(
        self, call: PublishCall, servers: Servers, timeout: float, tables: frozenset[str]
    ) -> Stored | None:
        """Stores ``call`` in the shared batch of its ``tables``. None means that it will never be stored."""
        round = self._join(servers, timeout)
        shared = round.shared.get(tables)
        if shared is None or shared.size + call.bytes > SHARED_BYTES_MAX:
            shared = round.shared[tables] = _Submission()
            round.submissions.append(shared)
        offset = shared.count
        count = len(call.lengths)
        shared.calls.append(call)
        shared.count += count
        shared.size += call.bytes
        await shared.ended.wait()
        if not shared.batch or shared.is_refused:
            return None
        try:
            stored = await _conclude(round, shared)
        except WrongLog:
            return None
        return Stored(stored.first_seq + offset, count, stored.timestamp + offset, stored.duplicate, stored.log)

    def _join(self, servers: Servers, timeout: float) -> _WriteRound:
        round = self._open.get((servers, timeout))
        if round is None:
            round = self._open[servers, timeout] = _WriteRound(servers, timeout, trio.current_time())
            # With its caller's name, the task runs after the other requests that are ready (`net.loop_budget`).
            self._nursery.start_soon(self._run, round, name=trio.lowlevel.current_task().name)
        round.writes += 1
        return round

    async def _run(self, round: _WriteRound) -> None:
        await _collect_writes(round)
        del self._open[round.servers, round.timeout]
        with ExitStack() as requests:
            await self._submit_all(round, requests)
            with trio.move_on_at(round.began + round.timeout):
                for submission in round.submissions:
                    if not submission.ended.is_set():
                        await submission.ended.wait()
        for submission in round.submissions:
            submission.settle(None)
            if submission.producer is not None and isinstance(submission.result, Stored):
                self._producers.give_back(submission.result.log, *submission.producer)
        if round.writes > 1 and round.submissions[0].result is _SKIPPED:  # a lone caller is not worth a connection
            with trio.move_on_after(CONNECT_S_MAX), suppress(Exception):  # the callers' own attempts report a failure
                await round.servers.calls_to_leader.prepare(Traffic.PUBLISHES)

    async def _submit_all(self, round: _WriteRound, requests: ExitStack) -> None:
        """Begins the first attempt of each batch. The end of ``requests`` forgets those that have no reply yet."""
        size = 0
        for submission in round.submissions:
            try:
                self._submit(round, submission, requests)
            except LanyingError as error:
                submission.settle(without_frames(error))
            except Exception as error:  # a bug here must not end the round, or the node
                log.error("answer_failed", path="", why=repr(error), exc_info=error)
                submission.settle(OutcomeUnknown("internal error; see the node's log"))
            size += len(submission.batch)
            if size > SHARED_BYTES_MAX:  # not sooner, because a pause ends the entry
                await yield_if_spent()

    def _submit(self, round: _WriteRound, submission: _Submission, requests: ExitStack) -> None:
        servers = round.servers
        leads_here = servers.log == self._reader.name and self._proposer.lease() is not None
        if leads_here and self._proposer.has_capacity:
            self._propose(round, submission)
            return
        conn = servers.calls_to_leader.connection_for(Traffic.PUBLISHES, may_be_frozen=True)
        suits_link = submission.size <= SHARED_BYTES_MAX and not servers.link.wants_small_frames
        if conn is None or not suits_link:
            submission.settle(_SKIPPED)  # the client library connects, and knows slow links
            return
        round.lineage = conn.welcome.lineage
        batch = self._encoded(submission, servers.log)
        publish = Publish(batch, servers.log, submission.idempotency_key, submission.alias)
        request = conn.submit(publish, partial(submission.on_reply, servers.log))
        requests.callback(conn.forget, request)

    def _propose(self, round: _WriteRound, submission: _Submission) -> None:
        """Gives the batch to the proposer of this process, which leads its log."""
        round.lineage = self._reader.lineage
        batch = self._encoded(submission, round.servers.log)
        parsed = parse_published(batch, submission.idempotency_key, submission.alias)
        check_messages(parsed)
        is_last = submission is round.submissions[-1]
        ticket = self._proposer.submit(parsed, received=trio.current_time(), more=not is_last)
        if ticket.result is None:
            ticket.notify(lambda: submission.settle(ticket.result))
        else:
            submission.settle(ticket.result)

    def _encoded(self, submission: _Submission, log: str) -> bytes:
        if submission.calls:
            submission.producer = self._producers.take(log)
            submission.batch = encode_batch(*submission.producer, encode(submission.calls).runs)
        return submission.batch


async def _collect_writes(round: _WriteRound) -> None:
    """Lets the other ready requests join ``round``. A lone write waits for none."""
    closes_at = round.began + min(OPEN_S_MAX, round.timeout / 10)
    quiet_passes = 0
    while 1 < round.writes < WRITES_ENOUGH and quiet_passes < QUIET_PASSES and trio.current_time() < closes_at:
        writes_before = round.writes
        await trio.lowlevel.checkpoint()
        if round.writes == writes_before:
            quiet_passes += 1
        else:
            quiet_passes = 0


async def _conclude(round: _WriteRound, submission: _Submission) -> Stored:
    """The result of a batch's first attempt if that is final, or else that of further ones."""
    servers = round.servers
    first = submission.result
    if isinstance(first, Stored):
        servers.seen.note(round.lineage, first.first_seq + first.count - 1)
        return first
    if isinstance(first, _VERDICTS):
        raise copy_of(first)
    async with submission.retrying:  # one caller at a time, on behalf of all who share the batch
        if submission.retried is not None:
            return submission.retried
        ends_at = round.began + round.timeout
        if not submission.is_refused and trio.current_time() >= ends_at:
            raise OutcomeUnknown(f"no acknowledgement within {round.timeout:g} s: {servers.nodes.explain()}")
        publish = Publish(submission.batch, servers.log, submission.idempotency_key, submission.alias)
        try:
            ack = await calls.store(servers, publish, timeout=left_s(ends_at))
        except LanyingError as error:
            if submission.is_refused or isinstance(error, (*_VERDICTS, WrongLog, OutcomeUnknown)):
                raise
            raise OutcomeUnknown(f"an earlier attempt may be stored: {error.message}") from error
        submission.retried = Stored(ack.first_seq, ack.count, ack.timestamp, ack.duplicate, servers.log)
        return submission.retried


def left_s(ends_at: float) -> float:
    """The timeout for a further attempt. Errors quote it, so it is rounded."""
    return max(0.01, round(ends_at - trio.current_time(), 2))
