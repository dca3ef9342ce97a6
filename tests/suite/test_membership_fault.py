"""The fault ``members`` retries until the change is committed, and never runs while a replica is damaged."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest
from simulated_machine import simulated_machine
from suite import scenarios
from suite.faults import membership as fault
from suite.liveness import STANDSTILL_S, Stall
from suite.nemesis import FaultSpec, Nemesis, Skipped
from suite.network import Network
from suite.topology import plan

import lanyinglog
from lanyinglog.errors import Unavailable

SPEC = FaultSpec(1, 0.0, 1.0, "members", "follower", seed=1)


class FakeCluster:
    """Three members, of which n1 leads, and a spare node. It remembers what the fault did."""

    def __init__(self) -> None:
        addresses = SimpleNamespace(client=("h", 1), peer=("h", 2))
        *members, spare = [
            SimpleNamespace(name=f"n{i}", addresses=addresses, running=True, may_exit=False, is_joining=False)
            for i in range(1, 5)
        ]
        self.nodes = {node.name: node for node in members}
        self.spares = [spare]
        self.removed: list[str] = []
        self.standstill_s, self.stalls = STANDSTILL_S, list[Stall]()
        self.looks, self.behind = 0, 0

    def statuses(self) -> dict[str, dict[str, Any]]:
        """The log grows all the time. n4 begins ``behind`` entries back, and gains one at each look."""
        self.looks += 1
        leader = {"role": "leader", "commit": 1_000 + 10 * self.looks, "peers": {}}
        applied = 1_000 + 10 * self.looks - max(0, self.behind - self.looks)
        return {"n1": leader, "n4": leader | {"role": "learner", "applied": applied}}

    @property
    def names(self) -> list[str]:
        return list(self.nodes)

    def leader(self) -> str:
        return "n1"

    def add_node(self) -> Any:
        if not self.spares:
            return None
        node = self.spares.pop()
        node.is_joining = True
        self.nodes[node.name] = node
        return node

    def remove_node(self, name: str) -> None:
        del self.nodes[name]
        self.removed.append(name)


def test_the_followers_are_all_but_the_leader_or_nobody_if_one_is_reserved() -> None:
    nemesis = Nemesis(cast(Any, FakeCluster()), cast(Network, None), epoch_ns=0)
    spec = FaultSpec(1, 0.0, 1.0, "power", "followers", seed=1)
    with nemesis.reserve(spec) as nodes:
        assert nodes == ["n2", "n3"]
        with pytest.raises(Skipped), nemesis.reserve(spec):
            pass


class FakeClient:
    """A client that changes the members. Each kind of request is refused ``refusals`` times first."""

    def __init__(self, refusals: int, *, late_votes: int = 1) -> None:
        self.members = {name: {"votes": True} for name in ("n1", "n2", "n3")}
        self.refusals = {"add": refusals, "remove": refusals}
        self.late_votes = late_votes

    async def __aenter__(self) -> FakeClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def add_member(self, name: str, _peer: str) -> dict[str, Any]:
        self._refuse("add")
        if name in self.members:
            self.late_votes -= 1
        self.members[name] = {"votes": self.late_votes <= 0}
        return {"members": dict(self.members)}

    async def remove_member(self, name: str) -> dict[str, Any]:
        assert all(one["votes"] for one in self.members.values()), "the newcomer did not count yet"
        self._refuse("remove")
        self.members.pop(name, None)
        return {"members": dict(self.members)}

    def _refuse(self, kind: str) -> None:
        if self.refusals[kind]:
            self.refusals[kind] -= 1
            raise Unavailable("nobody leads")


@pytest.fixture
def nemesis() -> Nemesis:
    return Nemesis(cast(Any, FakeCluster()), cast(Network, None), epoch_ns=0)


@pytest.fixture
def served(monkeypatch: pytest.MonkeyPatch) -> Callable[[FakeClient], None]:
    simulated_machine(monkeypatch)

    def serve(client: FakeClient) -> None:
        monkeypatch.setattr(lanyinglog, "connect", lambda *_a, **_k: client)

    return serve


@pytest.mark.parametrize("refusals", [0, 3])
def test_a_node_joins_and_one_leaves_whatever_is_refused(
    nemesis: Nemesis, served: Callable[[FakeClient], None], refusals: int
) -> None:
    client = FakeClient(refusals, late_votes=2)
    served(client)
    fault.inject(nemesis, SPEC)
    (event,) = nemesis.faults
    (gone,) = nemesis.cluster.removed  # type: ignore[attr-defined]
    assert gone in ("n2", "n3") and gone not in client.members
    assert client.members["n4"] == {"votes": True}
    assert nemesis.cluster.nodes["n4"].is_joining is False
    assert event.description == f"n4 joins, and the follower {gone} leaves"
    assert not nemesis.cluster.stalls and not nemesis.damage_lock.locked()


def test_a_new_node_may_take_minutes_to_catch_up(nemesis: Nemesis, served: Callable[[FakeClient], None]) -> None:
    served(FakeClient(0, late_votes=300))
    nemesis.cluster.behind = 300  # type: ignore[attr-defined]
    fault.inject(nemesis, SPEC)
    assert nemesis.cluster.removed and not nemesis.cluster.stalls  # type: ignore[attr-defined]


@pytest.mark.parametrize("is_starved", [False, True])
@pytest.mark.parametrize("stuck", ["add", "vote", "remove"])
def test_a_change_that_stands_still_is_a_violation_unless_a_node_is_starved_and_nobody_is_removed(
    nemesis: Nemesis,
    served: Callable[[FakeClient], None],
    monkeypatch: pytest.MonkeyPatch,
    stuck: str,
    is_starved: bool,
) -> None:
    simulated_machine(monkeypatch, starved_share=0.6 * is_starved)
    nemesis.cluster.standstill_s = 10
    client = FakeClient(0, late_votes=1_000_000 if stuck == "vote" else 1)
    client.refusals[stuck] = 1_000_000
    served(client)
    fault.inject(nemesis, SPEC)
    (stall,) = nemesis.cluster.stalls
    assert stall.is_violation != is_starved and ("n4" in stall.description) == (stuck != "remove")
    assert not nemesis.cluster.removed  # type: ignore[attr-defined]
    assert not nemesis.damage_lock.locked()


def test_without_a_name_for_a_new_node_nothing_happens(nemesis: Nemesis) -> None:
    nemesis.cluster.add_node()
    with pytest.raises(Skipped):
        fault.inject(nemesis, SPEC)
    assert not nemesis.faults and not nemesis.damage_lock.locked()


def test_no_copy_may_be_damaged_while_members_change(nemesis: Nemesis) -> None:
    nemesis.acquire_damage_lock()
    with pytest.raises(Skipped):
        fault.inject(nemesis, SPEC)
    assert "n4" not in nemesis.cluster.nodes


@pytest.mark.parametrize("isolated", [True, False])
def test_every_route_between_nodes_has_its_own_proxy_port(isolated: bool) -> None:
    topology, links = plan(["n1", "n2", "n3"], isolated=isolated)
    peers = {addresses.node: addresses.peer for addresses in topology}
    dialled = [(proxy, peers[other]) for addresses in topology for other, proxy in addresses.proxies.items()]
    clients = {addresses.node: addresses.client for addresses in topology}
    dialled += [(proxy, clients[other]) for one in topology for other, proxy in one.request_proxies.items()]
    assert len(dialled) == 12
    assert [(link.listen, link.target) for link in links if link.listen in dict(dialled)] == dialled
    listened = [addresses.peer for addresses in topology] + [addresses.client for addresses in topology]
    assert len({*listened, *(link.listen for link in links)}) == len(listened) + len(links)


def test_a_scenario_says_which_faults_it_is_made_of() -> None:
    assert scenarios.faults_of("members-under-fire") == {"members", "kill", "partition"}
