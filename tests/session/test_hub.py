"""A slow reader costs only its own connection, and loses no message (P2, P8)."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from session.harness import NEW, PLENTY, Sessions, batch, fill, open_sessions, socket_pair
from support.memory_service import MemoryLogService
from support.work_count import lines_run

from lanyinglog.format.lineage import Era
from lanyinglog.format.results import Page
from lanyinglog.log.notifier import SERVED_AT_ONCE, SERVED_IN_STEP_MAX, NewMessages, Notifier
from lanyinglog.net.writer import Sending
from lanyinglog.session import hub as hub_module
from lanyinglog.session.hub import PROGRESS_AT_ONCE, Hub
from lanyinglog.session.subscription import PROGRESS_S, ServedSubscription
from lanyinglog.wire.replies import Push
from lanyinglog.wire.requests import Subscribe

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def over_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Uses streams that take only what fits."""
    monkeypatch.setattr(Sessions, "pair", staticmethod(socket_pair))


async def test_a_client_that_stops_reading_at_the_head_delays_nobody_and_misses_nothing() -> None:
    """All messages together are many times what the system buffers for a client that does not read."""
    service = MemoryLogService()
    count, size = 40, 100_000
    async with open_sessions(service) as at:
        slow = await (await at.client()).subscribe()
        fast = [await (await at.client()).subscribe() for _ in range(3)]
        await trio.testing.wait_all_tasks_blocked()
        for number in range(1, count + 1):
            fill(service, [batch(number, "t", size=size)])
            for reader in fast:
                assert [message.seq for message in await reader.messages(1)] == [number]
        assert [message.seq for message in await slow.messages(count)] == list(range(1, count + 1))
        fill(service, [batch(count + 1, "t")])
        for reader in [slow, *fast]:
            assert len(await reader.messages(1)) == 1, "all are at the head again"


async def test_subscribers_go_on_by_themselves_after_a_defect_and_get_nothing_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The hub has prepared one push, and fails at the next."""
    service = MemoryLogService()
    async with open_sessions(service) as at:
        readers = [await (await at.client()).subscribe(name) for name in ("a", "b")]
        await trio.testing.wait_all_tasks_blocked()
        asked: list[object] = []

        def fail_later(new: NewMessages, cursor: ServedSubscription, page=NewMessages.page) -> Page:
            asked.append(cursor)
            if len(asked) == 2:
                raise RuntimeError("a defect")
            return page(new, cursor)

        with monkeypatch.context() as patch:
            patch.setattr(NewMessages, "page", fail_later)
            fill(service, [batch(1, ["a", "b"])])
            await trio.testing.wait_all_tasks_blocked()
        assert len(asked) == 2
        fill(service, [batch(2, ["a", "b"])])
        assert [[message.seq for message in await reader.messages(2)] for reader in readers] == [[1, 3], [2, 4]]


async def test_pushes_of_one_connection_do_not_mix(monkeypatch: pytest.MonkeyPatch) -> None:
    """The system takes a part of each. Both are due in the same round."""
    monkeypatch.setattr(hub_module, "write", lambda descriptor, data: os.write(descriptor, data[:10]))
    service = MemoryLogService()
    async with open_sessions(service) as at:
        client = await at.client()
        for request in (7, 8):
            await client.subscribe(request=request)
        for number in range(1, 4):
            await trio.testing.wait_all_tasks_blocked()
            fill(service, [batch(number)])
            received = [await client.receive() for _ in range(2)]
            assert sorted(one.request for one in received) == [7, 8]
            assert {one.message.through for one in received if isinstance(one.message, Push)} == {number}


async def test_a_log_without_subscribers_wakes_nobody_and_the_first_one_is_served() -> None:
    service = MemoryLogService()
    notifier = Notifier(service)
    hub = Hub(notifier)
    looked: list[int] = []
    wait_beyond = service.wait_beyond

    async def watched(seq: int) -> None:
        looked.append(seq)
        await wait_beyond(seq)

    service.wait_beyond = watched  # type: ignore[method-assign]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        nursery.start_soon(hub.run)
        for number in range(1, 6):
            fill(service, [batch(number, "t")])
            await trio.testing.wait_all_tasks_blocked()
        assert looked == []
        subscriber = Idle(notifier)
        hub.add(subscriber)
        await trio.testing.wait_all_tasks_blocked()
        assert subscriber.pages == [], "it has read all there is"
        fill(service, [batch(6, "t")])
        await trio.testing.wait_all_tasks_blocked()
        assert subscriber.pages == [6]
        nursery.cancel_scope.cancel()


async def test_a_log_that_learns_its_eras_wakes_no_subscriber(monkeypatch: pytest.MonkeyPatch) -> None:
    """That happens soon after a node's start. The next message would then wake all subscribers at once."""
    service = MemoryLogService()
    async with open_sessions(service) as at:
        readers = [await (await at.client()).subscribe() for _ in range(3)]
        await trio.testing.wait_all_tasks_blocked()
        service.lineage = (Era(1, 1),)
        monkeypatch.setattr(ServedSubscription, "run", None)
        fill(service, [batch(1)])
        for reader in readers:
            assert len(await reader.messages(1)) == 1


