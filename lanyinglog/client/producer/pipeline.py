"""The path from publish calls to numbered batches: an accumulator feeding a sequencer. No I/O.

A client has one pipeline for each log (`router`), so all its messages in that log keep call order (P5), whichever
method published them. `sender` drives it over the network, and the simulator drives it in virtual time.

A publisher is stopped in the same step in which its failure is learnt. Those of its messages that can't have been
stored are withdrawn before anything else is sent.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Self

from msgspec import structs

from lanyinglog.client.producer import joint
from lanyinglog.client.producer.accumulator import Accumulator
from lanyinglog.client.producer.acks import Pending
from lanyinglog.client.producer.batching import Batch, PublishCall, Source
from lanyinglog.client.producer.flight import InflightBatch
from lanyinglog.client.producer.router import Router
from lanyinglog.client.producer.sequencer import WINDOW, Sequencer
from lanyinglog.errors import BadBatch, LanyingError, NotSent, Outcome, OutcomeUnknown
from lanyinglog.format.routes import MAIN
from lanyinglog.wire.replies import ConnectionLimits

HEAD_BYTES_MAX = 400
"""The part of a frame before its batch, with the longest name of a log."""


class Pipeline:
    """Batches and numbers publish calls, and reports outcomes to each call's `Pending` and `Source`.

    ``new_id`` generates producer ids for the `Sequencer`. ``router`` has the client's other pipelines, if any.
    """

    def __init__(self, *, new_id: Callable[[], bytes], log: str = MAIN, router: Router[Self] | None = None) -> None:
        self.log = log
        self.router: Router[Self] = router or Router()
        self.router.pipelines[log] = self
        self._accumulator = Accumulator()
        self._sequencer: Sequencer[Batch] = Sequencer(
            new_id=new_id,
            divide=Batch.halves,
            changes_tables=Batch.changes_tables,
            conditions_of=Batch.conditions,
            part_of=Batch.as_part,
        )
        self.yield_due = False
        """Set when a batch is ready: a caller that keeps adding should yield to the sending task."""
        self.steps = 0
        """Counts signs of progress: batches that were settled, successfully or not, and parts that have arrived."""
        self._link_window = WINDOW

    def resume(self) -> None:
        """Called when the router may have added or removed messages, or stopped holding this pipeline."""

    def _notify_progress(self) -> None:
        """Called when a batch is settled or buffer space is freed."""

    def _use_limits(self, limits: ConnectionLimits) -> None:
        batch_bytes_max = min(limits.batch_bytes_max, limits.frame_bytes_max - HEAD_BYTES_MAX)
        self._accumulator.limits = structs.replace(limits, batch_bytes_max=batch_bytes_max)
        self._size_window()

    def _use_small_batches(self, bytes_max: int | None, window: int = WINDOW) -> None:
        """Limits the batches that are made from here on. None lifts the limit."""
        limits = self._accumulator.limits
        self._accumulator.small_limits = (
            None
            if bytes_max is None
            else structs.replace(limits, batch_bytes_max=min(bytes_max, limits.batch_bytes_max))
        )
        self._link_window = window
        self._size_window()

    def _size_window(self) -> None:
        self._sequencer.window_max = min(self._link_window, self._accumulator.limits.producer_window)

    def _queue(self, call: PublishCall) -> bool:
        """Appends a call, even to a full buffer. Thread-safe. Returns True if a batch has become ready, or due
        sooner.
        """
        needs_wake = self._accumulator.add(call)
        self.yield_due = self.yield_due or needs_wake
        return needs_wake

    @property
    def queued_bytes(self) -> int:
        """The approximate size of all unsent messages."""
        return self._accumulator.bytes

    def holds(self, source: Source, before: float = math.inf) -> bool:
        """Whether one of the first ``before`` messages of ``source`` is outstanding here."""
        segments = (
            segment for batch in self._sequencer.batches for segment in batch.segments if segment.source is source
        )
        return any(segment.waiters[0][0].number < before for segment in segments) or self._accumulator.holds(
            source, before
        )

    def withdraw(self, pending: Pending) -> int:
        """Drops the messages of an abandoned ``pending`` that can't have been stored, and returns their number."""
        dropped = self._accumulator.withdraw(pending)
        # If its tail shares a batch with other calls, all of it stays, so that the list has no hole.
        keep_all = False

        def rest_of(batch: Batch) -> Batch | None:
            nonlocal dropped, keep_all
            if keep_all or not batch.waits_only(pending):
                keep_all = keep_all or batch.segments[0].waiters[0][0] is pending
                return batch
            dropped += batch.count
            return None

        self._sequencer.revise(rest_of)
        for batch in self._sequencer.joined:
            if batch.conditions() and batch.waits_only(pending):
                batch.as_part().is_abandoned = True
        self._notify_progress()  # buffer space may have been freed
        return dropped

    def refuse(self, source: Source, refusal: Exception, reason: str) -> tuple[int, int]:
        """Stops accepting a source's messages, and fails its outstanding ones with ``reason``.

        Those that can't have been stored are dropped. Returns how many may be stored, and how many were dropped.
        """
        dropped = self._accumulator.refuse(source, refusal)

        def rest_of(batch: Batch) -> Batch | None:
            dropped.extend(segment for segment in batch.segments if segment.source is source)
            return batch.without(source)

        self._sequencer.revise(rest_of)
        numbered = [
            segment for batch in self._sequencer.numbered for segment in batch.segments if segment.source is source
        ]
        for segments, error in ((numbered, OutcomeUnknown(reason)), (dropped, NotSent(reason))):
            for segment in segments:
                segment.notify_callers(error)
        self._notify_progress()
        return sum(segment.count for segment in numbered), sum(segment.count for segment in dropped)

    def _ready_in(self) -> float | None:
        """Seconds until a batch is due. None if the window is full or the queue is empty."""
        if not self._sequencer.has_capacity:
            return None
        return self._accumulator.ready_in(flush=self.router.flushers > 0, in_flight=self._sequencer.awaits_reply)

    def _take_batch(self) -> None:
        """Encodes the next batch. It can still be withdrawn until it gets its number."""
        batch = self._accumulator.take()
        if batch is not None:
            self._sequencer.push(batch)
            if batch.conditions() and self._sequencer.may_join(1 + self._accumulator.closed_batches):
                self._take_parts(batch.bytes)
            self._notify_progress()

    def _take_parts(self, size: int) -> None:
        """Encodes the batches that the sequencer may join with the last one, which has ``size`` bytes."""
        for _ in range(min(self._accumulator.closed_batches, self._sequencer.joiner.parts_max - 1)):
            if size >= joint.BYTES_MAX:
                return
            batch = self._accumulator.take()
            assert batch is not None
            self._sequencer.push(batch)
            size += batch.bytes + len(batch.conditions())

    def _next_flight(self) -> InflightBatch[Batch] | None:
        while (flight := self._sequencer.next_send()) is None or self._is_refused(flight):
            if flight is None and not self._sequencer.has_settled:
                return None
            self.deliver()  # a batch has failed, and its source may withdraw later ones
        return flight

    def _is_refused(self, flight: InflightBatch[Batch]) -> bool:
        """Fails ``flight`` and returns True if it exceeds the node's limits, as if the node had rejected it."""
        limits, size = self._accumulator.limits, len(flight.encoded)
        if size <= limits.batch_bytes_max and flight.count <= limits.messages_max:
            return False
        text = f"an atomic batch has {flight.count} messages of {size} bytes, but this cluster accepts at most"
        error = BadBatch(f"{text} {limits.messages_max} messages and {limits.batch_bytes_max} bytes at a time")
        self._sequencer.failed(flight, error, Outcome.DEFINITE)
        return True

    def deliver(self) -> None:
        """Reports settled batches to their callers and sources, before anything else is sent."""
        settled = self._sequencer.take_settled()
        for batch, result in settled:
            batch.notify_callers(result)  # callers first, so that a failing callback leaves none of them waiting
        self.steps += len(settled)
        self.yield_due = False  # other tasks have run
        notified: dict[Source, None] = {}
        for batch, result in settled:
            batch.notify_sources(result, notified)
        for source in notified:
            source.conclude()
        for batch, result in settled:
            if isinstance(result, LanyingError):
                for pending, *_ in batch.segments[-1].waiters[-1:]:  # nobody waits for what a publisher sends
                    self._end_list(pending, result)
        self._notify_progress()
        if self in self.router.moving:
            self.router.move()

    def _end_list(self, pending: Pending, error: LanyingError) -> None:
        """Withdraws the rest of a list after one part has failed, so that the stored messages have no hole."""
        if not pending.done and (dropped := self.router.withdraw(pending)):
            pending.settle(dropped, error)

    def _give_up(self, batches: list[Batch], reason: str, *, unsent: LanyingError | None = None) -> None:
        """Fails everything, including ``batches``: as unknown if it may be stored, else with ``unsent`` or
        `NotSent`.
        """
        for batch in batches:
            self._sequencer.push(batch)
        self._sequencer.give_up(reason, unsent=unsent)
        self.deliver()
