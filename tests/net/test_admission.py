"""New work starts fairly and in time, or is refused."""

from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from support.tight_budget import allow_one_step_a_pass

from lanyinglog.net import admission
from lanyinglog.net.accept import HandshakeLimiter
from lanyinglog.net.admission import LEFT_MIN, OPERATORS, STARTS_PER_ROUND, AdmissionQueue

pytestmark = pytest.mark.trio
CAPACITY = 200


@pytest.fixture(autouse=True)
def callers_as_sockets(monkeypatch):
    monkeypatch.setattr(admission, "has_closed", lambda caller: trio.current_time() > caller.leaves_at)


@asynccontextmanager
async def server(**options):
    """Yields a function that makes a request. Each that starts blocks the loop for its share of a second."""
    queue, clock = AdmissionQueue("work", **options), trio.lowlevel.current_clock()

    async def call(source="a", patience_s=1e9):
        caller = SimpleNamespace(leaves_at=trio.current_time() + patience_s)
        if not await queue.wait(source, caller):
            return "refused"
        clock.jump(1 / CAPACITY)
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        return "late" if trio.current_time() > caller.leaves_at else "ok"

    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        yield call
        nursery.cancel_scope.cancel()


async def outcomes_of(call, rate, seconds, source=lambda _: "a", patience_s=1.0):
    outcomes, began = [], trio.current_time()

    async def caller(number):
        await trio.sleep_until(began + number / rate)
        outcomes.append(await call(source(number), patience_s))

    async with trio.open_nursery() as nursery:
        for number in range(int(rate * seconds)):
            nursery.start_soon(caller, number)
    return outcomes


@pytest.mark.parametrize("source", [lambda _: "a", str], ids=["one address", "an address each"])
async def test_goodput_holds_at_three_times_the_capacity_and_refusals_end_with_the_overload(autojump_clock, source):
    async with server(waiting_max=10_000) as call:
        assert (await outcomes_of(call, 3 * CAPACITY, 12, source)).count("ok") >= 0.9 * 12 * CAPACITY
        assert set(await outcomes_of(call, CAPACITY / 2, 1, source)) == {"ok"}


async def test_patient_callers_are_refused_only_after_the_longest_wait(autojump_clock):
    async with server(wait_s_max=3) as call:
        assert set(await outcomes_of(call, 5_000, 0.1, patience_s=60)) == {"ok"}
        outcomes = await outcomes_of(call, 10_000, 0.1, patience_s=60)
        assert outcomes.count("ok") == pytest.approx(3 * CAPACITY, rel=0.1)
        assert set(outcomes) == {"ok", "refused"}


async def verdicts_for(sources, **options):
    queue, verdicts, caller = AdmissionQueue("work", **options), [], SimpleNamespace(leaves_at=1e9)
    for source in [*"x" * STARTS_PER_ROUND, *sources]:
        queue.submit(source, caller, lambda starts, name=source[0]: verdicts.append(name if starts else name.upper()))
    with trio.move_on_after(1):
        await queue.run()
    return "".join(verdicts[STARTS_PER_ROUND:])


async def test_a_flood_waits_behind_itself_and_operators_come_first(autojump_clock):
    assert await verdicts_for([*"aaaaaaabcb", OPERATORS]) == "oabcabaaaaa"


@pytest.mark.parametrize(("left", "order"), [(LEFT_MIN - 1, "abc"), (LEFT_MIN, "cba")])
async def test_the_newest_is_served_first_once_enough_callers_have_left(autojump_clock, left, order):
    queue, started = AdmissionQueue("work"), []
    for _ in range(STARTS_PER_ROUND + left):
        queue.submit("a", SimpleNamespace(leaves_at=0), lambda _: None)
    await trio.sleep(1)
    for name in "abc":
        queue.submit("a", SimpleNamespace(leaves_at=1e9), lambda starts, name=name: started.append(starts and name))
    with trio.move_on_after(1):
        await queue.run()
    assert started == list(order)


async def test_a_full_queue_refuses_the_busiest_address(autojump_clock):
    assert await verdicts_for("baaac", waiting_max=3) == "AAbac"


@pytest.mark.parametrize("waits_elsewhere", [False, True])
async def test_only_runnable_work_holds_new_work_back(autojump_clock, waits_elsewhere):
    allow_one_step_a_pass()
    queue, in_progress, caller = AdmissionQueue("work"), [], SimpleNamespace(leaves_at=1e9)

    async def work():
        in_progress.append(len(nursery.child_tasks) - 1)
        await trio.sleep(1 if waits_elsewhere else 0)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        for _ in range(500):
            queue.submit("a", caller, lambda _: nursery.start_soon(work, name=queue.name))
        await trio.sleep(2)
        nursery.cancel_scope.cancel()
    assert len(in_progress) == 500
    assert max(in_progress) == 500 if waits_elsewhere else max(in_progress) <= 6 * STARTS_PER_ROUND


@pytest.mark.parametrize(("takes_s", "finished"), [(1, 1_000), (60, 0)], ids=["slow links", "silent"])
async def test_a_crowd_does_not_evict_its_own_handshakes_but_silent_ones_go(autojump_clock, takes_s, finished):
    handshakes, started, ended = HandshakeLimiter(most=256, within_s=30), [], []
    queue = AdmissionQueue("work", is_full=handshakes.is_full)

    async def shake_hands():
        started.append(None)
        with suppress(trio.TooSlowError), handshakes.slot():
            await trio.sleep(takes_s)
            ended.append(None)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue.run)
        for _ in range(1_000):
            queue.submit("a", SimpleNamespace(leaves_at=1e9), lambda _: nursery.start_soon(shake_hands))
        await trio.sleep(12)
        assert (len(started), len(ended)) == (1_000, finished)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("cost_s", "waiting", "size"), [(0.0001, 100, 64), (0.01, 100, 8), (0.0001, 1_000, 8)])
async def test_a_round_grows_only_for_cheap_work_and_not_in_an_overload(
    autojump_clock, monkeypatch, cost_s, waiting, size
):
    queue, started = AdmissionQueue("work"), []
    queue.starts_max = 64
    monkeypatch.setattr(admission, "cpu_s", lambda: len(started) * cost_s)
    queue._serve_round(0)
    for _ in range(waiting):
        queue.submit("a", None, started.append)
    queue._serve_round(0)
    assert started == [True] * (STARTS_PER_ROUND + size)