async def test_a_message_is_no_work_for_subscribers_of_other_topics() -> None:
    service = MemoryLogService()
    notifier = Notifier(service)
    hub = Hub(notifier)

    def work_with(idle: int) -> int:
        for subscriber in notifier.cursors():
            notifier.discard(subscriber)
        others = [Idle(notifier, f"user.{i}.>") for i in range(idle)]
        matching = [Idle(notifier, "orders.*"), Idle(notifier, "orders.eu")]
        for subscriber in [*others, *matching]:
            hub.add(subscriber)
        fill(service, [batch(service.last_seq + 1, "orders.eu")])
        work = lines_run(lambda: list(notifier._scan_and_serve()))
        assert [subscriber.pages for subscriber in matching] == [[service.last_seq]] * 2
        assert all(not subscriber.pages for subscriber in others)
        notifier.discard(others[0])
        assert others[0].at_end, "its own task need not search again what the notifier has searched"
        return work

    work_with(1)  # fills the caches, which earlier tests may have done already
    assert work_with(100) < 1.1 * work_with(1)


@pytest.mark.parametrize("pattern", ["user.{}.inbox", "user.{}.>"])
async def test_a_personal_delivery_costs_the_same_among_many_as_among_few(pattern: str) -> None:
    def work_per_delivery(users: int) -> float:
        service = MemoryLogService()
        notifier = Notifier(service)
        hub, subscribers = Hub(notifier), [Idle(notifier, pattern.format(i)) for i in range(users)]
        for subscriber in subscribers:
            hub.add(subscriber)
        fill(service, [batch(1, [f"user.{i}.inbox" for i in range(users)])])
        work = lines_run(lambda: list(notifier._scan_and_serve()))
        assert all(subscriber.pages == [users] for subscriber in subscribers)
        return work / users

    assert work_per_delivery(500) <= work_per_delivery(10)


async def test_messages_that_arrive_during_a_round_come_in_the_next() -> None:
    service = MemoryLogService()
    notifier = Notifier(service)
    hub, subscribers = Hub(notifier), [Idle(notifier) for _ in range(SERVED_AT_ONCE + 1)]
    for subscriber in subscribers:
        hub.add(subscriber)
    fill(service, [batch(1)])
    for _ in notifier._scan_and_serve():
        fill(service, [batch(2)])
    list(notifier._scan_and_serve())
    assert all(subscriber.pages == [1, 2] for subscriber in subscribers)


async def test_a_delivery_is_recorded_once_for_all_matching_subscribers() -> None:
    service = MemoryLogService()
    notifier = Notifier(service)
    hub = Hub(notifier)
    delivered: list[int] = []
    service.delivered = delivered.append  # type: ignore[method-assign]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        nursery.start_soon(hub.run)
        subscribers = [Idle(notifier, "orders") for _ in range(2 * SERVED_AT_ONCE + 1)]
        for subscriber in subscribers:
            hub.add(subscriber)
        for number, topic in ((1, "orders"), (2, "trades"), (3, "orders")):
            fill(service, [batch(number, topic)])
            await trio.testing.wait_all_tasks_blocked()
        assert delivered == [0, 2], "nobody waited for the second message"
        assert all(subscriber.pages == [1, 3] for subscriber in subscribers)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("count", [SERVED_IN_STEP_MAX, SERVED_IN_STEP_MAX + 1])
