"""The send buffer: collects published messages into batches until the pipeline takes them.

All of a client's messages pass through one accumulator, which preserves call order (P5). Adding never waits. A caller
that must wait for capacity does so after adding, so that no other call overtakes it.

Messages are encoded only when the pipeline can take a batch, so batches grow under load. A batch is limited in bytes,
messages and runs. If its sources set different limits, the lowest applies. A list of messages is split across batches.
A call with conditions is a batch of its own, because a refusal concerns the whole batch.

A batch costs the nodes about the same whatever its size, so compressed batches should be full too. The accumulator
sizes the next batch from the last one's compression ratio. If the result is too large, it is split and re-encoded.

Withdrawing a call's messages takes the same time however long the queue is. A `Pending` points to its newest
`PublishCall`, which points to its draft and to the previous part of the same call. These references are cycles. They
are broken when a draft is taken, so that sent messages are freed without the garbage collector.

Adding is thread-safe and holds a lock for a few microseconds, so the blocking client needs no call into the event loop.
Only the event loop takes batches. Adding raises once a source is refused, so every accepted message gets an outcome.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable
from itertools import groupby
from operator import attrgetter

from lanyinglog.client import real_time as time
from lanyinglog.client.producer.acks import Pending
from lanyinglog.client.producer.batching import (
    Batch,
    PublishCall,
    Segment,
    Source,
    encode,
    encode_single,
    segment_of,
    split,
)
from lanyinglog.client.shared_errors import raise_again
from lanyinglog.client.threads.native import native_lock
from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import BATCH_HEADER_BYTES, DECODED_BYTES_MAX, MESSAGES_MAX, RUNS_MAX
from lanyinglog.format.compression import CODEC_NONE
from lanyinglog.wire.replies import ConnectionLimits

COALESCE_S = 0.01
"""The longest that a partly filled batch waits for the ack of one in flight. The leader would make it wait anyway, and
one batch of 10 messages costs 10 % of 10 batches. If the round trip is longer than this, it leaves before the ack.
"""
RATIO_MARGIN = 0.7
"""The fraction of the last batch's compression ratio that is assumed for the next."""


