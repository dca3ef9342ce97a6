"""The idempotent producer: numbers batches, decides what to send or resend, and tracks outcomes. No I/O.

This module enforces P4 (no duplicates) and P5 (order) in the client. It is a pure state machine. The caller sends what
`next_send` returns, reports every reply and every lost connection, and passes results on to users.

The log accepts batch ``n`` of a producer id only directly after ``n - 1``, and answers a duplicate with the original
acknowledgement. The rules follow from that:

- A batch gets its number when it is first sent. At most `WINDOW` numbered batches are unsettled at a time, because the
  log remembers that many acknowledgements.
- After a lost connection, all unsettled batches are resent in order with the same numbers. Those that can't have been
  stored give their numbers back (`_renumber`), so that a user may still withdraw them.
- "Out of order" means that an earlier batch was not accepted. The batch is *held* until that one has been resent.
- A *refused* batch never enters the log, for instance because it is too large. Its number is not reused, so no later
  batch with this id can be stored. Once all earlier batches are settled, the later ones restart under a **new id** from
  number 1. If the number were reused, a delayed copy of a later batch could be stored in addition to its renumbered
  copy.
- A batch that its conditions refuse has used up its number, and the log answers every copy alike. So that error
  settles it like an acknowledgement, and the id stays. With a new id, the batches after it would be stored twice.
- Many batches that wait behind a conditional one share its number, as a *joint* flight. `flight` has their rules.
- An invalid batch that can be *divided* is resent in halves, so that only its invalid part fails.
- A batch with a topic of another log restarts too, so that the `router` can move it. The log decides this after it has
  looked for a duplicate, so no earlier attempt is stored either.

Invariants

1. A batch is sent with a second id only if it is not stored under the first one, and never can be.
2. A flight (`InflightBatch`) is *tainted* if one of its attempts ended without a reply. Definite errors are reported
   only for untainted flights, or if the log has recorded them, and unknown outcomes for all others (P7).
3. Each batch is settled exactly once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Generic

from lanyinglog.client.producer import joint
from lanyinglog.client.producer.flight import B, FlightState, InflightBatch, Result
from lanyinglog.errors import (
    BadBatch,
    BadTopic,
    BatchOutOfOrder,
    Busy,
    Conflict,
    Forbidden,
    LanyingError,
    NotLeader,
    NotSent,
    Outcome,
    OutcomeUnknown,
    ProducerUnknown,
    Rewound,
    ShuttingDown,
    StorageFull,
    UnverifiableCondition,
    WrongLog,
)
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.lineage import SEQ_MAX, Lineage, shared_with
from lanyinglog.format.results import Stored

WINDOW = 16
"""The most unsettled batches per producer id. The log remembers this many acknowledgements per producer."""
JOINT_BATCHES_MIN = WINDOW
"""The fewest batches in a joint flight. A joint flight holds up later batches as a full window does, so it must carry
at least as much."""
_PARTIAL_ERRORS = BadBatch | BadTopic | Forbidden
"""Errors that may concern only some of a batch's messages. The others can be stored without them."""


class Advice(Enum):
    """What the caller should do after an error reply."""

    CONTINUE = "keep sending"
    PAUSE = "the node is busy: pause, then go on"
    LEAVE = "look for the leader"


