"""The JavaScript client at nodes that pause, freeze or hold an election, in virtual time that begins at 1 s."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count
from typing import Any

import pytest
import trio
from client.loopback import loopback
from gateway.web_port import served
from msgspec import structs
from support.certificates import Authority
from support.client.scripted_nodes import WELCOME, error, says
from support.memory_service import MemoryLease, MemoryLogService
from web.node import needs_node, start
from web.virtual_clock import VirtualClock

from lanyinglog.errors import Outcome
from lanyinglog.format.lineage import Era
from lanyinglog.net.tls.context import server_context
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import Acked, Error, Pong, StatusReply, Subscribed
from lanyinglog.wire.requests import Hello, Ping, Publish, Status, Subscribe

pytestmark = needs_node
NEVER, FROM_THE_FAULT = (0.0, 0.0), (4.9, math.inf)
RECOVERED = ["connecting", "connected", "reconnecting silent", "connected", "closed"]
READ = "bad_request"
"""How a read ends that has reached a node."""


@pytest.fixture
def clock() -> Iterator[VirtualClock]:
    with loopback() as cluster:
        yield VirtualClock(cluster.serve)


@dataclass
class Node:
    """It leads and answers, except in the given periods."""

    clock: VirtualClock
    frozen: tuple[float, float] = NEVER
    following: tuple[float, float] = NEVER
    only_first_freezes: bool = False
    greeting_s: float = 0
    is_edge: bool = False

    def __post_init__(self) -> None:
        self.dialled_at: list[float] = []
        self.publishes = 0
        self.address = self.clock.serve(self._serve)

    async def _serve(self, stream: trio.SocketStream) -> None:
        freezes = not (self.only_first_freezes and self.dialled_at)
        self.dialled_at.append(self.clock.now)
        wire = Connection(ConnectionRole.NODE)
        await self.clock.sleep(self.greeting_s)
        async for chunk in stream:
            if freezes and self.clock.now >= self.frozen[0]:
                await self.clock.sleep(self.frozen[1] - self.clock.now)
            for request, message in wire.receive(chunk):
                if isinstance(message, Hello):
                    welcome = structs.replace(WELCOME, node=self.address, lineage=(Era(1, 1),), edge=self.is_edge)
                    await stream.send_all(wire.send(welcome, 0))
                else:
                    await self._work_on(message)
                    await stream.send_all(to_frame(self._answer(message), request))

    async def _work_on(self, message: WireMessage) -> None:
        """Holds up the connection before the answer."""

    def _answer(self, message: WireMessage) -> WireMessage:
        follows = self.following[0] <= self.clock.now < self.following[1]
        match message:
            case Status():
                role = "follower" if follows else "leader"
                return StatusReply({"role": role, "node": self.address, "client": self.address})
            case Publish() if follows:
                return Error("not_leader", Outcome.DEFINITE, "no leader is known")
            case Publish():
                self.publishes += 1
                return Acked(self.publishes, 1, 0)
            case Subscribe():
                return Subscribed(1, 0)
            case Ping():
                return Pong()
        return Error(READ, Outcome.DEFINITE, "this node has no tables")


def run(clock: VirtualClock | None, case: str, *addresses: str, **options: Any) -> dict[str, Any]:
    program = start("outages.mjs", case, json.dumps(options), *addresses, clock=clock)
    try:
        return json.loads(program.communicate(timeout=120)[0])
    finally:
        program.kill()


def soon_after(time: float) -> Any:
    return pytest.approx(time + 0.15, abs=0.151)


def test_a_node_that_has_only_paused_gets_no_write_twice(clock) -> None:
    node = Node(clock, frozen=(4.9, 9))
    seen = run(clock, "publish", node.address)
    assert (seen["result"], seen["states"], node.publishes) == (["done", soon_after(9)], RECOVERED, 2)


def test_a_dead_connection_is_replaced_with_one_handshake(clock) -> None:
    node = Node(clock, frozen=FROM_THE_FAULT, only_first_freezes=True)
    seen = run(clock, "publish", node.address)
    assert (seen["result"], seen["states"], len(node.dialled_at)) == (["done", soon_after(6.2)], RECOVERED, 2)


def test_a_client_stays_with_a_late_edge_but_leaves_it_as_soon_as_it_freezes(clock) -> None:
    published_to = []

    class LateEdge(Node):
        async def _work_on(self, message):
            if isinstance(message, Publish) and clock.now < 9:
                published_to.append(self)
                if len(published_to) == 4:
                    self.frozen = (9.9, math.inf)
                await clock.sleep(5)

    edges = [LateEdge(clock, is_edge=True).address for _ in range(3)]
    endings = run(clock, "publish again", *edges)["result"]
    assert endings == [["done", soon_after(9.6)], ["done", soon_after(11.2)]]


def test_a_client_leaves_an_edge_that_greets_but_stays_stalled(clock) -> None:
    stalled = []

    class StalledEdge(Node):
        async def _work_on(self, message):
            if isinstance(message, Publish) and (len(stalled) < 4 or stalled[-1] is self):
                stalled.append(self)
                await clock.sleep(1_000)

    edges = [StalledEdge(clock, is_edge=True).address for _ in range(3)]
    assert run(clock, "first", *edges)["result"][0] == "done"


@pytest.mark.parametrize("stalled_edges", [4, 8])
def test_a_client_tries_every_edge_before_it_waits_at_a_stalled_one(clock, stalled_edges) -> None:
    class StalledEdge(Node):
        async def _work_on(self, message):
            if isinstance(message, Publish):
                await clock.sleep(1_000)

    stalled = [StalledEdge(clock, is_edge=True).address for _ in range(stalled_edges)]
    healthy = Node(clock, is_edge=True).address
    outcome, ended_at = run(clock, "first in order", *stalled, healthy)["result"]
    assert outcome == "done"
    assert ended_at < 1 + 1.6 * stalled_edges, "each costs one silence, and the publisher's backoff"


def test_a_client_at_a_late_edge_tries_the_others_again(clock) -> None:
    used = []

    class LateEdge(Node):
        async def _work_on(self, message):
            if isinstance(message, Publish) and (clock.now < 16 or used[-1] is self):
                used.append(self)
                await clock.sleep(5)

    edges = [LateEdge(clock, is_edge=True).address for _ in range(3)]
    assert run(clock, "publish often", *edges)["result"] < 16 + 20 + 5


@pytest.mark.parametrize("greeting_s", [0.1, 0.6])
@pytest.mark.parametrize("near_edges", [1, 2])
@pytest.mark.parametrize("fails_after_s", [0.5, 1_000], ids=["error", "silence"])
def test_a_client_leaves_stalled_edges_that_greet_sooner_than_a_healthy_one(
    clock, fails_after_s, near_edges, greeting_s
) -> None:
    class StalledEdge(Node):
        async def _work_on(self, message):
            if isinstance(message, Publish):
                self.publishes += 1
                await clock.sleep(fails_after_s)

        def _answer(self, message):
            if isinstance(message, Publish):
                return Error("outcome_unknown", Outcome.UNKNOWN, "the leader was lost before it answered")
            return super()._answer(message)

    near = [StalledEdge(clock, is_edge=True) for _ in range(near_edges)]
    distant = Node(clock, is_edge=True, greeting_s=greeting_s)
    assert run(clock, "first in order", *(edge.address for edge in near), distant.address)["result"][0] == "done"
    assert max(edge.publishes for edge in near) == 1


def test_new_clients_spread_over_edges_at_different_distances(clock) -> None:
    near, distant = Node(clock, is_edge=True), Node(clock, is_edge=True, greeting_s=0.2)
    run(clock, "many clients", near.address, distant.address)
    assert near.publishes + distant.publishes == 40
    assert min(near.publishes, distant.publishes) > 0


def test_a_frozen_edge_fails_only_one_call_with_a_short_timeout(clock) -> None:
    frozen, healthy = Node(clock, is_edge=True, frozen=(0, math.inf)), Node(clock, is_edge=True)
    endings = run(clock, "hurried in order", frozen.address, healthy.address)["result"]
    assert [code for code, _ in endings] == ["not_sent", "done"]


def test_each_of_many_dead_connections_costs_one_wait(clock) -> None:
    attempts = count(1)

    class LossyNode(Node):
        async def _work_on(self, message):
            if isinstance(message, Publish):
                await clock.sleep(1_000 if next(attempts) % 7 == 0 else 0.5)

    assert run(clock, "publish often", LossyNode(clock).address)["result"] == soon_after(1 + 30 * 0.5 + 4 * 1.2)


def test_the_connection_to_a_follower_is_kept_until_it_has_won_the_election(clock) -> None:
    old, new = Node(clock, frozen=FROM_THE_FAULT), Node(clock, following=(0, 8))
    assert run(clock, "publish", old.address, new.address)["result"] == ["done", soon_after(8)]
    assert len([at for at in new.dialled_at if at > 5]) == 1


def test_frozen_nodes_do_not_delay_the_search_for_the_leader(clock) -> None:
    frozen = [Node(clock, frozen=(0, math.inf)).address for _ in range(4)]
    assert run(clock, "first", *frozen, Node(clock).address)["result"] == ["done", soon_after(1)]


def test_an_overdue_handshake_is_used_when_it_ends(clock) -> None:
    assert run(clock, "first", Node(clock, greeting_s=5).address)["result"] == ["done", soon_after(6)]


def test_a_silent_connection_gets_no_new_write(clock) -> None:
    endings = run(clock, "unsent", Node(clock, frozen=FROM_THE_FAULT).address)["result"]
    assert [code for code, _ in endings] == ["outcome_unknown", "not_sent"]


@pytest.mark.parametrize(("case", "fails_at"), [("subscribe", 4.75 + 1.35 + 3), ("read", 5 + 3)])
def test_a_kept_connection_extends_neither_a_timeout_nor_the_program(clock, case, fails_at) -> None:
    seen = run(clock, case, Node(clock, frozen=FROM_THE_FAULT).address)
    assert seen["result"] == ["unavailable", soon_after(fails_at)]
    assert seen["ended_at"] < fails_at + 3
    assert seen["states"] == ["connecting", "connected", "reconnecting silent", "idle"]


@pytest.mark.parametrize(
    ("fault", "begun", "read"), [("frozen", "outcome_unknown", "unavailable"), ("following", "not_sent", READ)]
)
def test_new_calls_fail_fast_until_the_client_has_noticed_the_recovery(clock, fault, begun, read) -> None:
    seen = run(clock, "fail fast", Node(clock, **{fault: (4.9, 22)}).address, failFastAfter=3)
    expected = [(begun, 7), ("not_sent", 11), (read, 11), ("done", 24), (READ, 24)]
    assert seen["result"] == [[code, soon_after(at)] for code, at in expected]
    assert [state.split()[0] for state in seen["states"][:4]] == [
        "connecting",
        "connected",
        "reconnecting",
        "connected",
    ]


def test_an_idle_connection_for_large_requests_does_not_delay_failing_fast(clock) -> None:
    node = Node(clock, following=FROM_THE_FAULT)
    seen = run(clock, "fail fast after a large request", node.address, failFastAfter=3)
    assert seen["result"] == ["not_sent", soon_after(9)]


def test_no_call_fails_fast_while_an_open_connection_can_serve_it(clock) -> None:
    class FullNode(Node):
        async def _serve(self, stream):
            if len(self.dialled_at) < 2:
                await super()._serve(stream)

    seen = run(clock, "no further connection", FullNode(clock).address, failFastAfter=3)
    assert seen["result"] == ["unavailable", "done", READ]


def test_a_client_is_not_connected_while_its_short_calls_fail(clock) -> None:
    names = run(clock, "short calls", Node(clock, frozen=FROM_THE_FAULT).address)["result"]
    assert "connected" not in names[1:], "the first call ends before the node counts as silent"


def test_a_refused_token_shows_in_the_state(clock) -> None:
    seen = run(clock, "first", clock.serve(says(error("bad_token"), then_close=True)), token="a.b.c")
    assert (seen["result"][0], seen["states"]) == ("bad_token", ["connecting", "unauthorized unauthorized", "closed"])


def test_a_node_that_closes_after_the_handshake_of_tls_has_refused_the_certificate(clock, tmp_path) -> None:
    issued = Authority(tmp_path).issue("node", "127.0.0.1")

    async def serve(stream: trio.SocketStream) -> None:
        await trio.SSLStream(stream, server_context(issued), server_side=True).do_handshake()

    seen = run(clock, "first", clock.serve(serve), tls={"ca": issued.ca.read_text()}, timeout=2)
    assert (seen["result"][0], seen["states"]) == ("not_sent", ["connecting", "unauthorized no_welcome", "closed"])


def test_listeners_are_independent_and_a_further_connection_is_no_change(clock) -> None:
    assert run(clock, "listeners", Node(clock).address)["result"] == [True] * 3


def test_concurrent_named_publishes_share_one_connection(clock) -> None:
    node = Node(clock)
    assert (run(None, "once", node.address)["result"], len(node.dialled_at)) == (60, 1)


def test_an_idle_client_wakes_only_to_ping(clock) -> None:
    assert run(clock, "idle", Node(clock).address)["result"] == 4


@pytest.mark.trio
async def test_silent_sockets_of_a_mini_program_make_room_for_their_spares() -> None:
    service = MemoryLogService()
    service.led = MemoryLease()
    async with served(service) as address:
        seen = await trio.to_thread.run_sync(run, None, "no free socket", f"ws://{address[0]}:{address[1]}")
    assert (seen["result"], service.last_seq) == (4, 8)
