"""Hypothesis decides what happens to a cluster, and when. Every step is checked, and a failure shrinks to a few steps.

The simulator draws whole schedules from seeds. Here the schedule itself is the example, so a failure is a short list of
rules.
"""

from __future__ import annotations

import random

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from simulator import campaign  # noqa: F401  # registers the defects
from simulator.defects import DEFECTS
from simulator.history import Violation
from simulator.plan import Plan
from simulator.world import World

from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.raft.election import ElectionTiming

NODES = st.integers(1, 5).map(lambda number: f"n{number}")
ELECTION_S = 0.3


@pytest.fixture(autouse=True)
def restore_known_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each simulated node sets the level that it knows, which other tests must not inherit."""
    monkeypatch.setattr(FeatureLevel, "KNOWN", FeatureLevel.KNOWN)


class Cluster(RuleBasedStateMachine):
    """A `World` without faults of its own, because the rules cause them."""

    world: World | None = None

    @initialize(nodes=st.sampled_from((1, 3, 3, 5)), seed=st.integers(0, 1 << 20), checkpoint=st.sampled_from((1, 16)))
    def begin(self, nodes: int, seed: int, checkpoint: int) -> None:
        plan = Plan(seed, nodes, ElectionTiming(heartbeat_s=ELECTION_S / 10, election_timeout_s=ELECTION_S))
        plan.batches = 1_000
        plan.pause_between_batches_s = 1e9  # only a rule makes batches
        plan.producers, plan.subscribers = 2, 1
        plan.checkpoint_entries = checkpoint
        self.world = World(plan, random.Random(seed))
        self.world.start()
        self.tick(2.0)

    @rule(share=st.sampled_from((0.02, 0.1, 0.5, 1.0, 3.0)))
    def tick(self, share: float) -> None:
        """Lets time pass, in election timeouts."""
        self.world.env.scheduler.run_until(self.world.env.scheduler.now + share * ELECTION_S)

    @rule(producer=st.integers(0, 1), batches=st.integers(1, 5))
    def publish(self, producer: int, batches: int) -> None:
        for _ in range(batches):
            self.world.clients.producers[producer].make()

    @rule(name=NODES, power=st.booleans())
    def kill(self, name: str, power: bool) -> None:
        if name in self.world.cluster.nodes:
            self.world.cluster.nodes[name].die("by rule", power=power)

    @rule(name=NODES, steps=st.integers(1, 12))
    def kill_in_some_steps(self, name: str, steps: int) -> None:
        if name in self.world.cluster.nodes:
            self.world.cluster.nodes[name].crash_countdown = steps

    @rule(name=NODES)
    def restart(self, name: str) -> None:
        if name in self.world.cluster.nodes:
            self.world.cluster.nodes[name].start()

    @rule(name=NODES, stopped=st.booleans())
    def pause_or_resume(self, name: str, stopped: bool) -> None:
        if name in self.world.cluster.nodes:
            node = self.world.cluster.nodes[name]
            (node.pause if stopped else node.resume)()

    @rule(left=st.sets(NODES, min_size=1, max_size=3), one_way=st.booleans())
    def partition(self, left: set[str], one_way: bool) -> None:
        node_names = set(self.world.env.node_names)
        cut = {(a, b) for a in left & node_names for b in node_names - left}
        self.world.cluster.network.set_cut(cut if one_way else cut | {(b, a) for a, b in cut}, cut=True)

    @rule(batches=st.integers(1, 4), share=st.sampled_from((0.1, 1.2, 2.5)))
    def leader_alone(self, batches: int, share: float) -> None:
        """Cuts the leader off from all other nodes, but not from its clients, for a while."""
        for node in self.world.cluster.nodes.values():
            if node.runs and node.core.replica.leads:
                others = set(self.world.env.node_names) - {node.name}
                self.world.cluster.network.set_cut(
                    {(node.name, b) for b in others} | {(a, node.name) for a in others}, cut=True
                )
                self.publish(0, batches)
                self.publish(1, batches)
                self.tick(share)
                return

    @rule()
    def client_loses_its_node(self) -> None:
        """Loses the answers on their way, so that the producer sends again."""
        for node in self.world.cluster.nodes.values():
            for connection in [*node.sessions.sessions]:
                connection.broken()

    @precondition(lambda self: self.world is not None and self.world.cluster.network.cut)
    @rule()
    def repair(self) -> None:
        self.world.cluster.network.set_cut(set(self.world.cluster.network.cut), cut=False)

    @rule(name=NODES)
    def transfer(self, name: str) -> None:
        for node in self.world.cluster.nodes.values():
            if node.runs and node.core.replica.leads and name in node.core.replica.guard.peers:
                node.run(node.core.replica.transfer, name, node.now)
                node.run(node.wake)

    @rule(name=NODES, full=st.booleans())
    def disk(self, name: str, full: bool) -> None:
        if name in self.world.cluster.nodes:
            self.world.cluster.nodes[name].disk.full = full

    @invariant()
    def no_two_leaders_share_a_term(self) -> None:
        if self.world is not None:
            led = [
                node.core.replica
                for node in self.world.cluster.nodes.values()
                if node.alive and node.core.replica.leads
            ]
            assert len({replica.engine.term for replica in led}) == len(led)

    def teardown(self) -> None:
        """Heals the cluster, which must then finish everything. Every other property was checked at each step."""
        if self.world is not None:
            try:
                self.world.finish()
            finally:
                self.world.cluster.close()


QUICK = settings(max_examples=25, stateful_step_count=25, deadline=None, suppress_health_check=list(HealthCheck))
Cluster.TestCase.settings = QUICK
TestCluster = Cluster.TestCase


@pytest.mark.parametrize(
    ("name", "examples"),
    [("acknowledges_appended", 10), ("answers_before_sync", 10), ("vote_not_persisted", 10), ("no_deduplication", 200)],
)
def test_the_machine_finds_what_is_planted(name: str, examples: int) -> None:
    """Otherwise it would prove nothing."""
    own = settings(
        QUICK,
        max_examples=examples,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        report_multiple_bugs=False,
    )
    with DEFECTS[name].plant(), pytest.raises(Violation) as raised:
        run_state_machine_as_test(Cluster, settings=own)
    assert DEFECTS[name].is_caught_by(raised.value), raised.value