class Sequencer(Generic[B]):
    """The state machine of one idempotent producer.

    ``new_id`` returns 16 fresh random bytes. ``divide`` returns the halves of a batch, or nothing if it is indivisible.
    """

    def __init__(
        self,
        *,
        new_id: Callable[[], bytes],
        window: int = WINDOW,
        divide: Callable[[B], Sequence[B]] = lambda _: (),
        changes_tables: Callable[[B], bool] = lambda _: False,
        conditions_of: Callable[[B], bytes] = lambda _: b"",
        part_of: Callable[[B], joint.JointPart] = lambda _: joint.JointPart((), goes_alone=True),
    ) -> None:
        self._new_id = new_id
        self._divide = divide
        self._changes_tables = changes_tables
        self._conditions_of = conditions_of
        self._part_of = part_of
        self.joiner = joint.Joiner()
        self._joint: InflightBatch[B] | None = None  # the newest flight, if it is joint
        self.window_max = window
        """The most unsettled batches with one id. A node may allow fewer than `WINDOW`."""
        self.is_held = False
        """Whether the caller still has older messages to push, so that the sequencer has no capacity for others."""
        self._id = new_id()
        self._last_number = 0
        self._lineage: Lineage | None = None  # the eras of the log that this producer publishes to
        self._log_replaced = False  # whether the log was restored or replaced since this id was taken
        self.newest_acked = 0
        """The highest seq that this log has acknowledged."""
        self._sends = 0
        self._window: deque[InflightBatch[B]] = deque()  # the numbered batches, oldest first
        self._waiting: deque[B] = deque()  # the batches that have no number yet
        self._settled: list[tuple[B, Result]] = []

    # --------------------------------------------------------------------------------------------- caller -> pipeline
    @property
    def has_capacity(self) -> bool:
        """Whether a batch pushed now could be sent at once."""
        return not self._waiting and self._has_free_slot and not self.is_held

    @property
    def _has_free_slot(self) -> bool:
        newest = self._joint  # read once, because other threads ask too
        if newest is not None and newest.state is not FlightState.DONE:
            return False
        return len(self._window) < self.window_max

    def may_join(self, batches: int) -> bool:
        """Whether that many ``batches`` could form a joint flight. A smaller window means that less should be in
        flight.
        """
        return batches >= JOINT_BATCHES_MIN and self.window_max >= WINDOW and self.joiner.is_on

    @property
    def is_idle(self) -> bool:
        return not self._waiting and not self._window and not self.is_held

    @property
    def unsettled(self) -> int:
        return len(self._waiting) + len(self.numbered)

    @property
    def awaits_reply(self) -> bool:
        return bool(self._window) and any(flight.state is FlightState.SENT for flight in self._window)

    @property
    def has_settled(self) -> bool:
        return bool(self._settled)

    @property
    def has_to_send(self) -> bool:
        if self._waiting:
            return True
        return bool(self._window) and any(
            flight.state in (FlightState.READY, FlightState.HELD) for flight in self._window
        )

    def renew_id(self) -> None:
        """Takes a new producer id after a long idle period, unless batches are in flight.

        The log may have forgotten the old id, and a batch whose reply is lost could then not be deduplicated.
        """
        if not self._window:
            self._start_over()

    def push(self, batch: B) -> None:
        self._waiting.append(batch)

    def next_send(self) -> InflightBatch[B] | None:
        """Returns the next flight and marks it as sent, or None if none can be sent now.

        It also returns None after a batch failed to encode, so that its owner can first withdraw later ones.
        """
        before: InflightBatch[B] | None = None  # the unsettled flight before this one
        unanswered = 0
        for flight in self._window:
            if flight.state is FlightState.DONE:
                continue
            if flight.state is FlightState.SENT:
                unanswered += 1
            if unanswered >= self.window_max:
                return None
            if flight.state is FlightState.REFUSED:
                return None  # later flights start over with a new id, once everything before is settled
            if flight.state is FlightState.READY or (
                flight.state is FlightState.HELD and _resent(before, flight.held_at)
            ):
                return self._send(flight, is_head=before is None)
            before = flight
        fresh = self._next_numbered()
        if fresh is None:
            return None
        return self._send(fresh, is_head=before is None)

    def _next_numbered(self) -> InflightBatch[B] | None:
        """The next waiting batch as a flight, if the window has a free slot."""
        if not self._waiting or not self._has_free_slot:
            return None
        self._joint = self._next_joint()
        if self._joint is not None:
            return self._enter(self._joint)
        batch = self._waiting.popleft()
        number = self._last_number + 1
        try:
            encoded = encode_batch(self._id, number, batch.runs, conditions=self._conditions_of(batch))
        except LanyingError as error:  # it never had a number, so the others can go on
            self._settled.append((batch, error))
            return None
        return self._enter(InflightBatch((batch,), batch.count, number, encoded))

    def _next_joint(self) -> InflightBatch[B] | None:
        if not self.may_join(len(self._waiting)) or not self._conditions_of(self._waiting[0]):
            return None
        joinable = self.joiner.count_joinable(map(self._part_of, self._waiting))
        if not self.may_join(joinable):
            return None
        batches = [self._waiting.popleft() for _ in range(joinable)]
        runs = [run for batch in batches for run in batch.runs]
        conditions = joint.conditions_of(list(map(self._part_of, batches)))
        number = self._last_number + 1
        encoded = encode_batch(self._id, number, runs, conditions=conditions)
        return InflightBatch(batches, sum(batch.count for batch in batches), number, encoded)

    def _enter(self, flight: InflightBatch[B]) -> InflightBatch[B]:
        self._last_number = flight.number
        self._window.append(flight)
        return flight

    def _send(self, flight: InflightBatch[B], *, is_head: bool) -> InflightBatch[B]:
        self._sends += 1
        flight.state = FlightState.SENT
        flight.sent_at = self._sends
        flight.was_head = is_head
        return flight

    def connection_lost(self) -> None:
        """Handles a lost connection: flights that await a reply become tainted, and are resent."""
        for flight in self._window:
            if flight.state is FlightState.SENT:
                flight.taint()
            if flight.state in (FlightState.SENT, FlightState.HELD):
                flight.state = FlightState.READY
        self._renumber()

    def _renumber(self) -> None:
        """Takes back the numbers of trailing flights that can't have been stored."""
        while self._window:
            last = self._window[-1]
            if last.state not in (FlightState.READY, FlightState.HELD) or last.tainted:
                break
            self._requeue(self._window.pop())
            self._last_number -= 1

    def _requeue(self, flight: InflightBatch[B]) -> None:
        """Lets the batches of the newest flight wait again."""
        if flight.is_joint:
            self._waiting.extendleft(reversed(self._still_wanted(flight.batches)))
        else:
            self._waiting.appendleft(flight.batch)
        flight.state = FlightState.DONE

    def _still_wanted(self, parts: Sequence[B]) -> list[B]:
        return [batch for batch in parts if not self._part_of(batch).is_abandoned]

    @property
    def joined(self) -> Sequence[B]:
        """The parts of the joint flight, if there is one."""
        if self._joint is None or self._joint.state is FlightState.DONE:
            return ()
        return self._joint.batches

    def revise(self, change: Callable[[B], B | None]) -> None:
        """Replaces each batch that can't have been stored with ``change(batch)``, newest first. None removes it."""
        self._renumber()
        changed = [change(batch) for batch in reversed(self._waiting)]
        self._waiting = deque(batch for batch in reversed(changed) if batch is not None)

    def take_waiting(self) -> list[B]:
        """Removes and returns the batches that can't have been stored, oldest first."""
        self._renumber()
        waiting = list(self._waiting)
        self._waiting = deque()
        return waiting

    def reject(self, batch: B, error: LanyingError) -> None:
        """Fails a batch that has no number."""
        self._settled.append((batch, error))

    def abandon(self, reason: str) -> None:
        """Stops sending to a log that is gone. Batches that it may have stored fail, and all others wait again."""
        for flight in self._window:
            if flight.may_be_stored:
                self._settle(flight, OutcomeUnknown(reason))
        self._waiting.extendleft(reversed(self.numbered))
        for flight in self._window:
            flight.state = FlightState.DONE
        self._start_over()

    @property
    def batches(self) -> list[B]:
        """All unsettled batches, oldest first."""
        return [*self.numbered, *self._waiting]

    @property
    def numbered(self) -> list[B]:
        """The unsettled batches that keep their numbers. If there is any doubt, they are sent again."""
        return [batch for flight in self._window if flight.state is not FlightState.DONE for batch in flight.batches]

    def give_up(self, reason: str, *, unsent: LanyingError | None = None) -> None:
        """Fails all batches: with `OutcomeUnknown` if they may be stored, else with ``unsent`` or `NotSent`."""
        unsent = unsent or NotSent(reason)
        while self._window:
            flight = self._window.popleft()
            if flight.may_be_stored:
                self._settle(flight, OutcomeUnknown(reason))
            else:
                self._settle(flight, unsent)
        while self._waiting:
            self._settled.append((self._waiting.popleft(), unsent))
        self._start_over()

    def take_settled(self) -> list[tuple[B, Result]]:
        """Batches that were settled since the last call, with their results, in order."""
        settled = self._settled
        self._settled = []
        return settled

    # --------------------------------------------------------------------------------------------- answers
    def acked(self, flight: InflightBatch[B], ack: Stored) -> None:
        """Notes that the log has the batch. If the flight is already settled, this changes nothing."""
        if flight.state is not FlightState.SENT:
            return
        self._log_replaced = False  # this log knows the id, so from here on a tainted flight may really be stored
        self.newest_acked = max(self.newest_acked, ack.first_seq + ack.count - 1)
        self.joiner.note_stored(len(flight.batches))
        results = flight.results_of(ack)
        self._settled += zip(flight.batches, results, strict=False)
        if flight.reduction is not None:
            self._waiting.extendleft(reversed(self._still_wanted(flight.batches[len(results) :])))
        flight.state = FlightState.DONE
        self._advance()

    def failed(self, flight: InflightBatch[B], error: LanyingError, outcome: Outcome) -> Advice:
        """Handles a node's ``error``. ``outcome`` is what the node said on the wire."""
        if flight.state is not FlightState.SENT:
            return Advice.CONTINUE
        if isinstance(error, Conflict | UnverifiableCondition):
            # The log has recorded this refusal and used up the number, so the producer id stays.
            self._log_replaced = False  # as in `acked`
            if flight.is_joint:
                self.joiner.separate(list(map(self._part_of, flight.batches)), error)
                self._requeue(flight)
            else:
                self.joiner.note_refused()
                self._settle(flight, error)
            self._advance()
            return Advice.CONTINUE
        if outcome is Outcome.UNKNOWN:
            # It may be stored, so only a resend under the same number is safe (invariants 1 and 2).
            flight.taint()
            flight.state = FlightState.READY
            return Advice.LEAVE
        if isinstance(error, NotLeader | ShuttingDown):
            flight.state = FlightState.READY
            return Advice.LEAVE
        if isinstance(error, Busy):
            flight.state = FlightState.READY
            return Advice.PAUSE
        if isinstance(error, BatchOutOfOrder | ProducerUnknown) and not flight.was_head:
            # An earlier batch was not accepted. This one is in order again once that has been resent.
            flight.state = FlightState.HELD
            flight.held_at = self._sends
            return Advice.CONTINUE
        if flight.may_be_reduced(JOINT_BATCHES_MIN) and isinstance(error, _PARTIAL_ERRORS):
            self._reduce(flight, error)
            return Advice.CONTINUE
        flight.state = FlightState.REFUSED
        flight.error = error
        self._advance()
        if isinstance(error, WrongLog):
            return Advice.LEAVE  # a new connection learns the routes
        return Advice.CONTINUE

    def _reduce(self, flight: InflightBatch[B], error: LanyingError) -> None:
        """Has a rejected joint flight sent again with one part only, under the same number."""
        part = flight.next_part(error)
        flight.encoded = encode_batch(self._id, flight.number, part.runs, conditions=self._conditions_of(part))
        flight.state = FlightState.READY

    def _advance(self) -> None:
        """Drops settled flights from the front. A refused flight that is then the first one ends this id."""
        while self._window and self._window[0].state is FlightState.DONE:
            self._window.popleft()
        if self._window and self._window[0].state is FlightState.REFUSED:
            self._end_id(self._window.popleft())

    def _end_id(self, refused: InflightBatch[B]) -> None:
        """Settles ``refused``, the oldest unsettled flight, and lets the others continue with a new id if possible."""
        error = refused.error
        assert error is not None
        requeued: list[B] = []
        lacks_predecessor = self._log_replaced and isinstance(error, BatchOutOfOrder | ProducerUnknown)
        if isinstance(error, WrongLog) or lacks_predecessor:
            # This log lacks this batch or one before it for good, so it has none of these. After a restore, copies sent
            # to the other log can't get here.
            for flight in (refused, *self._window):
                flight.tainted = False
            requeued += refused.batches
            refused.state = FlightState.DONE
        elif refused.tainted:
            # An earlier attempt may still be stored, and so may the batches after it. Resending those is unsafe.
            self._settle(refused, OutcomeUnknown(f"rejected, but an earlier attempt may be stored: {error.message}"))
        elif isinstance(error, ProducerUnknown) and refused.number > 1:
            requeued += refused.batches  # the log has forgotten an idle producer, so a new id does no harm
            refused.state = FlightState.DONE
        elif refused.is_joint:
            self.joiner.separate(list(map(self._part_of, refused.batches)), error)
            requeued += self._still_wanted(refused.batches)
            refused.state = FlightState.DONE
        elif self._is_partial(error, refused.batch):
            halves = self._divide(refused.batch)
            if halves:
                requeued += halves
                refused.state = FlightState.DONE
            else:
                self._settle(refused, error)
        else:
            self._settle(refused, error)
        for flight in self._window:
            if flight.state is FlightState.DONE:
                continue
            if refused.tainted and flight.may_be_stored:
                self._settle(flight, OutcomeUnknown("a batch before it has an unknown outcome"))
            else:
                flight.state = FlightState.DONE  # so that late answers to the old number are ignored
                requeued += flight.batches
        self._waiting.extendleft(reversed(requeued))
        self._start_over()

    def _is_partial(self, error: LanyingError, batch: B) -> bool:
        """Whether ``error`` may concern only some messages of ``batch``."""
        if isinstance(error, _PARTIAL_ERRORS):
            return True
        return isinstance(error, StorageFull) and self._changes_tables(batch)  # tables have their own size limit

    def joins(self, lineage: Lineage) -> bool:
        """Checks the next node's eras. Returns False if that node lags too far to tell, so another must be tried.

        Raises `Rewound`, once, if its log lacks acknowledged messages. Publishing continues.

        A log that shares only a prefix with the previous one was restored from a backup. It may hold the batches sent,
        or lack even acknowledged ones. So batch numbers are kept, and the id changes only if the log lacks their
        predecessors.
        """
        shared = shared_with(self._lineage, lineage)  # the last seq that both logs have in common
        if shared is None:
            return False
        self._lineage = lineage or self._lineage or ()
        if shared < SEQ_MAX:
            self._log_replaced = True
            if self.newest_acked > shared:
                lost = self.newest_acked
                self.newest_acked = shared
                raise Rewound.of(lost, shared)
        return True

    def _start_over(self) -> None:
        """Takes a new producer id, whose first batch gets number 1."""
        self._log_replaced = False
        self._window.clear()
        self._id = self._new_id()
        self._last_number = 0

    def _settle(self, flight: InflightBatch[B], error: LanyingError) -> None:
        if flight.state is not FlightState.DONE:
            flight.state = FlightState.DONE
            self._settled += [(batch, error) for batch in flight.batches]


def _resent(before: InflightBatch[B] | None, held_at: int) -> bool:
    """Whether the flight before is settled, or was sent again after the next one was held."""
    return before is None or (before.state is FlightState.SENT and before.sent_at > held_at)