class Accumulator:
    """A thread-safe queue that groups publish calls into batches, in call order."""

    def __init__(self) -> None:
        self._lock = native_lock()
        # Full drafts, in sending order. An ordered set, so that any of them can be withdrawn.
        self._closed: OrderedDict[_Draft, None] = OrderedDict()
        self._open: _Draft | None = None
        self._failure: Exception | None = None  # why no more messages are accepted
        self.limits = ConnectionLimits()
        """The limits of the node that takes the batches."""
        self.small_limits: ConnectionLimits | None = None
        """On a slow link: the limits of every batch but one of a single message or atomic call."""
        self.messages = 0
        """Messages added and not taken."""
        self.bytes = 0
        """The approximate encoded size of `messages`."""

    def add(self, call: PublishCall) -> bool:
        """Appends a call's messages, starting a new batch if needed. Raises the reason if its source is refused.

        Returns whether a batch has become available to `take`, or due sooner.
        """
        source = call.source
        if not call.lengths:
            return False
        with self._lock:
            failure = self._failure or source.refusal
            if failure is not None:
                raise_again(failure)
            before = self._open
            due = math.inf if before is None else before.due
            count, call.pending.number = len(call.lengths), source.sent
            try:
                for part in self._parts_of(call) if len(call.payloads) > 1 else (call,):
                    self._put(part)
                needs_wake = before is None or before is not self._open or before.due < due
                source.sent += count
            except BaseException:  # Ctrl-C can interrupt the main thread anywhere
                self._undo(call)
                raise
            return needs_wake

    def bypass(self, call: PublishCall) -> Batch | None:
        """The fast path: encodes a single message that would be sent at once and alone. If this is None, use `add`."""
        source = call.source
        with self._lock:
            if (
                self.messages
                or len(call.lengths) != 1
                or source.options.linger
                or source.compression != CODEC_NONE
                or (self._failure or source.refusal) is not None
            ):
                return None
            call.pending.number = source.sent
            source.sent += 1
        return encode_single(call)

    def _parts_of(self, call: PublishCall) -> Iterable[PublishCall]:
        """Splits a list of messages into parts, the first of which fills the open batch."""
        options = call.source.options
        bounds = options.batch_bytes, options.batch_messages
        capacity = bounds if self._open is None else self._open.capacity_for(call)
        return split(call, capacity, bounds)

    def _put(self, call: PublishCall) -> None:
        draft = self._open
        if draft is None or call.conditions or not draft.fits(call):
            self._close()
            draft = self._open = _Draft(self)
        draft.add(call)
        call.earlier, call.pending.queued = call.pending.queued, call
        self.messages += len(call.lengths)
        self.bytes += call.bytes
        if draft.bytes >= draft.bytes_max or call.conditions:
            self._close()

    def _undo(self, call: PublishCall) -> None:
        """Rolls back an interrupted `add` by rebuilding the queue from all other calls."""
        drafts = dict.fromkeys([*self._closed, self._open])
        others = [queued for draft in drafts if draft for queued in draft.calls if queued.pending is not call.pending]
        self._closed.clear()
        self._open = call.pending.queued = None
        self.messages = self.bytes = 0
        for other_call in others:
            other_call.pending.queued = None
        for other_call in others:
            self._put(other_call)

    def _close(self) -> None:
        if self._open is not None:
            self._closed[self._open] = None
            self._open = None

    def ready_in(self, *, flush: bool, in_flight: bool = False) -> float | None:
        """Seconds until a batch is due: 0 for now, None if the queue is empty.

        ``flush`` skips the linger. While another batch is in flight, a partly filled one lingers for at least
        `COALESCE_S`.
        """
        with self._lock:
            if self._closed:
                return 0.0
            if self._open is None:
                return None
            due = max(self._open.due, self._open.since + COALESCE_S) if in_flight else self._open.due
            return 0.0 if flush else max(0.0, due - time.monotonic())

    @property
    def closed_batches(self) -> int:
        """How many batches take no more calls."""
        return len(self._closed)

    def take(self) -> Batch | None:
        """Removes and encodes the next batch, full or not. Returns None if the queue is empty."""
        with self._lock:
            if not self._closed:
                self._close()
            if not self._closed:
                return None
            first, _ = self._closed.popitem(last=False)
            self._uncount(first.count, first.bytes)
        return self._encode(first)

    def _encode(self, draft: _Draft) -> Batch:
        """Encodes ``draft``. If it is too large for one batch, encodes its start and requeues the rest."""
        limits = self.small_limits or self.limits
        try:
            batch = encode(list(draft.calls), limits)
        except BadBatch:
            first, *rest = draft.cut(limits)
            with self._lock:
                for remainder in reversed(rest):
                    self._closed[remainder] = None
                    self._closed.move_to_end(remainder, last=False)
                    self._uncount(-remainder.count, -remainder.bytes)
            batch = encode(list(first.calls))  # the pipeline rejects a single oversized message
            draft = first
        for source in {segment.source for segment in batch.segments}:
            if source.compression != CODEC_NONE:
                batch_bytes = source.options.batch_bytes
                fitting = int(RATIO_MARGIN * draft.bytes / batch.bytes * batch_bytes)
                source.draft_bytes = min(max(fitting, batch_bytes), source.plain_bytes_max)
        return batch

    def drain(self) -> list[Batch]:
        """Empties the queue, and returns its batches. They are not encoded, and serve only to report outcomes."""
        with self._lock:
            self._close()
            drained = [Batch(_segments_of(draft.calls)) for draft in self._closed]
            self._closed.clear()
            self.messages = self.bytes = 0
        return drained

    def shut(self, failure: Exception) -> list[Batch]:
        """Drains the queue permanently: `add` raises ``failure`` from here on."""
        with self._lock:
            self._failure = failure
        return self.drain()

    def withdraw(self, pending: Pending) -> int:
        """Drops the queued messages of ``pending`` and returns their number. Event loop thread only.

        They may have moved to another log's accumulator.
        """
        draft = pending.queued and pending.queued.draft
        if isinstance(draft, _Draft) and draft.owner is not self:
            return draft.owner.withdraw(pending)
        with self._lock:
            before = self.messages
            call, pending.queued = pending.queued, None
            while call is not None:
                if isinstance(call.draft, _Draft):
                    self._drop(call, call.draft)
                call = call.earlier
            return before - self.messages

    def refuse(self, source: Source, refusal: Exception) -> list[Segment]:
        """Makes `add` raise ``refusal`` for one source. Drops and returns its messages, for the caller to settle."""
        with self._lock:
            source.refusal = refusal
        return _segments_of(self.extract(lambda call: call.source is source))

    def extract(self, is_wanted: Callable[[PublishCall], bool]) -> list[PublishCall]:
        """Removes and returns the calls that are wanted, in order. All parts of a call must get the same answer."""
        with self._lock:
            found = [(call, draft) for draft in self._drafts() for call in draft.calls if is_wanted(call)]
            for call, draft in found:
                self._drop(call, draft)
                call.pending.queued = None
        return [call for call, _ in found]

    def adopt(self, call: PublishCall) -> None:
        """Appends a call that was extracted from another accumulator."""
        with self._lock:
            self._put(call)

    def holds(self, source: Source, before: float) -> bool:
        """Whether it has one of the first ``before`` messages of ``source``."""
        with self._lock:
            calls = (call for draft in self._drafts() for call in draft.calls if call.source is source)
            return any(call.pending.number < before for call in calls)

    def _drafts(self) -> list[_Draft]:
        return [*self._closed, *([self._open] if self._open is not None else [])]

    def _drop(self, call: PublishCall, draft: _Draft) -> None:
        draft.remove(call)
        self._uncount(len(call.lengths), call.bytes)
        if draft.calls:
            return
        if draft is self._open:
            self._open = None
        else:
            del self._closed[draft]

    def _uncount(self, messages: int, size: int) -> None:
        self.messages -= messages
        self.bytes -= size


