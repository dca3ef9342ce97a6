"""Leadership is transferred to a node that can take over. A node that can't does not block publishes."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest
import trio
from log.writers import InlineWriter
from simulator.memory_store import MemoryDisk, MemoryStore
from support.encoded_runs import encode_columns
from trio.testing import MockClock

from lanyinglog.errors import BadRequest, HandoverFailed
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.results import Stored
from lanyinglog.log.admin import REMOVAL_WAIT_S
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.machine.members import Members
from lanyinglog.node import leadership
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.messages import PeerMessage

pytestmark = pytest.mark.trio

NAMES = ("n1", "n2", "n3")
WHOLE_S = 3.0
TIMING = ElectionTiming(election_timeout_s=1.0, heartbeat_s=0.05)


def log_of(
    name: str, *, send: Callable[[str, PeerMessage], None], newcomer: bool = False
) -> tuple[Driver, LogService, InlineWriter]:
    """One of three nodes. The first of `NAMES` is the first to ask for an election."""
    store = MemoryStore(MemoryDisk())
    writer = InlineWriter(store)
    share = NAMES.index(name) / 2
    core = LogCore(
        node=name,
        members=Members.of({one: f"{one}:1" for one in NAMES}),
        store=store,
        timing=TIMING,
        uniform=lambda low, high: low + (high - low) * share,
        now=trio.current_time(),
        newcomer=newcomer,
        hooks=CoreHooks(),
    )
    loop = Driver(core=core, store=store, send=send, writer=writer)
    log = LogService(
        "main",
        driver=loop,
        store=store,
        environment=NodeEnvironment("x:1", "x:2", connected=lambda name: True),
    )
    return loop, log, writer


class ThreeNodes:
    """The loops of three nodes, whose messages pass through memory. Those of ``mute`` nodes, to ``deaf`` nodes, and of
    kinds that are ``lost`` do not arrive."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.mute: set[str] = set()
        self.deaf: set[str] = set()
        self.lost: tuple[type[PeerMessage], ...] = ()
        self.writers: dict[str, InlineWriter] = {}
        self.loops: dict[str, Driver] = {}
        self.logs: dict[str, LogService] = {}
        for name in NAMES:
            outbox, inbox = trio.open_memory_channel[tuple[str, str, PeerMessage]](10_000)
            self.loops[name], self.logs[name], self.writers[name] = log_of(
                name, send=lambda to, message, sender=name, way=outbox: way.send_nowait((sender, to, message))
            )
            nursery.start_soon(self._carry, inbox)
            nursery.start_soon(self.loops[name].run)

    async def _carry(self, inbox: trio.MemoryReceiveChannel[tuple[str, str, PeerMessage]]) -> None:
        async for sender, to, message in inbox:
            if sender not in self.mute and to not in self.deaf and not isinstance(message, self.lost):
                self.loops[to].receive(sender, message)
                self.loops[to].heard()

    async def until_led_by(self, name: str) -> None:
        while self.loops[name].core.replica.engine.leader != name or not self.loops[name].core.replica.leads:
            await self.loops[name].wait_turn()

    def submit(self, name: str) -> Ticket:
        batch = encode_batch(os.urandom(16), 1, [encode_columns("t", [b"x"])])
        return self.logs[name].proposer.submit(parse_batch(batch), received=trio.current_time())

    async def publish(self, name: str) -> Stored:
        return await self.submit(name).wait()


@asynccontextmanager
async def cluster(*, mute: set[str]) -> AsyncIterator[ThreeNodes]:
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nodes = ThreeNodes(nursery)
            nodes.mute = mute
            await nodes.until_led_by("n1")
            yield nodes
            nursery.cancel_scope.cancel()


async def test_a_removal_waits_for_a_voter_that_was_silent_for_a_moment(autojump_clock: MockClock) -> None:
    async def unmute(nodes: ThreeNodes) -> None:
        await trio.sleep(2.0)
        nodes.mute = set()

    async with cluster(mute={"n2"}) as nodes, trio.open_nursery() as nursery:
        await trio.sleep(2.0)
        nursery.start_soon(unmute, nodes)
        assert list((await nodes.logs["n1"].admin.member_remove("n3"))["members"]) == ["n1", "n2"]


