"""The tasks that a blocking client reuses for its calls leave nothing of one call to the next."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import anyio
import pytest

from lanyinglog.client.threads.portal import LoopThread
from lanyinglog.client.threads.runners import IDLE_RUNNERS_MAX

USER = ContextVar("user", default=None)


@pytest.fixture
def loop(backend):
    opened = LoopThread(backend)
    yield opened
    opened.close()


def test_a_call_does_not_see_the_context_variables_of_an_earlier_one(loop):
    async def log_in():
        found = USER.get()
        USER.set("anna")
        await anyio.lowlevel.checkpoint()
        return found, USER.get(), anyio.get_current_task().id

    results = [loop.call(log_in) for _ in range(20)]
    assert {(found, kept) for found, kept, _ in results} == {(None, "anna")}
    assert len({task for _, _, task in results}) <= 2


def test_waiting_calls_hold_up_no_other_and_their_tasks_end_after_the_burst(loop):
    callers = 5 * IDLE_RUNNERS_MAX
    all_arrived = loop.make(anyio.Event)
    arrived = []

    async def meet():
        arrived.append(1)
        if len(arrived) == callers:
            all_arrived.set()
        await all_arrived.wait()

    async def count_tasks():
        await anyio.wait_all_tasks_blocked()
        return len(anyio.get_running_tasks())

    before = loop.call(count_tasks)
    with ThreadPoolExecutor(callers) as threads:
        for call in [threads.submit(loop.call, meet) for _ in range(callers)]:
            call.result(60)
    assert loop.call(count_tasks) <= before + IDLE_RUNNERS_MAX


def test_a_call_does_not_overtake_what_its_thread_has_started_while_a_runner_was_awake(loop, monkeypatch):
    """A blocking worker acknowledges a job with `start`, and may then flush."""
    order = []
    is_holding, is_scheduled = threading.Event(), threading.Event()
    schedule = loop._schedule

    async def hold_the_loop():
        is_holding.set()
        is_scheduled.wait(60)

    async def flush():
        order.append("flush")

    def schedule_and_tell(call):
        try:
            return schedule(call)
        finally:
            is_scheduled.set()

    with ThreadPoolExecutor(1) as threads:
        threads.submit(loop.call, hold_the_loop)
        assert is_holding.wait(60)
        monkeypatch.setattr(loop, "_schedule", schedule_and_tell)
        loop.start(lambda: order.append("ack"))
        loop.call(flush)
    assert order == ["ack", "flush"]
