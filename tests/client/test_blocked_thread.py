"""The blocking client returns and tells the truth (P7) if its thread is blocked or gone, or its caller interrupted."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from queue import SimpleQueue

import anyio
import pytest
from client.loopback import PATIENT

import lanyinglog.sync
from lanyinglog.client.threads import portal
from lanyinglog.errors import NotSent, OutcomeUnknown, Unavailable


@pytest.fixture
def client(cluster, backend, monkeypatch):
    monkeypatch.setattr(portal, "INTERRUPTED_S_MAX", 0.01)
    with lanyinglog.sync.connect(cluster.servers, timing=PATIENT, timeout=60, backend=backend) as connected:
        yield connected


@contextmanager
def blocked(client) -> Iterator[None]:
    entered, released, in_time = threading.Event(), threading.Event(), SimpleQueue()
    client._loop.start(lambda: (entered.set(), in_time.put(released.wait(20))))
    assert entered.wait(20)
    try:
        yield
    finally:
        released.set()
    assert in_time.get(timeout=20), "a call has waited for the thread"


def test_timeouts_apply_and_what_was_not_sent_never_is(client):
    with client.subscribe("t") as messages:
        with blocked(client):
            with pytest.raises(NotSent, match="on_ack"):
                client.publish("t", "given up", timeout=0.02)
            with pytest.raises(TimeoutError):
                messages.next_batch(timeout=0.02)
        client.publish("t", "later")
        assert next(messages).text == "later"


def test_timeouts_apply_to_the_first_call_of_a_table_the_rooms_and_a_log(client):
    bound = client.log("main")
    with blocked(client):
        for call in (client.table("t").get, client.rooms.members, bound.table("t").get, bound.history):
            with pytest.raises(NotSent, match="on_ack"):
                call("a", timeout=0.02)
    assert bound.publish("t", "later").seq == 1


def test_queued_message_has_an_unknown_outcome(client):
    with client.publisher() as publisher:
        with blocked(client), pytest.MonkeyPatch.context() as patched:
            patched.setattr(client._loop, "_timeout", 0.02)
            pending = publisher.send("t", "x")
            for wait in pending.wait, publisher.flush:
                with pytest.raises(OutcomeUnknown):
                    wait()
        assert pending.wait().seq == 1


def test_call_that_has_begun_has_an_unknown_outcome_and_its_late_result_is_given_back(client):
    loop, released, given_back = client._loop, threading.Event(), SimpleQueue()

    async def take_job():
        resumed = anyio.Event()
        loop.start(lambda: (setattr(loop, "_timeout", 0.02), released.wait(20), resumed.set()))
        with anyio.CancelScope(shield=True):
            await resumed.wait()
        return "job"

    with pytest.raises(OutcomeUnknown) as raised:
        loop.call(take_job, undo=given_back.put)
    released.set()
    assert isinstance(raised.value, Unavailable) and given_back.get(timeout=20) == "job"
    loop._timeout = 60


def test_close_does_not_wait_for_ever(client):
    with blocked(client):
        client._loop._timeout = 0.02
        client.close()
    client._loop._join()


def test_only_silence_counts_towards_the_timeout(client):
    check = client._loop._silence_check(0.02)
    for _ in range(10):
        check()
        client._loop.make(lambda: None)
    with blocked(client), pytest.raises(portal._LoopSilent):
        for _ in range(10):
            check()


def test_call_ends_if_the_thread_has(client):
    loop = client._loop
    loop.start(loop._closing.set)
    loop._join()
    with pytest.raises(NotSent):
        client.publish("t", "x")
    client.close()


@pytest.mark.parametrize("where", ["wait_for", "_soon"])
def test_runtime_error_of_a_signal_handler_is_not_taken_for_a_closed_client(client, monkeypatch, where):
    def interrupt(*_):
        raise RuntimeError("time limit")

    loop = client._loop
    with monkeypatch.context() as patched, pytest.raises(RuntimeError, match="time limit"):
        patched.setattr(portal if where == "wait_for" else loop, where, interrupt)
        client.publish("t", "x")
