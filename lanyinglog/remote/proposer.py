"""The writing half of a remote log: forwards batches and requests to the leader, over two shared connections.

Batches pass unchanged. Their producer ids and numbers keep them single and in order (P4, P5), whichever process
forwards a retry. Other requests have a connection of their own, so that backpressure on batches does not hold them up.

Both connections have full rights. Callers check their client's rights first.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import trio

from lanyinglog.errors import BadRequest, Busy, LanyingError, NotLeader, OutcomeUnknown, ShuttingDown
from lanyinglog.format import codec
from lanyinglog.format.batch import BatchView
from lanyinglog.format.results import Stored
from lanyinglog.limits import Limits
from lanyinglog.log.batcher import OnSettled, Ticket, notify
from lanyinglog.log.tokens.revocations import Upkeep
from lanyinglog.machine.tokens.revocation import Admission
from lanyinglog.net import slow_link
from lanyinglog.raft.read_index import Witness
from lanyinglog.remote.conditional_batches import ConditionalBatches
from lanyinglog.remote.forward_queue import ForwardQueue
from lanyinglog.remote.leader_link import LeaderLink, connect_to_leader
from lanyinglog.remote.node_link import NodeLink
from lanyinglog.remote.reader import RemoteReader
from lanyinglog.weak import weakly
from lanyinglog.wire.audit import request_for_caller
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.feed import PEER_REQUESTS_MAX, PeerRequest
from lanyinglog.wire.frames import HEADER_BYTES_MAX
from lanyinglog.wire.replies import Acked, NewestReply, OperationReply
from lanyinglog.wire.requests import Newest, Publish

BATCHES_UNANSWERED_MAX = 1_000
"""Below a node's default limit for a connection, at which it would stop reading pings too."""
ADMISSIONS_AGAIN_S = 1.0
"""How often admissions that the log still lacks are reported again."""
Reply = TypeVar("Reply", bound=WireMessage)


class _Outcome:
    """The future of one request."""

    def __init__(self) -> None:
        self._is_known = trio.Event()
        self._outcome: WireMessage | LanyingError

    def set(self, outcome: WireMessage | LanyingError) -> None:
        self._outcome = outcome
        self._is_known.set()

    async def wait(self, expected: type[Reply]) -> Reply:
        await self._is_known.wait()
        if isinstance(self._outcome, LanyingError):
            raise self._outcome
        if not isinstance(self._outcome, expected):
            raise OutcomeUnknown(f"the leader answered with {self._outcome.NAME}")
        return self._outcome


