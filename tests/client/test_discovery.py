"""A client remembers a bounded number of servers: those that are of use, and always those that the user named."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import anyio
import pytest
import trio
from client.loopback import PATIENT, QUICK, Loopback
from msgspec import structs
from support.client.scenarios import connect, go
from support.name_server import NameServer
from support.ports import dead_address, free_port
from trio.testing import MockClock

import lanyinglog.sync
from lanyinglog.client.logs import Logs
from lanyinglog.client.network import dialling, leader_search, node_table
from lanyinglog.client.network.cluster_pin import ClusterPin
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.node_table import SERVERS_MAX, FailedServers
from lanyinglog.client.timing import Timing
from lanyinglog.format.lineage import Era
from lanyinglog.format.routes import LogRoute, Routes
from lanyinglog.net.address import Address


def at(port: int) -> Address:
    return Address("127.0.0.1", port)


def learn(servers: Servers, *ports: int) -> None:
    for port in ports:
        assert servers.nodes.learn(f"127.0.0.1:{port}") == at(port)


async def tried(servers: Servers, *ports: int, up: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Try each of ``ports`` in this order, where all of them are ``up``, or none is."""

    async def open_conn(address: Address, *_: object, **__: object) -> Any:
        if not up:
            raise ConnectionLost(f"{address} can't be reached")
        return SimpleNamespace(welcome=SimpleNamespace(leader_client=None, cluster="c", lineage=()))

    monkeypatch.setattr(NodeConnection, "open", open_conn)
    for port in ports:
        await servers.try_open(at(port))


def test_those_that_failed_longest_make_capacity_then_untried_ones_and_last_those_that_were_reached(
    backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_table, "SERVERS_MAX", 6)

    async def main() -> None:
        servers = Servers([at(1)], log="main", timing=QUICK)
        learn(servers, 2, 3, 4, 5, 6)  # nobody tries 5
        servers.nodes.leader = at(4)
        await tried(servers, 4, 6, up=True, monkeypatch=monkeypatch)
        await tried(servers, 1, 2, 3, up=False, monkeypatch=monkeypatch)
        await tried(servers, 2, up=True, monkeypatch=monkeypatch)
        await tried(servers, 1, 2, 3, up=False, monkeypatch=monkeypatch)  # 2 has failed for less time than 3
        gone = []
        for port in range(11, 16):
            before = set(servers.nodes.addresses)
            learn(servers, port)
            await tried(servers, port, up=True, monkeypatch=monkeypatch)
            gone += [address.port for address in before - set(servers.nodes.addresses)]
        assert gone == [3, 2, 5, 6, 11], "the user named 1, and 4 leads"
        assert [address.port for address in servers.nodes.addresses] == [1, 4, 12, 13, 14, 15]

    go(backend, main)


