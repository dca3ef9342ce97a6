"""A node with a full disk declines what is new, finishes what it has begun, and notices by itself when there is
room."""

from __future__ import annotations

import os
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from simulator.memory_store import MemoryDisk, MemoryStore
from support.encoded_runs import encode_columns

from lanyinglog.errors import Outcome, StorageFull
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.machine.members import Members
from lanyinglog.node.leadership import FULL_CHECK_S, FULL_PAUSE_S, transfer_when_full
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.store.types import Writes

pytestmark = pytest.mark.trio


class SmallStore(MemoryStore):
    """``reserve`` says whether there is room to spare, and ``any_room`` whether there is any."""

    reserve = True
    any_room = True
    tried = 0

    def write(self, writes: Writes) -> None:
        self.tried += 1
        if not self.any_room:
            raise StorageFull("no room")
        super().write(writes)

    def has_capacity(self) -> bool:
        return self.reserve


def _loop(store: MemoryStore) -> Driver:
    core = LogCore(
        node="n1",
        members=Members.of({"n1": "n1:1"}),
        store=store,
        timing=ElectionTiming(),
        uniform=lambda low, high: low,
        now=trio.current_time(),
        hooks=CoreHooks(),
    )
    return Driver(core=core, store=store, send=lambda to, message: None)


async def _lead(loop: Driver) -> None:
    while not loop.core.replica.leads:
        await loop.wait_turn()


def _submit(loop: Driver) -> Ticket:
    batch = encode_batch(os.urandom(16), 1, [encode_columns("t", [b"x"])])
    ticket = loop.core.submit(parse_batch(batch), trio.current_time())
    loop.wake()
    return ticket


async def test_publishes_in_flight_use_the_reserve() -> None:
    store = SmallStore(MemoryDisk())
    loop = _loop(store)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loop.run)
            await _lead(loop)
            store.reserve = False
            under_way = _submit(loop)
            ack = await under_way.wait()
            assert ack.first_seq == 1  # written, though there is nothing to spare
            while not loop.core.storage_full:
                await loop.wait_turn()
            with pytest.raises(StorageFull) as caught:
                _submit(loop)
            assert caught.value.outcome is Outcome.DEFINITE
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("any_room", [True, False], ids=["a reserve in use", "no room at all"])
async def test_free_space_is_noticed_without_a_publish(any_room: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lanyinglog.log.loop.STORAGE_RETRY_S", 0.01)
    store = SmallStore(MemoryDisk())
    loop = _loop(store)
    with trio.fail_after(60):
        await _fill_and_free(loop, store, any_room=any_room)


async def _fill_and_free(loop: Driver, store: SmallStore, *, any_room: bool) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(loop.run)
        await _lead(loop)
        store.reserve, store.any_room = False, any_room
        _submit(loop)
        while not loop.core.storage_full:
            await loop.wait_turn()
        tried = store.tried
        while store.tried < tried + 3:
            await loop.wait_turn()
            assert loop.core.storage_full
        store.reserve = store.any_room = True
        while loop.core.storage_full:
            await loop.wait_turn()
        assert (await _submit(loop).wait()).count == 1
        nursery.cancel_scope.cancel()


@dataclass
class _Core:
    storage_full: bool = False
    others_are_full: bool = True

    def full_majority(self, now: float) -> set[str]:
        return {"n1", "n2"} if self.others_are_full else set()


class _Loop(Driver):
    """A driver that has only a clock and ``core``."""

    def __init__(self, core: _Core) -> None:
        self.loop = SimpleNamespace(core=core)
        self._clock = trio.current_time


class _Service:
    """A log that another node would take over, and the times when it was asked to."""

    def __init__(self) -> None:
        self.leads = True
        self.handed_over: list[float] = []

    def best_successor(self) -> str | None:
        return "n2" if self.leads else None

    async def transfer(self, to: str) -> str:
        self.handed_over.append(trio.current_time())
        return to


async def test_a_leader_with_a_full_disk_transfers_leadership(autojump_clock: trio.testing.MockClock) -> None:
    loop, admin = _Loop(_Core()), _Service()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(transfer_when_full, loop, admin)
        await trio.sleep(60)
        assert admin.handed_over == []
        loop.core.storage_full = True
        await trio.sleep(60)
        assert admin.handed_over == []
        loop.core.others_are_full = False
        await trio.sleep(2 * FULL_CHECK_S)
        assert len(admin.handed_over) == 1
        await trio.sleep(3 * FULL_PAUSE_S)  # it still leads or leads again, so it is asked again after a pause
        assert 2 <= len(admin.handed_over) <= 4
        admin.leads = False
        asked = len(admin.handed_over)
        await trio.sleep(60)
        assert len(admin.handed_over) == asked
        nursery.cancel_scope.cancel()
