"""Submits the writes of all ready requests together, so that they share an entry of the log.

A leader gives them to its own proposer. Elsewhere, and for other logs, they leave together on the client's pipelined
connection. That is only a batch's first attempt, which is skipped if neither way is open. The client library makes all
others, at whichever node leads by then.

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

from lanyinglog.client import calls
from lanyinglog.client.conditions import unsupported
from lanyinglog.client.pipelined_pool import PipelinedPool
from lanyinglog.client.producer.acks import copy_of
from lanyinglog.client.producer.batching import PublishCall, encode
from lanyinglog.client.producer.producer_pool import ProducerPool
from lanyinglog.errors import Conflict, LanyingError, NotSent, Outcome, OutcomeUnknown, UnverifiableCondition, WrongLog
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
WRITES_ENOUGH, OPEN_S_MAX = 64, 0.05
"""Nor does it wait for more than so many, or for longer."""
CONNECT_S_MAX = 2.0
_SKIPPED = NotSent("no way to the leader is open")
_VERDICTS = (Conflict, UnverifiableCondition)

log = structlog.get_logger()


class _Submission:
    """One batch. A shared one is encoded from its ``calls``, which have ``count`` messages and ``size`` bytes."""

    def __init__(self, batch: bytes = b"") -> None:
        self.batch = batch
        self.calls: list[PublishCall] = []
        self.count = self.size = 0
        self.producer: tuple[bytes, int] | None = None
        self.result: Result | None = None
        self.retried: Stored | None = None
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
        else:
            self.settle(reply.exception() if isinstance(reply, Error) else OutcomeUnknown("the leader was lost"))


@dataclass(slots=True)
class _WriteRound:
    """Writes to the log of ``pool``, with one ``timeout``."""

    pool: PipelinedPool
    timeout: float
    began: float
    writes: int = 0
    submissions: list[_Submission] = field(default_factory=list)
    shared: dict[frozenset[str], _Submission] = field(default_factory=dict)
    lineage: Lineage | None = None  # of the node that got them


class WriteRounds:
    """``reader`` and ``proposer`` are those of this process. Each round is a task in ``nursery``."""

    def __init__(self, nursery: trio.Nursery, reader: ReadableLog, proposer: WritableLog, pool: ProducerPool) -> None:
        self._nursery, self._reader, self._proposer, self._producers = nursery, reader, proposer, pool
        self._open: dict[tuple[PipelinedPool, float], _WriteRound] = {}

    async def store(self, batch: bytes, pool: PipelinedPool, timeout: float) -> Stored:
        """Stores a batch that has its own producer. Errors are those of `calls.store`."""
        round = self._join(pool, timeout)
        round.submissions.append(submission := _Submission(batch))
        await submission.ended.wait()
        return await _conclude(round, submission)

    async def publish(
        self, call: PublishCall, pool: PipelinedPool, timeout: float, tables: frozenset[str]
    ) -> Stored | None:
        """Stores ``call`` in the shared batch of its ``tables``. None means that it will never be stored."""
        round = self._join(pool, timeout)
        if (shared := round.shared.get(tables)) is None or shared.size + call.bytes > SHARED_BYTES_MAX:
            shared = round.shared[tables] = _Submission()
            round.submissions.append(shared)
        at, count = shared.count, len(call.lengths)
        shared.calls.append(call)
        shared.count, shared.size = at + count, shared.size + call.bytes
        await shared.ended.wait()
        if not shared.batch or shared.is_refused:
            return None
        try:
            stored = await _conclude(round, shared)
        except WrongLog:
            return None
        return Stored(stored.first_seq + at, count, stored.timestamp + at, stored.duplicate, stored.log)

    def _join(self, pool: PipelinedPool, timeout: float) -> _WriteRound:
        if (round := self._open.get((pool, timeout))) is None:
            round = self._open[pool, timeout] = _WriteRound(pool, timeout, trio.current_time())
            # With its caller's name, the task runs after the other requests that are ready (`net.loop_budget`).
            self._nursery.start_soon(self._run, round, name=trio.lowlevel.current_task().name)
        round.writes += 1
        return round

    async def _run(self, round: _WriteRound) -> None:
        quiet, closes_at = 0, round.began + min(OPEN_S_MAX, round.timeout / 10)
        while 1 < (writes := round.writes) < WRITES_ENOUGH and quiet < QUIET_PASSES and trio.current_time() < closes_at:
            await trio.lowlevel.checkpoint()
            quiet = quiet + 1 if round.writes == writes else 0
        del self._open[round.pool, round.timeout]
        with ExitStack() as requests:
            size = 0
            for one in round.submissions:
                try:
                    self._submit(round, one, requests)
                except LanyingError as error:
                    one.settle(without_frames(error))
                except Exception as error:  # a bug here must not end the round, or the node
                    log.error("answer_failed", path="", why=repr(error), exc_info=error)
                    one.settle(OutcomeUnknown("internal error; see the node's log"))
                if (size := size + len(one.batch)) > SHARED_BYTES_MAX:  # not sooner, because a pause ends the entry
                    await yield_if_spent()
            with trio.move_on_at(round.began + round.timeout):
                for one in round.submissions:
                    if not one.ended.is_set():
                        await one.ended.wait()
        for one in round.submissions:
            one.settle(None)
            if one.producer is not None and isinstance(one.result, Stored):
                self._producers.give_back(one.result.log, *one.producer)
        if round.writes > 1 and round.submissions[0].result is _SKIPPED:  # a lone caller is not worth a connection
            with trio.move_on_after(CONNECT_S_MAX), suppress(Exception):  # the callers' own attempts report a failure
                await round.pool.take()

    def _submit(self, round: _WriteRound, one: _Submission, requests: ExitStack) -> None:
        servers, conn = round.pool.servers, round.pool.connection
        if servers.log == self._reader.name and self._proposer.lease() is not None and self._proposer.has_capacity:
            round.lineage = self._reader.lineage
            check_messages(parsed := parse_published(self._encoded(one, servers.log)))
            ticket = self._proposer.submit(parsed, received=trio.current_time(), more=one is not round.submissions[-1])
            if ticket.result is None:
                ticket.notify(lambda: one.settle(ticket.result))
            else:
                one.settle(ticket.result)
        elif (
            conn is None or one.size > SHARED_BYTES_MAX or servers.link.wants_small_frames or unsupported(conn.welcome)
        ):
            # The client library connects, and knows slow links and old leaders.
            one.settle(_SKIPPED)
        else:
            round.lineage = conn.welcome.lineage
            publish = Publish(self._encoded(one, servers.log), servers.log)
            requests.callback(conn.forget, conn.submit(publish, partial(one.on_reply, servers.log)))

    def _encoded(self, one: _Submission, log: str) -> bytes:
        if one.calls:
            one.producer = self._producers.take(log)
            one.batch = encode_batch(*one.producer, encode(one.calls).runs)
        return one.batch


async def _conclude(round: _WriteRound, one: _Submission) -> Stored:
    """The result of a batch's first attempt if that is final, or else that of further ones."""
    servers = round.pool.servers
    if isinstance(first := one.result, Stored):
        servers.seen.note(round.lineage, first.first_seq + first.count - 1)
        return first
    if isinstance(first, _VERDICTS):
        raise copy_of(first)
    async with one.retrying:  # one caller at a time, on behalf of all who share the batch
        if one.retried is not None:
            return one.retried
        ends_at = round.began + round.timeout
        if not one.is_refused and trio.current_time() >= ends_at:
            raise OutcomeUnknown(f"no acknowledgement within {round.timeout:g} s: {servers.last_problem}")
        try:
            ack = await calls.store(servers, Publish(one.batch, servers.log), timeout=left_s(ends_at), pool=round.pool)
        except LanyingError as error:
            if one.is_refused or isinstance(error, (*_VERDICTS, WrongLog, OutcomeUnknown)):
                raise
            raise OutcomeUnknown(f"an earlier attempt may be stored: {error.message}") from error
        one.retried = Stored(ack.first_seq, ack.count, ack.timestamp, ack.duplicate, servers.log)
        return one.retried


def left_s(ends_at: float) -> float:
    """The timeout for a further attempt. Errors quote it, so it is rounded."""
    return max(0.01, round(ends_at - trio.current_time(), 2))
