"""The outcome of a forwarded request says truly whether the leader may have executed it (P7)."""

from __future__ import annotations

from itertools import count

import pytest

from lanyinglog.errors import Busy, NotLeader, Outcome, OutcomeUnknown, WrongLog
from lanyinglog.remote.forward_queue import UNCONNECTED_S_MAX, WAIT_S_MAX, ForwardQueue
from lanyinglog.wire.replies import Acked, Error
from lanyinglog.wire.requests import Publish


class Client:
    def __init__(self, unanswered_max=2):
        self.queue = ForwardQueue(unanswered_max=unanswered_max, queued_max=4, queued_bytes_max=100)
        self.outcomes = {}
        self._ids = count(1)

    def add(self, *names, now=0.0, size=1):
        for name in names:
            self.queue.add(Publish(name.encode()), size, now, lambda outcome, name=name: self._note(name, outcome))

    def _note(self, name, outcome):
        assert name not in self.outcomes
        self.outcomes[name] = outcome

    def take(self):
        return {message.batch.decode(): request for message, request in self.queue.take(self._ids.__next__)}


def test_requests_leave_in_order_and_within_the_window():
    client = Client()
    client.add("a", "b", "c")
    sent = client.take()
    assert (list(sent), client.take()) == (["a", "b"], {})
    client.queue.replied(sent["b"], Acked(7, 1, 0))
    assert (client.outcomes, list(client.take())) == ({"b": Acked(7, 1, 0)}, ["c"])


def test_a_lost_connection_makes_sent_requests_unknown_and_never_sends_them_again():
    client = Client()
    client.add("a", "b", "c")
    sent = client.take()
    client.queue.connection_lost()
    client.queue.replied(sent["a"], Acked(7, 1, 0))
    assert {name: type(one) for name, one in client.outcomes.items()} == dict.fromkeys("ab", OutcomeUnknown)
    assert list(client.take()) == ["c"]


@pytest.mark.parametrize(
    ("is_connected", "after_s", "kind"), [(False, UNCONNECTED_S_MAX, NotLeader), (True, WAIT_S_MAX, Busy)]
)
def test_only_a_request_that_was_never_sent_fails_definitely(is_connected, after_s, kind):
    client = Client(unanswered_max=1)
    client.add("sent", "old")
    client.add("young", now=0.5)
    client.take()
    client.queue.expire(after_s, is_connected=is_connected)
    assert {name: (type(one), one.outcome) for name, one in client.outcomes.items()} == {
        "old": (kind, Outcome.DEFINITE)
    }


def test_the_leaders_errors_keep_their_outcome_and_hint_but_name_no_node():
    client = Client(unanswered_max=3)
    client.add("a", "b", "c")
    errors = NotLeader("no", hint="10.0.0.1:7420"), WrongLog("no", hint="quotes"), OutcomeUnknown("maybe")
    for request, error in zip(client.take().values(), errors, strict=True):
        client.queue.replied(request, Error.of(error))
    assert [(type(one), one.outcome, one.hint) for one in client.outcomes.values()] == [
        (NotLeader, Outcome.DEFINITE, None),
        (WrongLog, Outcome.DEFINITE, "quotes"),
        (OutcomeUnknown, Outcome.UNKNOWN, None),
    ]


@pytest.mark.parametrize(("size", "until_backpressure", "until_full"), [(1, 5, 8), (60, 2, 4)])
def test_the_queue_applies_backpressure_before_it_refuses(size, until_backpressure, until_full):
    client = Client(unanswered_max=100)
    for number in range(until_full):
        assert client.queue.has_capacity == (number < until_backpressure)
        client.add(str(number), size=size)
    with pytest.raises(Busy):
        client.add("more", size=size)
    assert len(client.take()) == until_full
    assert client.queue.has_capacity