class RemoteProposer:
    """Forwards batches and requests to the leader of the log that ``reader`` follows, as a
    `log.interfaces.WritableLog`. The caller runs `run`.
    """

    def __init__(self, reader: RemoteReader, limits: Limits) -> None:
        self._reader = reader
        self._is_finishing = False
        queue = partial(ForwardQueue, queued_max=limits.queue_batches_max, queued_bytes_max=limits.queue_bytes_max)
        self._batches = LeaderLink(
            reader,
            queue(unanswered_max=slow_link.IN_FLIGHT_MAX if reader.credentials.is_slow else BATCHES_UNANSWERED_MAX),
            on_outcomes=weakly(self._notify_settled),
            on_rewind=weakly(self._rewound),
        )
        self._requests = LeaderLink(reader, queue(unanswered_max=PEER_REQUESTS_MAX))
        self._conditional = ConditionalBatches(BATCHES_UNANSWERED_MAX)
        self._callbacks: dict[OnSettled, None] = {}
        self._upkeep = Upkeep()
        self._admitted = trio.Event()
        self._next_newest: _Outcome | None = None  # for those who have asked since the last request left
        self._is_asking_newest = False
        self.on_rewind: Callable[[], None] = lambda: None
        """Must end the connections of producers: the log was restored, which only a new welcome can tell them."""

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._batches.run)
            nursery.start_soon(self._requests.run)
            await self._report_admissions()

    def connect(self) -> None:
        """Connects to the leader now, and not only for the first batch."""
        self._batches.connect()

    @property
    def is_down(self) -> bool:
        """Whether the link for batches has tried in vain to reach a leader for longer than an election takes."""
        return self._batches.is_down

    async def open_own_connection(self) -> NodeLink:
        """A new connection to the leader, for a caller that can't share one. Raises a `LanyingError`."""
        return await connect_to_leader(self._reader)

    @property
    def waiting(self) -> int:
        """The number of batches and requests without an outcome."""
        return len(self._batches.queue) + len(self._requests.queue)

    async def finish(self) -> None:
        """Refuses further batches and requests with `ShuttingDown`, and waits for the outcomes of all others."""
        self._is_finishing = True
        for link in (self._batches, self._requests):
            while len(link.queue):
                await link.wait_progress()

    # ---------------------------------------------------------------------------------------------------------- batches
    def submit(self, batch: BatchView, *, received: float, more: bool = False) -> Ticket:
        """Queues a batch. Raises `Busy` if the queue is full. `forward_queue` lists the ticket's outcomes."""
        self._check_open()
        ticket = Ticket(math.inf, self._callbacks)
        publish = Publish(batch.encoded, self._reader.name, batch.idempotency_key, batch.alias)
        if (batch.conditions and batch.owner) or batch.producer in self._conditional.producers:
            self._submit_in_share(publish, batch, ticket)
        else:
            self._batches.submit(publish, len(batch.encoded), partial(_settle, ticket))
        return ticket

    def _submit_in_share(self, publish: Publish, batch: BatchView, ticket: Ticket) -> None:
        def answered(outcome: WireMessage | LanyingError) -> None:
            self._conditional.remove(batch.producer)
            _settle(ticket, outcome)

        self._conditional.add(batch)
        try:
            self._batches.submit(publish, len(batch.encoded), answered)
        except Busy as full:
            answered(full)

    def _check_open(self) -> None:
        if self._is_finishing:
            raise ShuttingDown("the edge is stopping")

    def _notify_settled(self) -> None:
        callbacks = list(self._callbacks)
        self._callbacks.clear()
        notify(callbacks)

    def _rewound(self) -> None:
        self.on_rewind()

    @property
    def has_capacity(self) -> bool:
        return self._batches.queue.has_capacity

    async def wait_capacity(self) -> None:
        while not self.has_capacity:
            await self._batches.wait_progress()

    def check_topics(self, batch: BatchView) -> None:
        """Does nothing: the leader checks them."""

    # --------------------------------------------------------------------------------------------------------- requests
    async def ask(self, message: WireMessage, expected: type[Reply]) -> Reply:
        """Sends ``message`` to the leader once, and returns its reply. `forward_queue` lists the errors."""
        header_bytes = len(codec.pack(message.header()))
        if header_bytes > HEADER_BYTES_MAX:
            raise BadRequest(f"the request has {header_bytes} bytes, and at most {HEADER_BYTES_MAX} can be forwarded")
        self._check_open()
        outcome = _Outcome()
        self._requests.submit(message, header_bytes + sum(map(len, message.body())), outcome.set)
        return await outcome.wait(expected)

    async def operation(self, verb: str, /, **arguments: Any) -> dict[str, Any]:
        """Runs an operation of `wire.operations` at the leader."""
        return dict((await self.ask(request_for_caller(verb, arguments, self._reader.name), OperationReply)).answer)

    async def newest_seq(self, witness: Witness | None = None) -> int:
        """Asks the leader for the log's newest seq, as a linearizable read. Callers share a request, but only one that
        leaves after they have called. Raises `NotLeader` if there is no answer.

        A ``witness`` is not passed on, because it would not hold for the other callers.
        """
        self._check_open()
        outcome = self._next_newest = self._next_newest or _Outcome()
        if not self._is_asking_newest:
            self._ask_newest()
        try:
            return (await outcome.wait(NewestReply)).last_seq
        except LanyingError as error:  # a read has no outcome that could be unknown
            raise NotLeader(f"the leader gave no answer: {error.message}") from None

    def _ask_newest(self) -> None:
        outcome, self._next_newest = self._next_newest, None
        self._is_asking_newest = outcome is not None
        if outcome is None:
            return

        def answered(reply: WireMessage | LanyingError) -> None:
            outcome.set(reply)
            self._ask_newest()

        try:
            self._requests.submit(Newest(self._reader.name), 0, answered)
        except Busy as error:
            answered(error)

    async def commit(self, kind: int, body: bytes, *, messages: int = 0) -> Stored:
        """Raises `NotLeader`: only the leader makes commands, when it runs an `operation`."""
        raise NotLeader("this process is not the leader")

    def lease(self) -> None:
        return None

    # ------------------------------------------------------------------------------------------------------- admissions
    def record_admission(self, fingerprint: bytes, key: str, user: str, issued_at: int) -> None:
        """Queues a report to the leader that this process has admitted a token before its ``iat``. Raises `Busy` if too
        many are pending.
        """
        admission = Admission(fingerprint, key, user, issued_at, self._reader.applied)
        if self._reader.access.has_admission(admission):
            return
        if not self._upkeep.admit(admission):
            raise Busy("too many tokens with an iat in the future wait for the leader: retry, and check the clocks")
        self._admitted.set()

    def admissions_of(self, fingerprint: bytes) -> list[Admission]:
        tables = self._reader.access.admissions, self._upkeep.pending
        return [table[fingerprint] for table in tables if fingerprint in table]

    async def _report_admissions(self) -> None:
        while True:
            with trio.move_on_after(ADMISSIONS_AGAIN_S if self._upkeep.pending else math.inf):
                await self._admitted.wait()
            self._admitted = trio.Event()
            with suppress(Busy):  # they are reported again
                if due := self._upkeep.to_send(self._reader.access, trio.current_time(), ADMISSIONS_AGAIN_S):
                    report = PeerRequest(
                        "admitted", {"admissions": [list(admission) for admission in due]}, self._reader.name
                    )
                    self._requests.submit(report, sum(map(len, report.body())), lambda _: None)


def _settle(ticket: Ticket, outcome: WireMessage | LanyingError) -> None:
    if isinstance(outcome, Acked):
        ticket.settle(Stored(outcome.first_seq, outcome.count, outcome.timestamp, outcome.duplicate))
    elif isinstance(outcome, LanyingError):
        ticket.settle(outcome)
    else:
        ticket.settle(OutcomeUnknown(f"the leader answered a publish with {outcome.NAME}"))
