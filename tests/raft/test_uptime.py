"""The engine's own timers, which are switched off by long timeouts, never fire."""

import pytest
from raft.cluster import Cluster

YEAR_S = 365 * 86_400


@pytest.mark.parametrize("years", [10, 1_000])
def test_a_cluster_commits_after_years_of_uptime(years):
    cluster = Cluster(3)
    cluster.elect("n1")
    cluster.propose("n1", b"one", b"two")
    cluster.tick(1)
    cluster.now += years * YEAR_S
    cluster.tick(10)
    cluster.propose(cluster.leader, b"three")
    cluster.tick(1)
    for node in cluster.nodes.values():
        assert (node.commands()[-1], node.commit) == (b"three", node.last_index)
