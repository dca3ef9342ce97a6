"""A producer that mixes all ways to publish: single messages, lists, atomic batches and publishers.

The product's `client.producer.pipeline` orders the calls and reports their outcomes. `CommittedLog` gets one
`SentBatch` for each atomic unit: an atomic batch, or one message of any other call. They are numbered in call order, so
reordering is detected (P5).
"""

from __future__ import annotations

from collections import deque
from typing import Any

from lanyinglog.client.producer.acks import Pending
from lanyinglog.client.producer.batching import (
    Batch,
    BatchOptions,
    Source,
    part_of,
    prepare_batch,
    prepare_many,
    prepare_one,
)
from lanyinglog.client.producer.flight import InflightBatch
from lanyinglog.client.producer.pipeline import Pipeline
from lanyinglog.errors import LanyingError, NotSent, OutcomeUnknown
from lanyinglog.format.results import Stored
from simulator.checkers.committed_log import SentBatch
from simulator.cluster.cluster import Cluster
from simulator.workloads.producer import TOPICS, SimulatedProducer


class PipelineAdapter(Pipeline):
    """The pipeline with the interface of its `Sequencer`, through which `SimulatedProducer` drives it."""

    def next_send(self) -> InflightBatch[Batch] | None:
        """Does what `Sender._send` does before each publish."""
        if self._ready_in() == 0.0:
            self._take_batch()
        return self._next_flight()

    @property
    def ready_in(self) -> float | None:
        """Seconds until a batch is due that still lingers."""
        return self._ready_in()

    def add(self, prepared: Any) -> None:
        """Puts a call behind all others."""
        self._queue(prepared)

    def take_settled(self) -> list[Any]:
        """Delivers all outcomes to their callers, so that none is left to return."""
        self.deliver()
        return []

    def give_up(self, reason: str) -> None:
        """Settles everything, as a client does when it is closed."""
        self._give_up(self._accumulator.drain(), reason)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sequencer, name)


class PublisherStub(Source):
    """Stands for `client.producer.publisher.Publisher`: it stops at its first failure, and nothing behind that may be
    stored."""

    def __init__(self, calls: PipelineAdapter, options: BatchOptions) -> None:
        super().__init__(options)
        self._calls = calls
        self._failure: LanyingError | None = None

    def settled(self, count: int, result: Stored | LanyingError) -> None:
        if isinstance(result, LanyingError):
            self._failure = self._failure or result

    def conclude(self) -> None:
        if self._failure is not None:
            self._calls.refuse(self, self._failure, "a message before it failed")


class PublishCall(Pending):
    """One call. It reports the outcome of each of its ``parts`` to `CommittedLog`."""

    def __init__(self, caller: MixedProducer, parts: list[SentBatch]) -> None:
        super().__init__(sum(part.count for part in parts))
        self._caller = caller
        self.parts = deque(parts)

    def settle(self, count: int, result: Stored | LanyingError, at: int = 0) -> None:
        super().settle(count, result, at)
        end = at + count
        while at < end and self.parts:  # none is left if the user has given up
            part = self.parts.popleft()
            self._caller._settle(part, part_of(result, at, part.count))
            at += part.count


class MixedProducer(SimulatedProducer):
    """A simulated client that mixes all ways to publish."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__(cluster, name)
        self._calls = self._pipeline = PipelineAdapter(new_id=lambda: self._rng.randbytes(16))  # type: ignore[assignment]
        self._single = Source(BatchOptions())
        self._streams = [self._new_stream() for _ in range(2)]
        self._open: list[PublishCall] = []
        self._made_calls = 0

    @property
    def done(self) -> bool:
        """Whether all its calls are answered."""
        return (self.closing or self._made_calls == self._plan.batches) and self.settled == self.made

    def _new_stream(self) -> PublisherStub:
        rng = self._rng
        linger = rng.choice((0.0, 0.0, 0.1)) * self._scale
        compression = rng.choice((None, "lz4", "zstd"))
        return PublisherStub(
            self._calls, BatchOptions(linger=linger, batch_messages=rng.choice((3, 16)), compression=compression)
        )

    def make(self) -> None:
        """Makes a call, and schedules the next one, until there are enough."""
        if self.closing or self._made_calls == self._plan.batches:
            return
        self._made_calls += 1
        self._streams = [self._new_stream() if one.refusal is not None else one for one in self._streams]
        self._publish(self._rng.choice((self._single, *self._streams)))
        self._send()
        self._env.scheduler.after(self._rng.expovariate(1 / self._plan.pause_between_batches_s), self.make)

    def _publish(self, origin: Source) -> None:
        rng = self._rng
        way, topic = rng.choice(("one", "many", "batch")), rng.choice(TOPICS)
        payloads = [b"%s:%d:%d" % (self.name.encode(), self._made_calls, n) for n in range(rng.choice((1, 2, 5, 9)))]
        if way == "batch":
            items = [(rng.choice(TOPICS), payload) for payload in payloads]
            prepared, parts = prepare_batch(origin, items), [self._part(*items)]
        elif way == "many":
            prepared, parts = prepare_many(origin, topic, payloads), [self._part((topic, one)) for one in payloads]
        else:
            prepared, parts = prepare_one(origin, topic, payloads[0]), [self._part((topic, payloads[0]))]
        prepared.pending = call = PublishCall(self, parts)
        self._open = [one for one in self._open if one.parts] + [call]
        self._calls.add(prepared)

    def _part(self, *tokens: tuple[str, bytes]) -> SentBatch:
        part = SentBatch(self.name, self.made, (), tokens)
        self._cluster.committed_log.sent(part)
        self.made += 1
        return part

    def _withdraw(self) -> None:
        """Withdraws a call, as `Client._publish` does after its timeout."""
        calls = [call for call in self._open if call.parts]
        if calls:
            call = self._rng.choice(calls)
            dropped = self._calls.withdraw(call)
            is_definite = dropped == sum(part.count for part in call.parts)
            while call.parts:
                self._settle(call.parts.popleft(), NotSent("withdrawn") if is_definite else OutcomeUnknown("withdrawn"))

    def _send(self) -> None:
        super()._send()
        wait_s = self._calls.ready_in
        if self._welcome and wait_s:
            self._env.scheduler.after(wait_s, self._send)