async def test_only_a_few_subscribers_are_served_in_the_step_of_the_log(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    service = MemoryLogService()
    notifier = Notifier(service)
    hub = Hub(notifier)
    subscribers = [Idle(notifier) for _ in range(count)]
    served_in_step: list[int] = []

    async def serve_in_steps(serve: Callable[[], bool]) -> None:
        def counted() -> bool:
            goes_on = serve()
            served_in_step.append(sum(len(subscriber.pages) for subscriber in subscribers))
            return goes_on

        await MemoryLogService.serve_in_steps(service, counted)

    monkeypatch.setattr(service, "serve_in_steps", serve_in_steps)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        nursery.start_soon(hub.run)
        for subscriber in subscribers:
            hub.add(subscriber)
        await trio.testing.wait_all_tasks_blocked()
        fill(service, [batch(1)])
        await trio.testing.wait_all_tasks_blocked()
        assert served_in_step == [count if count <= SERVED_IN_STEP_MAX else 0]
        assert all(subscriber.pages == [1] for subscriber in subscribers)
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def idle_crowd(count: int) -> AsyncIterator[tuple[MemoryLogService, Notifier, Hub, list[Idle]]]:
    """A running hub with subscribers that have waited for some time."""
    service = MemoryLogService()
    notifier = Notifier(service)
    hub = Hub(notifier)
    subscribers = [Idle(notifier, f"user.{i}") for i in range(count)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        nursery.start_soon(hub.run)
        for subscriber in subscribers:
            hub.add(subscriber)
        await trio.sleep(3 * PROGRESS_S)
        yield service, notifier, hub, subscribers
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("count", "per_s"), [(50, 50), (300, 50), (3_000, 100), (16_000, 500)])
async def test_progress_pushes_to_idle_subscribers_are_rate_limited(
    autojump_clock: trio.testing.MockClock, count: int, per_s: int
) -> None:
    async with idle_crowd(count) as (service, _, _, subscribers):
        fill(service, [batch(1, "orders")])
        await trio.sleep(0.001)
        assert sum(subscriber.sent_through for subscriber in subscribers) == PROGRESS_AT_ONCE
        await trio.sleep(0.998)
        assert sum(subscriber.sent_through for subscriber in subscribers) == per_s
        if count <= 300:
            await trio.sleep(count / per_s - 0.999)
            assert all(subscriber.sent_through == 1 for subscriber in subscribers)
            fill(service, [batch(2, "orders")])
            await trio.sleep(2 * PROGRESS_S + count / per_s)
            assert all(subscriber.sent_through == 2 for subscriber in subscribers)


async def test_a_new_subscriber_gets_its_progress_before_the_round_of_a_crowd_ends(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with idle_crowd(1_000) as (service, notifier, hub, subscribers):
        hub.add(new := Idle(notifier, "new"))
        fill(service, [batch(1, "orders")])
        await trio.sleep(2 * PROGRESS_S)
        assert (new.sent_through, subscribers[-1].sent_through) == (1, 0)


class Idle(ServedSubscription):
    """A caught-up subscriber whose client accepts everything. ``pages`` has the last seq of each push of messages."""

    progress_is_due = True

    def __init__(self, notifier: Notifier, *filters: str) -> None:
        subscribe, next_seq = Subscribe(filters or (">",), NEW, PLENTY, PLENTY), notifier.reader.last_seq + 1
        super().__init__(
            1, subscribe, notifier=notifier, next_seq=next_seq, eras=(), send_queue=self, start_task=None, join_hub=None
        )
        self.pages: list[int] = []

    def begin_push(self, push: tuple[bytes, int, int]) -> Sending:
        return -1, b""  # nothing has to be sent

    def try_push(self, frame: bytes) -> bool:
        return True

    def record_push(self, push: tuple[bytes, int, int], through: int, now: float) -> bool:
        self.pages += [through] if push[1] else []
        return super().record_push(push, through, now)

    def wake(self) -> None:
        raise AssertionError("it can be served")
