"""The group coordinator delivers messages to workers. The simulator tests most of its guarantees."""

from __future__ import annotations

import math
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing
from msgspec import structs
from session.harness import FIRST, batch, fill, open_sessions
from sortedcontainers import SortedDict
from support.encoded_runs import OutgoingMessage, encode_run
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog.errors import BadRequest, Lost, NotLeader, OutcomeUnknown, TooManyTopics
from lanyinglog.format import codec
from lanyinglog.format.batch import encode_batch, parse_batch, wrap_body
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import FILTERS_MAX, GROUP_BYTES_MAX, GroupSettings, check_options
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Stored
from lanyinglog.format.topics import TOPIC_BYTES_MAX
from lanyinglog.groups import coordinator
from lanyinglog.groups.admin import GROUPS_PAGE, GroupAdmin
from lanyinglog.groups.coordinator import CoordinatorTerm
from lanyinglog.groups.delayed_publisher import POLL_S, REFUSED_S, DelayedScheduler
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.ready_queue import LoadedRun
from lanyinglog.groups.group import ActiveGroup
from lanyinglog.log.batcher import OnSettled, Ticket, notify
from lanyinglog.log.cluster_clock import WallTime
from lanyinglog.machine.commands import KIND_GROUP, KIND_SETTLEMENT
from lanyinglog.machine.groups import Group, encode_change
from lanyinglog.machine.purge import Purged
from lanyinglog.wire.fetch import MARK_MIN, Fetch
from lanyinglog.wire.groups import AckKind, AckRange, Begin, Deliver, Settle, Settled, Work, Working
from lanyinglog.wire.replies import Acked, Error
from lanyinglog.wire.requests import Origin, Start

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]


def stub(**members: Any) -> Any:
    """A log whose reader and proposer have ``members``, and a clock that is right."""
    part = SimpleNamespace(wall_time=lambda: WallTime(0, 0, 0), lineage=(), **{"group_table": {}, **members})
    return SimpleNamespace(reader=part, proposer=part)


def delayed_with(due: Callable[..., list[bytes]], *keys: bytes) -> SimpleNamespace:
    """Delayed batches without deadlines of their own."""
    return SimpleNamespace(due=due, sizes=dict.fromkeys(keys, 1), delays={}, is_current=lambda *_: True)


async def test_a_worker_keeps_the_open_messages_of_a_transaction_that_the_log_finds_lost() -> None:
    run = encode_run("a", [OutgoingMessage(b"x")] * 3)
    dispatcher = Dispatcher("g", Group(GroupSettings(("a",)), 1, RangeSet()), last_seq=0, claims_until=0, absent_s=1)
    member, _ = dispatcher.membership.join("w", 3, 1 << 20, RangeSet(), 3, 0)
    dispatcher.reading.supply(dispatcher.reading.next_reading(3), [LoadedRun(DecodedRun(run), 1, 1)], 3)
    assert dispatcher.assignment.take(member, 0)
    dispatcher.group.done.add(2, 3)
    callbacks: dict[OnSettled, None] = {}
    ticket = Ticket(math.inf, callbacks)
    ticket.settle(Lost("message 2 was already acknowledged"))
    service = stub(last_seq=3, transact=lambda *_: ticket, must_wait=lambda _: False)
    term = CoordinatorTerm(service, cast(Any, SimpleNamespace(lasts=True)), cast(Any, None))
    with pytest.raises(Lost):
        await term.transact(ActiveGroup(dispatcher), member, [1, 2, 3], parse_batch(encode_batch(bytes(16), 1, [run])))
    notify(list(callbacks))
    assert sorted(member.held) == [1, 3]
    assert not member.lent


async def test_a_transaction_counts_although_its_worker_is_gone() -> None:
    """Found by the simulator (seed 621): others got a message that was settled."""
    run = encode_run("a", [OutgoingMessage(b"x")])
    dispatcher = Dispatcher("g", Group(GroupSettings(("a",)), 1, RangeSet()), last_seq=0, claims_until=0, absent_s=1)
    member, _ = dispatcher.membership.join("w", 1, 1 << 20, RangeSet(), 1, 0)
    reading = dispatcher.reading.next_reading(1)
    assert reading is not None
    dispatcher.reading.supply(reading, [LoadedRun(DecodedRun(run), 1, 1)], 1)
    assert dispatcher.assignment.take(member, 0)

    to_tell: dict[OnSettled, None] = {}
    ticket = Ticket(math.inf, to_tell)
    service = stub(last_seq=1, transact=lambda *_: ticket, must_wait=lambda _: False)
    batch = parse_batch(encode_batch(bytes(16), 1, [run]))
    async with trio.open_nursery() as connection:
        term = CoordinatorTerm(service, cast(Any, SimpleNamespace(lasts=True)), connection)
        connection.start_soon(term.transact, ActiveGroup(dispatcher), member, [1], batch)
        await trio.testing.wait_all_tasks_blocked()
        connection.cancel_scope.cancel()
    dispatcher.membership.leave(member, 0, goodbye=False)
    dispatcher.tick(2, 0)
    assert dispatcher.is_needed, "a new dispatcher would hand the message out again"
    ticket.settle(Stored(2, 1, 1))
    notify(list(to_tell))
    dispatcher.tick(2, 0)
    assert not member.held
    assert 1 not in dispatcher.state.backlog.fresh
    assert not dispatcher.is_needed


