"""Group commit: queues requests, packs them into Raft entries, and reports each request's outcome.

Batches and other commands wait here while the disk is busy or a small entry is in flight. They then leave together as
one entry. Between distant nodes, `log.entry_pacer` lets them leave sooner. Each has a `Ticket`, which is settled
exactly once:

| outcome | when | guarantee |
|---|---|---|
| `Stored` or the state machine's error | its entry was applied at the index and term it was proposed at | P1-P5 |
| `NotLeader` (definite) | leadership was lost before it was proposed | P7 |
| `OutcomeUnknown` | leadership was lost, or it timed out, after it was proposed (audit 19) | P7 |
| `Busy` (definite) | it timed out before it was proposed | P7 |

Bounds (P8): the queue holds at most twice `backpressure_bytes` and twice `backpressure_batches`, an entry takes
`entry_bytes_max`, and at most `entries_in_flight_max` entries are proposed but uncommitted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TypeVar

import msgspec
import trio

from lanyinglog.errors import Busy, LanyingError, NotLeader, OutcomeUnknown
from lanyinglog.format.results import Stored
from lanyinglog.log.entry_pacer import EntryPacer
from lanyinglog.machine.commands import KIND_MEMBERS
from lanyinglog.store.types import ENTRY_BYTES_MAX

_COMMANDS_BYTES_MAX = ENTRY_BYTES_MAX - (1 << 19)
"""What an entry can hold beside the heads of its commands. An update of MQTT may be larger than a batch."""

Result = Stored | LanyingError
OnSettled = Callable[[], Callable[[], None] | None]
"""Is called after its tickets have settled (`Ticket.notify`). It may return a function that sends its replies."""


@dataclass(frozen=True, slots=True)
class BatcherLimits:
    backpressure_bytes: int = 16 << 20
    """Queued bytes above which connections stop reading, so that TCP applies backpressure to producers. At twice this
    size, further batches are rejected with `Busy`.
    """
    backpressure_batches: int = 16_384
    """The limit of `backpressure_bytes` as a number of batches, because small batches cost more than their bytes."""
    entry_bytes_max: int = 1 << 20
    """An entry takes batches until it reaches this (and so may exceed it by one batch)."""
    entry_batches_max: int = 4_096
    entries_in_flight_max: int = 8
    pipelined_bytes_min: int = 64 << 10
    """While an entry is in flight, a smaller queue waits for its commit or the pacer, which makes larger entries."""
    quorum_wait_per_entry_s: float = 0.0015
    """For each such time that commits wait for the followers, one more small entry may be in flight."""
    quorum_waits_kept: int = 16
    """The pacer estimates that wait from this many commits."""
    deadline_s: float = 10.0
    """The timeout of a batch, after which its producer learns that the outcome is unknown. A batch that shares an entry
    with later ones times out with the last of them, in less than twice this time.
    """


class Ticket:
    """The future of one batch; `result` is None until it is settled. ``callbacks`` collects the callbacks to run."""

    __slots__ = ("_callbacks", "_event", "_on_settled", "expires_at", "result")

    def __init__(self, expires_at: float, callbacks: dict[OnSettled, None]) -> None:
        self.expires_at = expires_at
        self.result: Result | None = None
        self._event: trio.Event | None = None
        self._on_settled: OnSettled | None = None
        self._callbacks = callbacks

    def settle(self, result: Result) -> None:
        """Sets the result. Only the first call counts."""
        if self.result is None:
            self.result = result
            if self._on_settled is not None:
                self._callbacks[self._on_settled] = None
                self._on_settled = None  # a callback usually holds its ticket, which would be a cycle
            if self._event is not None:
                self._event.set()

    def notify(self, callback: OnSettled) -> None:
        """Has ``callback`` called in the node's event loop soon after this ticket is settled. It is called once for all
        its tickets that settle together, and only after the appends to other nodes have been sent.

        It may return a function, which is called after all callbacks. They can thus prepare their replies first
        and then send them back to back. That is faster, because code that runs between two system calls is slow.
        Neither callback may raise.
        """
        if self.result is None:
            self._on_settled = callback
        else:
            self._callbacks[callback] = None

    async def wait(self) -> Stored:
        if self.result is None:
            if self._event is None:
                self._event = trio.Event()
            await self._event.wait()
        if isinstance(self.result, LanyingError):
            raise self.result
        assert self.result is not None
        return self.result


T = TypeVar("T", bound=Ticket)


class Proposal(msgspec.Struct, frozen=True):
    """The commands of one entry (`machine.commands.encode_entry`), how many messages they have, and their tickets."""

    commands: tuple[tuple[int, bytes], ...]
    messages: int
    tickets: tuple[Ticket, ...]


class Batcher:
    """The queue of commands and the entries in flight. ``now`` is seconds on the caller's monotonic clock."""

    def __init__(self, limits: BatcherLimits) -> None:
        self._limits = limits
        self.queue: deque[tuple[int, bytes, int, Ticket]] = deque()
        """The kind, body, message count and ticket of each queued command."""
        self._waiting_bytes = 0
        self._urgent = False  # whether the head of the queue came from `submit_first`
        self._in_flight: dict[int, tuple[int, Proposal]] = {}  # the term and proposal of each index, oldest first
        self._callbacks: dict[OnSettled, None] = {}
        self.pacer = EntryPacer(
            window_max=limits.entries_in_flight_max,
            wait_per_entry_s=limits.quorum_wait_per_entry_s,
            waits_kept=limits.quorum_waits_kept,
        )

    def submit(self, kind: int, body: bytes, now: float, messages: int = 0, ticket: Ticket | None = None) -> Ticket:
        """Appends a command to the queue: a batch of ``messages``, or any other. Raises `Busy` if the queue is full.

        A ``ticket`` from `new_ticket` gets a new deadline.
        """
        limits = self._limits
        if self._waiting_bytes + len(body) > 2 * limits.backpressure_bytes:
            raise Busy(f"the write queue is full: {self._waiting_bytes} bytes are waiting")
        if len(self.queue) >= 2 * limits.backpressure_batches:
            raise Busy(f"the write queue is full: {len(self.queue)} batches are waiting")
        if ticket is None:
            ticket = Ticket(now + limits.deadline_s, self._callbacks)
        else:
            ticket.expires_at = now + limits.deadline_s
        self.queue.append((kind, body, messages, ticket))
        self._waiting_bytes += len(body)
        return ticket

    def new_ticket(self, kind: type[T], now: float) -> T:
        """A ticket for a command that is submitted later."""
        return kind(now + self._limits.deadline_s, self._callbacks)

    def submit_first(self, kind: int, body: bytes, now: float) -> Ticket:
        """Queues an internal command of the leader. It is proposed first, alone and at once: a trim that waited behind
        megabytes of batches would miss the size limit. The caller has at most one of each kind outstanding.
        """
        if self.queue:
            # `expire` looks only at the head of the queue, so the new head must not expire after the old one.
            _, _, _, head_ticket = self.queue[0]
            expires_at = head_ticket.expires_at
        else:
            expires_at = now + self._limits.deadline_s
        ticket = Ticket(expires_at, self._callbacks)
        self.queue.appendleft((kind, body, 0, ticket))
        self._waiting_bytes += len(body)
        self._urgent = True
        return ticket

    def call_soon(self, callback: OnSettled) -> None:
        """Has ``callback`` called as if one of its tickets had been settled."""
        self._callbacks[callback] = None

    def take_settled(self) -> list[OnSettled]:
        """The callbacks of tickets settled since the last call, without duplicates. Pass them to `notify`."""
        if not self._callbacks:
            return []
        callbacks = list(self._callbacks)
        self._callbacks.clear()
        return callbacks

    @property
    def has_settled(self) -> bool:
        return bool(self._callbacks)

    @property
    def has_capacity(self) -> bool:
        """Whether connections may go on reading publishes."""
        limits = self._limits
        return self._waiting_bytes <= limits.backpressure_bytes and len(self.queue) <= limits.backpressure_batches

    @property
    def waiting(self) -> tuple[int, int]:
        """The number of queued batches, and their bytes."""
        return len(self.queue), self._waiting_bytes

    @property
    def holds_small_entry(self) -> bool:
        """Whether a small entry has to wait, because of those in flight."""
        if not self._in_flight:
            return False
        return self.pacer.is_paused or len(self._in_flight) >= self.pacer.window

    def pending(self) -> Iterator[tuple[int, bytes, Ticket]]:
        """The commands that a new one would follow, and that are not applied yet. Some tickets may have timed out."""
        for _, proposal in self._in_flight.values():
            for (kind, body), ticket in zip(proposal.commands, proposal.tickets, strict=True):
                yield kind, body, ticket
        for kind, body, _, ticket in self.queue:
            yield kind, body, ticket

    @property
    def newest_ticket(self) -> Ticket | None:
        """The ticket of the last of the `pending` commands, or None if there is none."""
        if self.queue:
            _, _, _, ticket = self.queue[-1]
            return ticket
        if self._in_flight:
            _, proposal = next(reversed(self._in_flight.values()))
            return proposal.tickets[-1]
        return None

    @property
    def may_propose(self) -> bool:
        """Whether to propose: something is queued, and either any entry may leave or the queue is large."""
        if not self.holds_small_entry or self._urgent:
            return bool(self.queue)
        limits = self._limits
        is_worth_pipelining = self._waiting_bytes >= limits.pipelined_bytes_min
        return is_worth_pipelining and len(self._in_flight) < limits.entries_in_flight_max

    def take(self) -> Proposal:
        """Removes the next entry's commands from the queue, and returns them in arrival order. Membership changes and
        urgent commands get an entry each.
        """
        waiting = self.queue
        limits = self._limits
        count_max = limits.entry_batches_max
        if self._urgent:
            count_max = 1
        commands: list[tuple[int, bytes]] = []
        tickets: list[Ticket] = []
        kind = messages = size = 0
        while waiting and size < limits.entry_bytes_max and len(commands) < count_max:
            if commands:  # the first command always fits
                next_kind, next_body, _, _ = waiting[0]
                if kind == KIND_MEMBERS or next_kind == KIND_MEMBERS:
                    break
                if size + len(next_body) > _COMMANDS_BYTES_MAX:
                    break
            kind, body, count, ticket = waiting.popleft()
            commands.append((kind, body))
            tickets.append(ticket)
            messages += count
            size += len(body)
        self._waiting_bytes -= size
        self._urgent = False
        return Proposal(tuple(commands), messages, tuple(tickets))

    def proposed(self, index: int, term: int, proposal: Proposal) -> None:
        """Notes that ``proposal`` is now the entry at ``index``, so that `applied` finds its tickets."""
        self._in_flight[index] = (term, proposal)

    def applied(self, index: int, term: int, results: Sequence[Result]) -> None:
        """Entry ``index`` was applied: settle its tickets, if it is the entry that was proposed."""
        found = self._in_flight.pop(index, None)
        if found is None:
            return
        proposed_term, proposal = found
        if proposed_term != term:  # another leader's entry has taken this index
            self._unknown(proposal)
            return
        for ticket, result in zip(proposal.tickets, results, strict=True):
            ticket.settle(result)

    def lose_leadership(self, *, hint: str | None) -> None:
        """Fails all tickets on loss of leadership: entries in flight may still commit, queued commands never will."""
        for _, proposal in self._in_flight.values():
            self._unknown(proposal)
        self._in_flight.clear()
        self.pacer.lose_leadership()
        for *_, ticket in self.queue:
            ticket.settle(NotLeader("this node lost leadership before it was proposed", hint=hint))
        self.queue.clear()
        self._waiting_bytes = 0
        self._urgent = False

    def expire(self, now: float) -> None:
        """Settles tickets that timed out. Queued batches are dropped; entries in flight stay in the log."""
        while self.queue:
            _, body, _, ticket = self.queue[0]
            if ticket.expires_at > now:
                break
            self.queue.popleft()
            self._waiting_bytes -= len(body)
            self._urgent = False
            ticket.settle(Busy("it timed out in the write queue and was not proposed"))
        for _, proposal in self._in_flight.values():
            if proposal.tickets[-1].expires_at > now:
                break
            self._unknown(proposal)

    def _unknown(self, proposal: Proposal) -> None:
        for ticket in proposal.tickets:
            ticket.settle(OutcomeUnknown("leadership was lost, or time ran out, before it was known to be committed"))


def notify(callbacks: Sequence[OnSettled]) -> None:
    """Calls each of ``callbacks``, and then the functions that they returned (`Ticket.notify`)."""
    for send in [callback() for callback in callbacks]:
        if send is not None:
            send()
