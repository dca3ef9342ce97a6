"""Pre-votes, reads and leases need more than half of the voters, in clusters of odd and even sizes."""

import pytest
from raft.cluster import ELECTION_S, HEARTBEAT_S, Cluster

from lanyinglog.raft.engine_guard import Diverged
from lanyinglog.raft.lease import OPEN_SHARE, SURE_SHARE, LeaderLease
from lanyinglog.raft.messages import Append, PreVote, Vote
from lanyinglog.raft.read_index import ReadIndex, Witness

partitions = pytest.mark.parametrize(
    ("size", "reached", "is_majority"),
    [(2, 1, False), (3, 1, False), (3, 2, True), (4, 2, False), (4, 3, True), (5, 2, False), (5, 3, True)],
)


def led_by_n1(size=3):
    cluster = Cluster(size)
    cluster.elect("n1")
    return cluster


@partitions
def test_only_a_majority_starts_an_election(size, reached, is_majority):
    cluster = Cluster(size)
    election = cluster["n1"].replica.election
    asked = election.ask(cluster.now)
    for name in cluster.names[1:reached]:
        election.count(name, PreVote(asked.term, asked.next_term, True))
    for name in cluster.names[reached:]:  # late answers to an earlier pre-vote
        election.count(name, PreVote(asked.term, asked.next_term - 1, True))
    assert election.wins() == is_majority


@partitions
def test_only_a_majority_confirms_a_read(size, reached, is_majority):
    cluster = led_by_n1(size)
    cluster.isolate(*cluster.names[:reached])
    read = ReadIndex(cluster["n1"].replica)
    cluster.settle()
    assert read.is_known == is_majority


@pytest.mark.parametrize(("size", "is_enough"), [(2, True), (3, True), (4, False), (5, False)])
def test_a_follower_that_asks_counts_once_towards_the_majority(size, is_enough):
    cluster = led_by_n1(size)
    cluster.isolate("n1")
    assert ReadIndex(cluster["n1"].replica, Witness.of(cluster["n2"].replica)).is_known == is_enough


@pytest.mark.parametrize(("node", "terms_later"), [("n2", 1), ("n2", -1), ("n1", 0), ("stranger", 0)])
def test_an_asker_of_another_term_or_without_a_vote_of_its_own_does_not_count(node, terms_later):
    cluster = led_by_n1()
    cluster.isolate("n1")
    read = ReadIndex(cluster["n1"].replica, Witness(node, cluster["n1"].term + terms_later))
    cluster.settle()
    assert not read.is_known


def test_a_node_that_may_have_forgotten_a_term_names_none():
    replica = led_by_n1()["n2"].replica
    replica._begin_joining({"n1"}, fresh=False, has_existed=True)
    assert Witness.of(replica) is None


@partitions
def test_only_a_majority_renews_a_lease(size, reached, is_majority):
    cluster = led_by_n1(size)
    lease = LeaderLease(cluster["n1"].replica)
    cluster.tick(OPEN_SHARE * ELECTION_S + HEARTBEAT_S)
    assert lease.is_sure(cluster.now)
    cluster.isolate(*cluster.names[:reached])
    cluster.tick(SURE_SHARE * ELECTION_S + HEARTBEAT_S)
    assert lease.lasts and lease.is_sure(cluster.now) == is_majority


def test_a_lease_begins_after_older_ones_have_expired_and_ends_for_good_with_its_term():
    cluster = led_by_n1()
    lease, read = LeaderLease(cluster["n1"].replica), ReadIndex(cluster["n1"].replica)
    cluster.tick(SURE_SHARE * ELECTION_S)
    assert not lease.is_open(cluster.now)
    cluster.tick(OPEN_SHARE * ELECTION_S)
    assert lease.is_open(cluster.now)
    for leader in ("n2", "n1"):
        cluster.elect(leader)
        assert not lease.is_open(cluster.now) and not read.may_come


def test_a_node_stops_if_a_leader_contradicts_its_last_committed_entry():
    cluster = led_by_n1()
    cluster.tick(2 * HEARTBEAT_S)
    term, commit = cluster["n2"].term + 1, cluster["n2"].commit
    with pytest.raises(Diverged):
        cluster.inject("n3", "n2", Append(term, 1, commit, term, commit))


def test_entries_that_matched_an_earlier_leader_prove_nothing_in_a_new_term():
    cluster = led_by_n1()
    follower = cluster["n2"]
    assert follower.replica.guard.verified_durable() == follower.last_index
    cluster.inject("n3", "n2", Vote(follower.term + 1))
    assert follower.replica.guard.verified_durable() == 0