def _segments_of(calls: Iterable[PublishCall]) -> list[Segment]:
    """Groups calls by source into unencoded segments, which serve only to report outcomes."""
    return [segment_of(list(those)) for _, those in groupby(calls, attrgetter("source"))]


class _Draft:
    """A batch being filled. ``since`` is when it was started and ``due`` when it must be sent (monotonic seconds)."""

    __slots__ = (
        "bytes",
        "bytes_max",
        "calls",
        "count",
        "due",
        "messages_max",
        "owner",
        "runs",
        "since",
        "source",
        "topic",
    )

    def __init__(
        self, owner: Accumulator, bytes_max: int = DECODED_BYTES_MAX, messages_max: int = MESSAGES_MAX
    ) -> None:
        self.owner = owner
        self.bytes_max = bytes_max
        self.messages_max = messages_max
        self.calls: dict[PublishCall, None] = {}  # an ordered set
        self.source: Source | None = None  # of the newest call
        self.topic = ""  # of the newest call
        self.count = self.bytes = self.runs = 0
        self.since = time.monotonic()
        self.due = math.inf

    def _runs_of(self, call: PublishCall) -> int:
        return len(call.sealed) or call.topic != self.topic or call.source is not self.source

    def capacity_for(self, call: PublishCall) -> tuple[int, int]:
        """The remaining capacity for this call, in bytes and messages. Below 1 if there is none."""
        source = call.source
        if self.runs + self._runs_of(call) > RUNS_MAX:
            return 0, 0
        if source is self.source:
            return self.bytes_max - self.bytes, self.messages_max - self.count
        return (
            min(self.bytes_max, source.draft_bytes) - self.bytes,
            min(self.messages_max, source.options.batch_messages) - self.count,
        )

    def fits(self, call: PublishCall) -> bool:
        if call.source is self.source and self.runs < RUNS_MAX and not call.sealed:
            capacity, slots = self.bytes_max - self.bytes, self.messages_max - self.count
        else:
            capacity, slots = self.capacity_for(call)
        return call.bytes <= capacity and len(call.lengths) <= slots

    def add(self, call: PublishCall) -> None:
        self.runs += self._runs_of(call)
        if call.source is not self.source:
            self.source = source = call.source
            self.bytes_max = min(self.bytes_max, source.draft_bytes)
            self.messages_max = min(self.messages_max, source.options.batch_messages)
            self.due = min(self.due, time.monotonic() + source.options.linger)
        self.topic = call.topic
        self.count += len(call.lengths)
        self.bytes += call.bytes
        self.calls[call] = None
        call.draft = self

    def cut(self, limits: ConnectionLimits) -> list[_Draft]:
        """Splits the draft, in order, into one or more that fit even uncompressed."""
        drafts: list[_Draft] = []
        for call in self.calls:
            options = call.source.options
            bytes_max = min(options.batch_bytes, limits.batch_bytes_max - BATCH_HEADER_BYTES)
            bounds = bytes_max, min(options.batch_messages, limits.messages_max)
            for part in call.divide(bounds):
                if not drafts or not drafts[-1].fits(part):
                    drafts.append(_Draft(self.owner, *bounds))
                drafts[-1].add(part)
        return drafts

    def remove(self, call: PublishCall) -> None:
        del self.calls[call]
        call.draft = None
        self.count -= len(call.lengths)
        self.bytes -= call.bytes