def test_a_reader_of_a_new_log_waits_for_a_server_that_knows_its_era(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its position would have no era otherwise, and so would fit a later log of that name."""
    route, eras = LogRoute("quotes", "0" * 16, ("quotes.>",)), (Era(7, 1),)
    lineages, closed = [(), (), (), eras], []

    async def open_conn(address: Address, *_: object, **__: object) -> Any:
        async def aclose() -> None:
            closed.append(address.port)

        welcome = SimpleNamespace(leader_client=None, cluster="c", node="n1", lineage=lineages.pop(0), log_id=route.id)
        return SimpleNamespace(address=address, welcome=welcome, aclose=aclose)

    async def main() -> None:
        logs = Logs(Servers([at(1)], log="main", timing=Timing()))
        logs.routes = Routes([route], 1)
        servers = logs.servers("quotes")
        servers.follow(route, {"n1": str(at(2)), "n2": str(at(3))})
        assert (await servers.open_any(FailedServers())).welcome.lineage == eras
        assert len(closed) == 3 and set(closed) == {2, 3}

    monkeypatch.setattr(NodeConnection, "open", open_conn)
    trio.run(main, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize(("reachable", "tried"), [("n1:8420", 1), ("127.0.0.1:8460", 2)], ids=["inside", "outside"])
def test_a_log_is_sought_at_forwarded_ports_only_if_no_advertised_one_answers(
    reachable: str, tried: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    route, dialled = SimpleNamespace(id="a", port_offset=1000), set()

    async def open_conn(address: Address, *_: object, **__: object) -> Any:
        dialled.add(address)
        if str(address) != reachable:
            raise ConnectionLost("unknown host")
        welcome = SimpleNamespace(leader_client=None, cluster="c", lineage=(), log_id=route.id)
        return SimpleNamespace(address=address, welcome=welcome)

    async def main() -> None:
        servers = Logs(Servers([at(7460)], log="main", timing=Timing())).servers("quotes")
        servers.follow(route, {"n1": "n1:8420"})
        monkeypatch.setattr(leader_search.LeaderSearch, "_leads_at_once", AsyncMock(return_value=True))
        with trio.fail_after(60):
            assert str((await Servers._find_leader(servers, leader_search.HeadStart())).address) == reachable
        assert len(dialled) == tried

    monkeypatch.setattr(NodeConnection, "open", open_conn)
    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_a_slow_server_gets_more_time_until_it_answers(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise clients that give it up and come back keep it slow: a cluster once took no message for 88 s."""
    limits_s = []

    async def open_conn(address: Address, timing: Timing, *_: object, **__: object) -> Any:
        limits_s.append(timing.connect_s)
        if timing.connect_s <= 2 * QUICK.connect_s:
            raise ConnectionLost(f"{address} did not answer")
        return SimpleNamespace(welcome=SimpleNamespace(leader_client=None, cluster="c", lineage=()))

    async def main() -> None:
        servers = Servers([at(1), at(2)], log="main", timing=QUICK)
        monkeypatch.setattr(NodeConnection, "open", open_conn)
        is_reached = [await servers.try_open(at(port)) is not None for port in (1, 1, 1, 1, 2)]
        assert is_reached == [False, False, True, False, False]
        assert limits_s == [factor * QUICK.connect_s for factor in (1, 2, 4, 1, 1)]

    go(backend, main)


def test_a_slow_name_server_keeps_no_client_away(
    cluster: Loopback, backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the first of two is dead, each name takes five seconds."""
    NameServer(monkeypatch, n1=["127.0.0.1"]).delay(monkeypatch, 0.6)

    async def main() -> None:
        port = cluster.servers[0].rpartition(":")[2]
        async with lanyinglog.connect(f"n1.example:{port}", timeout=5, timing=replace(QUICK, connect_s=0.1)) as client:
            await client.publish("a", b"")

    go(backend, main)


def test_a_thousand_connections_are_opened_a_few_at_a_time(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Side by side they all took too long, and were begun again. If the server is gone, nobody waits for his turn."""
    opening, most = 0, 0

    async def open_conn(address: Address, *_: object, **__: object) -> Any:
        nonlocal opening, most
        opening += 1
        most = max(most, opening)
        await anyio.sleep(0.001)
        opening -= 1
        if address == at(2):
            raise ConnectionLost(f"{address} can't be reached")
        return SimpleNamespace(welcome=SimpleNamespace(leader_client=None, cluster="c", lineage=()))

    async def main() -> None:
        servers, conns = Servers([at(1), at(2)], log="main", timing=QUICK), []

        async def try_open(port: int) -> None:
            conns.append(await servers.try_open(at(port)))

        monkeypatch.setattr(NodeConnection, "open", open_conn)
        for port in (1, 2):
            async with anyio.create_task_group() as tasks:
                for _ in range(1_000):
                    tasks.start_soon(try_open, port)
        assert [conn is None for conn in conns] == [False] * 1_000 + [True] * 1_000

    go(backend, main)
    assert most == dialling.CONNECTING_MAX


def test_servers_that_are_gone_are_seldom_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    tries = []

    async def open_conn(address: Address, *_: object, **__: object) -> Any:
        tries.append(address)
        raise ConnectionLost(f"{address} can't be reached")

    async def main() -> None:
        with trio.move_on_after(100):
            await Servers([at(1)], log="main", timing=Timing()).open_leader()

    monkeypatch.setattr(NodeConnection, "open", open_conn)
    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert 100 <= len(tries) <= 210


def test_a_client_keeps_to_one_cluster(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user named nodes of two clusters. A message that one has stored must not be sent to the other again."""
    closed = []

    async def open_conn(address: Address, *_: object, **__: object) -> Any:
        async def aclose() -> None:
            closed.append(address.port)

        welcome = SimpleNamespace(leader_client=None, lineage=(), cluster="orders" if address.port < 3 else "billing")
        return SimpleNamespace(welcome=welcome, aclose=aclose)

    async def main() -> None:
        servers = Servers([at(1), at(2), at(3)], log="main", timing=QUICK)
        monkeypatch.setattr(NodeConnection, "open", open_conn)
        assert [await servers.try_open(at(port)) is not None for port in (1, 3, 2)] == [True, False, True]
        assert closed.pop() == 3 and not closed
        assert servers.nodes.explain() == "127.0.0.1:3 belongs to cluster billing, not to orders"

    go(backend, main)


def test_a_client_that_has_seen_a_takeover_refuses_the_ended_era() -> None:
    pin, old = ClusterPin(), (Era(1, 1),)
    lineages = [old, (*old, Era(2, 9)), old, (), (*old, Era(2, 9))]
    accepted = [pin.accepts(SimpleNamespace(cluster="orders", lineage=lineage)) for lineage in lineages]
    assert accepted == [True, True, False, True, True]


def test_a_nodes_own_client_refuses_another_log_of_the_same_name() -> None:
    pin, ours, theirs = ClusterPin(), (Era(1, 1),), (Era(7, 1),)
    pin.own_lineage = lambda: ours
    lineages = [theirs, (), ours, (*ours, Era(2, 9)), theirs]
    refused = [bool(pin.refusal(SimpleNamespace(cluster="orders", lineage=lineage))) for lineage in lineages]
    assert refused == [True, False, False, False, True]


def test_a_client_stays_with_the_first_of_two_takeovers() -> None:
    pin, ours, theirs = ClusterPin(), (Era(1, 1), Era(2, 9)), (Era(1, 1), Era(3, 9))
    lineages = [ours, theirs, (*theirs, Era(4, 12)), (*ours, Era(5, 12))]
    accepted = [pin.accepts(SimpleNamespace(cluster="orders", lineage=lineage)) for lineage in lineages]
    assert accepted == [True, False, False, True]


@pytest.mark.parametrize(
    ("port", "node", "cluster", "follows"),
    [
        pytest.param(1, "n1", "orders", True, id="restored again"),
        pytest.param(1, "n1", "orders-2", True, id="with a new name"),
        pytest.param(2, "n2", "orders", False, id="a takeover at a node of the ended era"),
        pytest.param(1, "n2", "orders", False, id="a takeover behind the same balancer"),
    ],
)
def test_a_client_follows_another_history_only_at_a_node_that_had_its_own(port, node, cluster, follows) -> None:
    pin = ClusterPin()

    def accepts(port: int, node: str, *later: Era, cluster: str = "orders") -> bool:
        return pin.accepts(SimpleNamespace(cluster=cluster, node=node, lineage=(Era(1, 1), *later)), at(port))

    assert accepts(2, "n2") and accepts(1, "n1", Era(2, 9)) and accepts(3, "n3", Era(2, 9))
    assert accepts(port, node, Era(3, 5), cluster=cluster) == follows
    assert accepts(3, "n3", Era(2, 9)) != follows


def test_what_the_user_named_is_never_forgotten() -> None:
    named = [at(port) for port in range(1, SERVERS_MAX + 1)]
    servers = Servers(named, log="main", timing=QUICK)
    assert servers.nodes.learn("127.0.0.1:100") is None
    assert list(servers.nodes.addresses) == named


async def asked(
    servers: Servers, refusals: FailedServers, *, down: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> int:
    """The port that is asked next if the servers ``down`` can't be reached. It is noted as a refusal, too."""

    async def open_conn(address: Address, *_: object, **__: object) -> Any:
        if address.port in down:
            raise ConnectionLost(f"{address} can't be reached")
        return SimpleNamespace(welcome=SimpleNamespace(leader_client=None, cluster="c", lineage=()), address=address)

    monkeypatch.setattr(NodeConnection, "open", open_conn)
    conn = await servers.open_any(refusals)
    refusals.note(conn.address)
    return conn.address.port


def test_a_server_that_refused_or_failed_is_asked_again_when_all_have(
    backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        servers, refusals = Servers([at(1), at(2)], log="main", timing=QUICK), FailedServers()
        learn(servers, 3, 4)
        order = [await asked(servers, refusals, down=(2,), monkeypatch=monkeypatch) for _ in range(3)]
        assert (order[0], set(order)) == (1, {1, 3, 4}), "the user named 1 and 2, which is down"
        again = [await asked(servers, refusals, down=(), monkeypatch=monkeypatch) for _ in range(8)]
        assert again[:4] == again[4:] and set(again) == {1, 2, 3, 4}, "in turn"
        assert [port for port in again[:4] if port != 2] == order
        refusals.clear()
        assert {await asked(servers, refusals, down=(), monkeypatch=monkeypatch) for _ in range(2)} == {1, 2}

    go(backend, main)


def test_refusals_of_servers_that_are_forgotten_are_forgotten() -> None:
    refusals = FailedServers()
    for port in (1, 2, 3, 1):
        refusals.note(at(port))
    assert refusals.ranks([at(1), at(3), at(4)]) == {at(1): 2, at(3): 1, at(4): 0}
    assert refusals.ranks([at(2)]) == {at(2): 0}


def test_a_client_that_knows_many_dead_servers_follows_the_leader_to_a_new_one(three: Loopback, backend: str) -> None:
    async def main() -> None:
        async with connect(three, 0, timeout=60) as client:
            port = free_port(nodes=1)  # no other test listens there
            for host in range(1, 70):
                assert client._servers.nodes.learn(f"127.0.0.{host}:{port}")
            three.lead(2)
            await client.publish("t", b"x")
            assert len(client._servers.nodes.addresses) == SERVERS_MAX

    go(backend, main)


def test_who_waits_for_an_answer_is_told_why_there_is_none(
    blocking_in_virtual_time: None, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(dialling, "SILENCE_S", 0.1)
    nobody = dead_address()
    with lanyinglog.sync.connect(nobody, timeout=0.5) as client, pytest.raises(lanyinglog.NotSent):
        client.publish("t", b"x")
    (said,) = caplog.messages
    assert "no server has answered yet" in said and nobody in said


def test_a_search_for_the_leader_goes_on_when_all_addresses_are_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are when a log is removed, and created again at other ports."""
    servers = Servers([at(1)], log="main", timing=Timing())

    async def open_patiently(address: Address, _: object) -> Any:
        if address == at(1):
            servers.nodes.forget_all()
            trio.lowlevel.current_trio_token().run_sync_soon(servers.nodes.learn, str(at(2)))
            return None
        return SimpleNamespace(address=address)

    monkeypatch.setattr(servers, "open_patiently", open_patiently)
    monkeypatch.setattr(leader_search.LeaderSearch, "_leads_at_once", AsyncMock(return_value=True))
    assert trio.run(servers.open_leader, clock=MockClock(autojump_threshold=0)).address == at(2)


def test_a_remembered_address_leads_no_new_client_to_another_cluster(
    cluster: Loopback, backend: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The name of a pod goes with it, and another cluster's pod may get its IP address."""
    dns, open_conn = NameServer(monkeypatch, n1=["127.0.0.1"]), NodeConnection.open
    address = Address("n1.example", int(cluster.servers[0].rpartition(":")[2]))

    async def is_accepted(name: str) -> bool:
        async def renamed(*arguments: Any, **options: Any) -> NodeConnection:
            conn = await open_conn(*arguments, **options)
            conn.welcome = structs.replace(conn.welcome, cluster=name)
            return conn

        monkeypatch.setattr(NodeConnection, "open", renamed)
        if conn := await Servers([address], log="main", timing=PATIENT).try_open(address):
            await conn.aclose()
        return conn is not None

    async def main() -> None:
        assert await is_accepted("shop")
        dns.names.clear()
        assert [await is_accepted(name) for name in ("staging", "staging", "shop")] == [False, False, True]
        dns.names["n1"] = ["127.0.0.1"]
        assert await is_accepted("staging")

    go(backend, main)