async def test_a_group_that_is_removed_as_soon_as_it_is_made_is_made_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker's connection ended because of a defect."""
    service = MemoryLogService()
    service.led = MemoryLease()
    commit, made = service.commit, list[int]()

    async def commit_and_remove(kind: int, body: bytes) -> Stored:
        stored = await commit(kind, body)
        made.append(kind)
        if len(made) == 1:
            await commit(KIND_GROUP, encode_change("remove", "g"))
        return stored

    monkeypatch.setattr(service, "commit", commit_and_remove)
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        client = await at.client()
        await client.ask(Work("g", "w", {"filters": ["a"]}, FIRST, 1, 1), 5, Working)
        assert "g" in service.group_table
    assert len(made) == 2


async def test_a_page_of_groups_fits_into_a_frame_whatever_their_filters_are() -> None:
    """Groups with long filters once made it impossible to list any."""
    filters = tuple(f"{place:{'x'}<{TOPIC_BYTES_MAX}}" for place in range(FILTERS_MAX))
    names = [f"{place:{'g'}<{GROUP_BYTES_MAX}}" for place in range(GROUPS_PAGE)]
    table = SortedDict({name: Group(GroupSettings(filters), 1, RangeSet([(0, 1 << 61)])) for name in names})
    lease = SimpleNamespace(is_sure=lambda now: True)
    async with trio.open_nursery() as tasks:
        service = stub(first_seq=1, last_seq=1 << 60, group_table=table, purged=Purged())
        term = AsyncMock(return_value=CoordinatorTerm(service, cast(Any, lease), tasks))
        page = await GroupAdmin(service, cast(Any, SimpleNamespace(term=term))).groups()
    assert page["more"] and codec.unpack_map(codec.pack(page)) == page


async def test_an_idle_worker_gets_a_message_at_once_although_others_are_busy() -> None:
    """The busy ones wait longer, but must not be woken in its place."""
    group = Group(GroupSettings(("a",)), 1, RangeSet())
    dispatcher = Dispatcher("g", group, last_seq=0, claims_until=0, absent_s=1)
    active, woken = ActiveGroup(dispatcher), list[str]()
    members = [dispatcher.membership.join(f"w{number}", 1, 1 << 20, RangeSet(), 1, 0)[0] for number in range(3)]
    for busy in members[:2]:
        busy.open_messages = 1

    async def work(member: Member) -> None:
        await active.wait_turn(member)
        woken.append(member.id)

    async with trio.open_nursery() as tasks:
        for member in members:
            tasks.start_soon(work, member)
            await trio.testing.wait_all_tasks_blocked()
        reading = dispatcher.reading.next_reading(1)
        assert reading is not None
        dispatcher.reading.supply(reading, [LoadedRun(DecodedRun(encode_run("a", [OutgoingMessage(b"x")])), 1, 1)], 1)
        active.notify()
        await trio.testing.wait_all_tasks_blocked()
        assert woken == ["w2"]
        active.dismiss()
    assert len(woken) == 3


async def test_a_delayed_batch_that_is_refused_holds_up_no_other(autojump_clock: trio.testing.MockClock) -> None:
    batch = encode_batch(bytes(16), 1, [encode_run("a", [OutgoingMessage(b"x")])])
    waiting, published = [b"a" * 16, b"b" * 16], []

    def command(_: int, body: bytes, **__: int) -> Ticket:
        key = next(key for key in waiting if key in body)
        ticket = Ticket(math.inf, {})
        ticket.settle(TooManyTopics("the topic limit is reached") if key == waiting[0] else Stored(1, 1, 1))
        published.append(key)
        if key != waiting[0]:
            waiting.remove(key)
        return ticket

    service = stub(
        last_seq=0,
        delayed=delayed_with(lambda _, but: [key for key in waiting if key not in but][:1], *waiting),
        delayed_batch=lambda _: batch,
        command=command,
    )
    async with trio.open_nursery() as tasks:
        tasks.start_soon(DelayedScheduler(service).run)
        await trio.sleep(2 * REFUSED_S)
        tasks.cancel_scope.cancel()
    assert published[:3] == [b"a" * 16, b"b" * 16, b"a" * 16]


