"""The loop's answers to each event, step by step, without a clock, a disk or a task."""

from __future__ import annotations

import pytest
from msgspec import structs
from raft.cluster import WALL_NS, LogCluster, batch

from lanyinglog.log import loop as loop_module
from lanyinglog.log.batcher import Ticket, notify
from lanyinglog.log.loop import Loop, Ready
from lanyinglog.raft.messages import Append, Appended
from lanyinglog.store.types import Writes


class Leader:
    """The loop of n1, which leads n2 and n3. They answer when they are told to."""

    def __init__(self) -> None:
        self.cluster = LogCluster(3)
        self.cluster.elect("n1")
        self.loop = Loop(self.cluster["n1"].core)
        self.step(due=True)

    @property
    def now(self) -> float:
        return self.cluster.now

    def step(self, *, due: bool = False) -> Ready:
        return self.loop.step(self.now, WALL_NS, due=due)

    def write(self, *, due: bool = False) -> Writes | None:
        """The write that follows another step."""
        self.step(due=due)
        return self.loop.next_write(self.now)

    def submit(self, number: int) -> Ticket:
        return self.cluster.submit("n1", batch(1, number))

    def written(self, writes: Writes, *, has_space: bool = True) -> None:
        self.cluster["n1"].store.write(writes)
        self.loop.written(writes, self.now, has_space=has_space)

    def answer(self, ready: Ready, peer: str) -> None:
        """``peer`` answers that it has on disk what ``ready`` sends it."""
        append = next(one.message for one in ready.appends if one.to == peer)
        assert isinstance(append, Append)
        last = append.entries[-1].index
        self.loop.receive(peer, Appended(append.term, append.number, True, last, last + 1), self.now)


def test_appends_leave_beside_the_write_and_acknowledgements_wait_for_a_majority() -> None:
    leader = Leader()
    told: list[str] = []
    ticket = leader.submit(1)
    ticket.notify(lambda: told.append("producer"))
    ready = leader.step()
    assert {one.to for one in ready.appends} == {"n2", "n3"}
    writes = leader.write()
    assert writes is not None and writes.entries and not ready.settled

    leader.answer(ready, "n2")
    assert not leader.step().settled, "one disk of three has it for certain"
    leader.written(writes)
    after = leader.step()
    assert ticket.result is not None and after.moved
    assert not after.appends and after.messages, "notices of commit can wait for the producer"
    notify(after.settled)
    assert told == ["producer"]


def test_an_answer_leaves_when_its_write_has_ended_unless_a_snapshot_has_replaced_the_log() -> None:
    leader = Leader()
    leader.submit(1)
    append = next(one.message for one in leader.step().appends if one.to == "n2")
    follower = Loop(leader.cluster["n2"].core)
    follower.receive("n1", append, leader.now)
    writes = follower.heard()
    assert writes is not None
    assert not follower.step(leader.now, WALL_NS).messages
    assert not follower.answers(structs.replace(writes, install=()))
    (answer,) = follower.answers(writes)
    assert isinstance(answer.message, Appended) and answer.message.success


def test_one_write_at_a_time() -> None:
    leader = Leader()
    leader.submit(1)
    ready = leader.step()
    first = leader.write()
    assert first is not None
    leader.submit(2)
    assert leader.write(due=True) is None
    with pytest.raises(ValueError, match="not under way"):
        leader.loop.written(Writes(), leader.now, has_space=True)
    leader.written(first)
    leader.answer(ready, "n2")
    assert leader.write() is not None, "the first is committed, so the second becomes an entry"


def test_a_write_to_a_full_disk_is_retried_and_publishes_are_rejected_meanwhile() -> None:
    leader = Leader()
    leader.submit(1)
    writes = leader.write()
    assert writes is not None
    leader.loop.refused(writes, leader.now)
    assert leader.loop.core.storage_full
    assert leader.write(due=True) is None, "it is too early"
    assert leader.loop.deadline <= leader.now + loop_module.STORAGE_RETRY_S
    leader.cluster.now += loop_module.STORAGE_RETRY_S
    assert leader.write(due=True) is writes
    leader.written(writes)
    assert not leader.loop.core.storage_full


def test_a_disk_without_its_reserve_is_asked_again_though_nothing_is_to_be_written() -> None:
    leader = Leader()
    leader.submit(1)
    writes = leader.write()
    assert writes is not None
    leader.written(writes, has_space=False)
    assert leader.loop.core.storage_full
    while (writes := leader.write(due=True)) is not None:
        leader.written(writes, has_space=False)
    leader.cluster.now += loop_module.STORAGE_RETRY_S
    again = leader.write(due=True)
    assert again is not None
    leader.written(again, has_space=True)
    assert not leader.loop.core.storage_full


def test_the_last_write_is_what_is_under_way_and_then_a_checkpoint() -> None:
    leader = Leader()
    leader.submit(1)
    under_way = leader.write()
    assert under_way is not None
    leader.loop.refused(under_way, leader.now)
    assert leader.loop.last_write(checkpoint=False) is under_way
    leader.written(under_way)
    assert leader.loop.last_write(checkpoint=False) is None
    last = leader.loop.last_write(checkpoint=True)
    assert last is not None and last.checkpoint is not None
