"""Routes that change under queued and unanswered messages, with pipelines that the test drives by hand."""

from __future__ import annotations

import random
from collections import defaultdict, deque
from typing import Any

import pytest
from support.work_count import lines_run

from lanyinglog.client.producer.acks import Pending
from lanyinglog.client.producer.batching import BatchOptions, PublishCall, Source, prepare_batch, prepare_many
from lanyinglog.client.producer.pipeline import Pipeline
from lanyinglog.errors import BadRequest, BatchOutOfOrder, Busy, LanyingError, OutcomeUnknown, WrongLog
from lanyinglog.format.batch import decode_run, parse_batch
from lanyinglog.format.results import Stored
from lanyinglog.format.routes import NO_ROUTES, LogRoute, Routes

QUOTES, USERS = LogRoute("quotes", "1", ("quotes.>",)), LogRoute("users", "2", ("users.>",))
ONE, TWO = Routes([QUOTES], 1), Routes([QUOTES, USERS], 2)


class Cluster:
    """Logs that deduplicate and refuse as the real ones do, and a client's pipeline to each."""

    def __init__(self, seed: int = 0, **options: Any) -> None:
        self.rng = random.Random(seed)
        self.routes = NO_ROUTES
        self.source = Source(BatchOptions(**options))
        self.router = Pipeline(new_id=lambda: self.rng.randbytes(16)).router
        for log in ("quotes", "users"):
            Pipeline(new_id=lambda: self.rng.randbytes(16), log=log, router=self.router)
        self.stored: dict[str, list[tuple[str, bytes]]] = defaultdict(list)
        self._acks: dict[tuple[str, bytes, int], Stored] = {}
        self._sent: dict[str, deque[Any]] = defaultdict(deque)

    def publish(self, topic: str, *payloads: bytes) -> Pending:
        return self.queue(prepare_many(self.source, topic, payloads))

    def queue(self, call: PublishCall) -> Pending:
        self.router.pipeline_for(call)._queue(call)
        return call.pending

    def send(self, log: str) -> bool:
        pipeline = self.router.pipelines[log]
        if pipeline._sequencer.has_capacity:
            pipeline._take_batch()
        if (flight := pipeline._next_flight()) is not None:
            self._sent[log].append(flight)
        return flight is not None

    def answer(self, log: str) -> None:
        pipeline, flight = self.router.pipelines[log], self._sent[log].popleft()
        result = self._apply(log, flight.encoded)
        if isinstance(result, Stored):
            pipeline._sequencer.acked(flight, result)
        else:
            pipeline._sequencer.failed(flight, result, result.outcome)
            if isinstance(result, WrongLog):
                self.router.moving.add(pipeline)
        pipeline.deliver()

    def disconnect(self, log: str, arrived: int = 0) -> None:
        """The log gets the first ``arrived`` batches, and no answer comes back."""
        for flight in list(self._sent.pop(log, ()))[:arrived]:
            self._apply(log, flight.encoded)
        self.router.pipelines[log]._sequencer.connection_lost()
        if self.router.pipelines[log] in self.router.moving:
            self.router.move()

    def settle(self, *logs: str) -> None:
        for _ in range(10_000):
            for log in logs:
                self.send(log)
            if not any(self._sent[log] for log in logs):
                return
            for log in logs:
                if self._sent[log]:
                    self.answer(log)
        raise AssertionError("it never settles")

    def _apply(self, log: str, encoded: bytes) -> Stored | LanyingError:
        batch = parse_batch(encoded)
        if (log, batch.producer, batch.number) in self._acks:
            return self._acks[log, batch.producer, batch.number]
        if batch.number > 1 and (log, batch.producer, batch.number - 1) not in self._acks:
            return BatchOutOfOrder("the batch before it is missing")
        if (refusal := self.routes.refusal(log, [run.topic for run in batch.runs])) is not None:
            return refusal
        ack = self._acks[log, batch.producer, batch.number] = Stored(len(self.stored[log]) + 1, batch.count, 0, log=log)
        for run in batch.runs:
            messages = decode_run(encoded[run.start : run.stop], first_seq=0, timestamp=0)
            self.stored[log] += [(one.topic, one.payload) for one in messages]
        return ack


@pytest.mark.parametrize("seed", range(60))
def test_routes_that_appear_at_any_moment_lose_duplicate_and_reorder_nothing(seed: int) -> None:
    cluster = Cluster(seed, batch_messages=4)
    rng, logs, coming = cluster.rng, ("main", "quotes", "users"), [ONE, TWO]
    sent: list[tuple[str, bytes, Pending, int]] = []
    for step in range(300):
        log, dice = rng.choice(logs), rng.random()
        if dice < 0.3:
            topic = rng.choice(["orders.a", "quotes.a", "quotes.b", "users.a"])
            payloads = [b"%d.%d" % (step, one) for one in range(rng.randint(1, 6))]
            pending = cluster.publish(topic, *payloads)
            sent += [(topic, payload, pending, index) for index, payload in enumerate(payloads)]
        elif dice < 0.65:
            cluster.send(log)
        elif dice < 0.88 and cluster._sent[log]:
            cluster.answer(log)
        elif 0.88 <= dice < 0.94:
            cluster.disconnect(log, rng.randint(0, 3))
        elif 0.94 <= dice < 0.96 and coming:
            cluster.routes = coming.pop(0)
        elif dice >= 0.96:
            cluster.router.follow(cluster.routes)
    cluster.router.follow(cluster.routes)
    cluster.settle(*logs)
    everything = [message for log in logs for message in cluster.stored[log]]  # a topic only ever leaves main
    for topic in {one[0] for one in sent}:
        assert [one for one in everything if one[0] == topic] == [one[:2] for one in sent if one[0] == topic]
    for topic, payload, pending, _ in sent:
        assert (topic, payload) in [cluster.stored[ack.log][ack.seq - 1] for ack in pending.result()]