async def test_a_delayed_batch_on_its_way_to_the_disk_comes_before_later_ones(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """It can't be read for a moment. Others of the same time once came first."""
    batch = encode_batch(bytes(16), 1, [encode_run("a", [OutgoingMessage(b"x")])])
    waiting, published = [b"a" * 16, b"b" * 16], list[bytes]()
    unread = iter([None])

    def command(_: int, body: bytes, **__: int) -> Ticket:
        published.append(next(key for key in waiting if key in body))
        ticket = Ticket(math.inf, {})
        ticket.settle(Stored(1, 1, 1))
        return ticket

    service = stub(
        delayed=delayed_with(lambda *_: [key for key in waiting if key not in published], *waiting),
        delayed_batch=lambda _: next(unread, batch),
        command=command,
    )
    async with trio.open_nursery() as tasks:
        tasks.start_soon(DelayedScheduler(service).run)
        await trio.sleep(1)
        tasks.cancel_scope.cancel()
    assert published == waiting


@pytest.mark.parametrize("is_told", [True, False])
async def test_the_first_delayed_batch_is_soon_noticed(is_told: bool, autojump_clock: trio.testing.MockClock) -> None:
    """Even if its request has ended before it was committed, so that nobody tells of it."""
    keys, looked_at = list[bytes](), list[float]()

    def due(_: int, __: object) -> list[bytes]:
        if keys:
            looked_at.append(trio.current_time())
        return []

    delayed = DelayedScheduler(stub(delayed=delayed_with(due)))
    async with trio.open_nursery() as tasks:
        tasks.start_soon(delayed.run)
        await trio.sleep(10.5)
        keys.append(b"a" * 16)
        if is_told:
            delayed.arrived(1, 1)
        came_at = trio.current_time()
        await trio.sleep(2)
        tasks.cancel_scope.cancel()
    assert looked_at[0] - came_at <= (0 if is_told else POLL_S)


async def test_undecodable_messages_block_no_others() -> None:
    """Nodes refuse such a run, but a log may have it from an earlier release."""
    service = MemoryLogService()
    service.led = MemoryLease()
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        client = await at.client()
        wrong = encode_batch(bytes(16), 1, [b"".join(wrap_body("a", 1, b"\xffnonsense"))])
        fill(service, [wrong])
        await client.publish(batch(1, "a", producer=2), 2, Acked)
        await client.ask(Work("g", "w", {"filters": ["a"]}, FIRST, 9, 99_999), 3, Working)
        hand = await client.expect(Deliver, 3)
        assert [run.first_seq for run in hand.runs] == [2]


@pytest.mark.parametrize(
    ("is_inherited", "earlier_topic", "workers", "first", "waits"),
    [
        pytest.param(False, "a", 1, 1, False, id="a new group"),
        pytest.param(True, "a", 1, 1, True, id="a sole worker keeps the order"),
        pytest.param(True, "b", 1, 2, False, id="messages of other topics hold up nothing"),
        pytest.param(True, "a", 2, 2, False, id="several workers go on with new messages"),
    ],
)
async def test_only_groups_of_an_earlier_leader_wait_for_claims(
    is_inherited, earlier_topic, workers, first, waits, autojump_clock
) -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    fill(service, [batch(1, earlier_topic)])
    if is_inherited:
        await service.commit(KIND_GROUP, encode_change("create", "g", {"filters": ["a"]}, 0))
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        await trio.testing.wait_all_tasks_blocked()
        client = await at.client()
        await client.publish(batch(1, "a", producer=2), 2, Acked)
        await client.ask(Work("g", "w", {"filters": ["a"]}, FIRST, 9, 99_999), 3, Working)
        joined_at = trio.current_time()
        if workers > 1:
            other = await at.client()
            await other.ask(Work("g", "other", {}, FIRST, 9, 99_999, wants=True), 3, Working)
        assert (await client.expect(Deliver, 3)).runs[0].first_seq == first
        assert (trio.current_time() - joined_at > 0.5) == waits


async def test_a_worker_gets_nothing_that_was_purged_after_it_was_read_for_its_group() -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        fill(service, [batch(1, "a"), batch(2, "a")])
        client = await at.client()
        await client.ask(Work("g", "w", {"filters": ["a"]}, FIRST, 1, 99_999), 3, Working)
        assert [run.first_seq for run in (await client.expect(Deliver, 3)).runs] == [1]
        service.purged = Purged({"a": 2})
        await client.publish(batch(3, "a"), 4, Acked)
        await client.ask(Settle(1, (AckRange(AckKind.ACK, 1, 2),)), 3, Settled)
        hand = await client.expect(Deliver, 3)
        assert [run.first_seq for run in hand.runs] == [3]


async def test_a_confirmation_counts_once_although_its_entry_took_too_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is committed a second time then."""
    monkeypatch.setattr(coordinator, "RETRY_S", 0.01)
    service = MemoryLogService()
    service.led, commit, slow = MemoryLease(), service.commit, [OutcomeUnknown("time was lost")]

    async def commit_slowly(kind: int, body: bytes, **more: int) -> Stored:
        stored = await commit(kind, body, **more)
        if kind == KIND_SETTLEMENT and slow:
            raise slow.pop()
        return stored

    monkeypatch.setattr(service, "commit", commit_slowly)
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        fill(service, [batch(1, "a")])
        client = await at.client()
        await client.ask(Work("g", "w", {"filters": ["a"]}, FIRST, 1, 99_999), 3, Working)
        await client.expect(Deliver, 3)
        await client.ask(Settle(1, (AckRange(AckKind.ACK, 1, 2),)), 3, Settled)
        assert not slow
        assert service.group_table["g"].acked == 1


async def test_a_worker_learns_that_its_ack_came_too_late_before_it_gets_the_message_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Found by the fault suite. The redelivery hid the loss, so an ack that had no effect seemed to be committed."""
    service = MemoryLogService()
    service.led, commit, may_commit = MemoryLease(), service.commit, trio.Event()

    async def commit_slowly(kind: int, body: bytes, **more: int) -> Stored:
        if kind == KIND_SETTLEMENT:
            await may_commit.wait()
        return await commit(kind, body, **more)

    monkeypatch.setattr(service, "commit", commit_slowly)
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        fill(service, [batch(1, "a"), batch(2, "a")])
        client = await at.client()
        options = {"filters": ["a"], "ack_timeout_s": 2, "backoff_ms": [1]}
        work = Work("g", "w", options, FIRST, 9, 99_999, heartbeat_ms=100)
        working = await client.ask(work, 3, Working)
        assert len((await client.expect(Deliver, 3)).runs) == 2
        await client.send(Begin(RangeSet([(1, 3)])), 3)
        await client.send(Settle(1, (AckRange(AckKind.ACK, 1, 2),)), 3)
        await trio.sleep(3)  # the worker is frozen, and message 2 times out
        await client.send(Settle(2, (AckRange(AckKind.ACK, 2, 3),)), 3)
        await trio.testing.wait_all_tasks_blocked()
        may_commit.set()
        assert "join again" in (await client.expect(Error, 3)).message
        rejoin = structs.replace(work, era=working.era, number=working.number, held=RangeSet([(2, 3)]))
        assert list((await client.ask(rejoin, 4, Working)).lost) == [(2, 3)]
        again = await client.expect(Deliver, 4)
        assert [run.first_seq for run in again.runs] == [2]


async def test_a_fetch_continues_when_the_node_is_elected_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """To find where a new group begins can take long. The connection ended by a defect then."""
    service = MemoryLogService()
    service.led = MemoryLease()

    async def seq_at_time(_: int) -> int:
        assert service.led is not None
        service.led.lasts, service.led = False, MemoryLease()
        await trio.testing.wait_all_tasks_blocked()
        return 1

    monkeypatch.setattr(service, "seq_at_time", seq_at_time)
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        client = await at.client()
        await client.ask(Fetch("g", {"filters": ["a"]}, Start(Origin.TIME, 1), 1, 0, MARK_MIN), 3, Deliver)


async def test_no_group_is_created_beyond_the_end_of_the_log_and_an_existing_one_ignores_the_start() -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        client = await at.client()
        beyond = Fetch("g", {"filters": ["a"]}, Start(Origin.SEQ, 2), 1, 0, MARK_MIN)
        assert (await client.ask(beyond, 3, Error)).code == "rewound"
        await client.ask(structs.replace(beyond, start=Start(Origin.SEQ, 1)), 4, Deliver)
        await client.ask(beyond, 5, Deliver)


@pytest.mark.parametrize("filters", ["a", [3], [None]])
async def test_a_wrong_filter_of_a_group_is_the_clients_mistake(filters: object) -> None:
    with pytest.raises(BadRequest, match="filters = "):
        check_options({"filters": filters})


async def test_a_deposed_leader_does_not_report_a_message_as_lost() -> None:
    """Found by the fault suite (seed 1109695187). An earlier try had taken it from the worker, and came to nothing."""
    service = stub(last_seq=1, leader_client="n2:7420")
    async with trio.open_nursery() as connection:
        term = CoordinatorTerm(service, cast(Any, SimpleNamespace(lasts=False)), connection)
        with pytest.raises(NotLeader):
            await term.transact(cast(Any, None), Member("w", 1, 1), [1], cast(Any, None))