async def test_a_removal_is_refused_if_a_voter_that_it_needs_stays_silent(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n2"}) as nodes:
        began = trio.current_time()
        with pytest.raises(BadRequest, match="without a quorum, because of n2"):
            await nodes.logs["n1"].admin.member_remove("n3")
        assert trio.current_time() - began == pytest.approx(REMOVAL_WAIT_S)


async def test_a_transfer_ends_when_its_successor_disconnects_while_it_catches_up(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n3"}) as nodes:
        admin, gone_at = nodes.logs["n1"].admin, trio.current_time() + 0.2
        admin._connected = lambda name: trio.current_time() < gone_at
        with pytest.raises(HandoverFailed, match="n3 is not connected"):
            await admin.transfer("n3")
        assert trio.current_time() <= gone_at + 2 * TIMING.heartbeat_s


async def test_a_node_that_follows_takes_over(autojump_clock: MockClock) -> None:
    async with cluster(mute=set()) as nodes:
        assert await nodes.logs["n1"].admin.transfer("n3") == {"leader": "n3"}
        await nodes.until_led_by("n3")
        assert (await nodes.publish("n3")).first_seq == 1


async def test_a_node_that_never_replied_does_not_take_over_and_publishes_continue(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n3"}) as nodes:
        failed: list[HandoverFailed] = []

        async def hand_over() -> None:
            with pytest.raises(HandoverFailed, match="n3") as caught:
                await nodes.logs["n1"].admin.transfer("n3")
            failed.append(caught.value)

        async with trio.open_nursery() as asking:
            asking.start_soon(hand_over)
            await nodes.loops["n1"].wait_turn()
            await nodes.loops["n1"].wait_turn()
            for seq in range(1, 6):
                assert (await nodes.publish("n1")).first_seq == seq
            assert not failed, "publishes had to wait for it"
        assert failed
        assert nodes.loops["n1"].core.replica.leads


async def test_a_node_that_answers_late_takes_over_then(autojump_clock: MockClock) -> None:
    async with cluster(mute={"n3"}) as nodes, trio.open_nursery() as asking:
        asking.start_soon(nodes.logs["n1"].admin.transfer, "n3")
        await nodes.loops["n1"].wait_turn()
        assert (await nodes.publish("n1")).first_seq == 1
        nodes.mute.clear()
        nodes.loops["n1"].peer_link_changed("n3", True)  # on a new link, all that still holds is said again
        await nodes.until_led_by("n3")


@asynccontextmanager
async def preferring(wishes: dict[str, bool]) -> AsyncIterator[ThreeNodes]:
    """Three nodes, of which some are preferred. One that is not in ``wishes`` is a stranger to the others."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leadership, "HEALTHY_S", WHOLE_S)
        patch.setattr(leadership, "PREFERENCE_CHECK_S", 0.1)
        async with cluster(mute=set()) as nodes, trio.open_nursery() as tasks:
            for name in NAMES:
                tasks.start_soon(leadership.return_to_preferred, nodes.loops[name], nodes.logs[name].admin, wishes.get)
            yield nodes
            tasks.cancel_scope.cancel()


async def test_a_preferred_node_leads_once_it_has_been_well_for_long_enough(autojump_clock: MockClock) -> None:
    async with preferring({"n1": False, "n2": False, "n3": True}) as nodes:
        began = trio.current_time()
        await nodes.until_led_by("n3")
        assert WHOLE_S <= trio.current_time() - began <= WHOLE_S + 1


@pytest.mark.parametrize("wishes", [{"n2": True, "n3": True}, {"n2": True}], ids=["preferred", "unknown"])
async def test_leadership_waits_for_every_node_that_may_be_preferred(
    wishes: dict[str, bool], autojump_clock: MockClock
) -> None:
    async with preferring({"n1": False, **wishes}) as nodes:
        nodes.mute, nodes.deaf = {"n3"}, {"n3"}
        await trio.sleep(2 * WHOLE_S)
        assert nodes.loops["n1"].core.replica.leads
        nodes.mute, nodes.deaf = set(), set()
        wishes["n3"] = True
        began = trio.current_time()
        while nodes.loops["n1"].core.replica.leads:
            await nodes.loops["n1"].wait_turn()
        assert trio.current_time() - began >= WHOLE_S


async def test_preferred_nodes_do_not_take_leadership_from_each_other(autojump_clock: MockClock) -> None:
    async with preferring({"n1": True, "n2": True, "n3": False}) as nodes:
        await trio.sleep(3 * WHOLE_S)
        assert nodes.loops["n1"].core.replica.leads