def test_a_log_that_is_down_holds_up_only_the_messages_that_it_may_have() -> None:
    cluster = Cluster(batch_messages=1)
    cluster.routes = TWO
    doubtful = cluster.publish("quotes.a", b"1")
    cluster.send("main")
    cluster.disconnect("main")
    behind, free = cluster.publish("quotes.a", b"2"), cluster.publish("users.a", b"3")
    cluster.router.follow(TWO)
    cluster.settle("quotes", "users")
    assert (doubtful.done, behind.done, free.first().log) == (False, False, "users")
    cluster.settle("main", "quotes")
    assert cluster.stored["quotes"] == [("quotes.a", b"1"), ("quotes.a", b"2")]


def test_what_waits_for_a_log_that_is_down_adds_no_work_to_the_others() -> None:
    def lines_of_a_publish(waiting: int) -> int:
        cluster = Cluster()
        cluster.routes = TWO
        for number in range(waiting):
            cluster.publish(f"quotes.{number}", b"")
        cluster.send("main")
        cluster.disconnect("main")
        cluster.router.follow(TWO)
        cluster.publish("users.a", b"")
        return lines_run(lambda: cluster.settle("users"))

    assert lines_of_a_publish(1_000) <= lines_of_a_publish(100)


def test_a_log_waits_no_longer_for_a_message_that_was_withdrawn() -> None:
    cluster = Cluster()
    cluster.routes, main = ONE, cluster.router.pipelines["main"]
    withdrawn = cluster.publish("quotes.a", b"1")
    cluster.send("main")
    cluster.router.follow(ONE)
    main._sequencer.failed(cluster._sent["main"].pop(), Busy("later"), Busy.outcome)
    kept = cluster.publish("quotes.a", b"2")
    assert cluster.router.withdraw(withdrawn) == 1
    cluster.settle("quotes")
    assert kept.first().seq == 1


@pytest.mark.parametrize("is_sent", [False, True], ids=["queued", "sent"])
def test_an_atomic_batch_that_a_new_route_divides_fails_with_both_names_and_alone(is_sent: bool) -> None:
    cluster = Cluster()
    cluster.routes = ONE
    before = cluster.publish("quotes.a", b"before")
    batch = cluster.queue(prepare_batch(cluster.source, [("orders.a", b"1"), ("quotes.a", b"2")]))
    if is_sent:
        cluster.send("main")
    cluster.router.follow(ONE)
    cluster.settle("main", "quotes")
    with pytest.raises(BadRequest, match=r"log main .* log quotes"):
        batch.result()
    assert before.first().log == "quotes"
    assert (cluster.stored["main"], cluster.stored["quotes"]) == ([], [("quotes.a", b"before")])


def test_a_source_that_is_bound_to_a_log_is_refused_and_not_moved() -> None:
    cluster = Cluster()
    cluster.routes = ONE
    pending = cluster.queue(prepare_many(Source(BatchOptions(), log="main"), "quotes.a", [b"1"]))
    cluster.send("main")
    cluster.router.follow(ONE)
    cluster.settle("main", "quotes")
    with pytest.raises(WrongLog, match="quotes"):
        pending.result()


def test_what_a_removed_log_may_have_is_unknown_and_the_rest_goes_to_main() -> None:
    cluster = Cluster(batch_messages=1)
    cluster.router.follow(ONE)
    doubtful, queued = cluster.publish("quotes.a", b"1"), cluster.publish("quotes.a", b"2")
    cluster.send("quotes")
    cluster.disconnect("quotes")
    cluster.router.follow(Routes([], 2))
    cluster.settle("main", "quotes")
    with pytest.raises(OutcomeUnknown, match="quotes was removed"):
        doubtful.result()
    assert (queued.first().log, cluster.stored["main"]) == ("main", [("quotes.a", b"2")])


def test_a_call_that_has_moved_can_still_be_withdrawn() -> None:
    cluster = Cluster(batch_messages=2)
    cluster.routes = ONE
    dropped, kept = cluster.publish("quotes.a", b"1", b"2", b"3"), cluster.publish("quotes.a", b"4")
    cluster.router.follow(ONE)
    assert cluster.router.withdraw(dropped) == 3
    assert [one.queued_bytes > 0 for one in cluster.router.pipelines.values()] == [False, True, False]
    cluster.settle("main", "quotes")
    assert (kept.first().seq, cluster.stored["quotes"]) == (1, [("quotes.a", b"4")])
