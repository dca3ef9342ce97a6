"""In a rapid series of small entries, a follower that the majority does not need gets several at once."""

from __future__ import annotations

import pytest
from raft.cluster import ELECTION_S, Cluster

from lanyinglog.raft.flow_control import QUICK_S, REST_BYTES_MAX, REST_S, WATCHED_S
from lanyinglog.raft.messages import Append

GAP_S = REST_S / 8


def quiet(size: int = 3) -> Cluster:
    """A cluster that n1 leads, and in which nobody has waited at a follower for a while."""
    cluster = Cluster(size)
    cluster.elect("n1")
    for node in cluster.nodes.values():
        node.replica.guard.watched = False
    cluster.tick(ELECTION_S)
    return cluster


def publish(cluster: Cluster, count: int = 1, *, gap_s: float = GAP_S, size: int = 10) -> None:
    for _ in range(count):
        cluster.tick(gap_s)
        cluster.propose("n1", bytes(size))
        cluster.settle()


def lacking(cluster: Cluster) -> list[str]:
    return [name for name, node in cluster.nodes.items() if node.last_index < cluster["n1"].last_index]


def answer_after(cluster: Cluster, seconds: dict[str, float]) -> None:
    """Publishes an entry, which these followers get so much later. Name the quickest one first."""
    began = cluster.now
    for name in seconds:
        cluster.hold("n1", name)
    cluster.propose("n1", b"measured")
    for name, late_s in seconds.items():
        cluster.now = began + late_s
        cluster.holding.remove(("n1", name))
        cluster.settle()


@pytest.mark.parametrize(("size", "resting"), [(2, 0), (3, 1), (4, 1), (5, 2)])
def test_all_but_a_majority_rest_and_each_entry_is_committed_at_once(size: int, resting: int) -> None:
    cluster = quiet(size)
    publish(cluster, 4)
    assert len(lacking(cluster)) == resting
    assert cluster["n1"].commit == cluster["n1"].last_index


def test_after_its_rest_a_follower_gets_all_in_one_append_although_nothing_else_happens() -> None:
    cluster = quiet()
    publish(cluster, 2)
    ends = cluster.now + REST_S
    publish(cluster, 3)
    (name,) = lacking(cluster)
    cluster.hold("n1", name)
    while not (sent := cluster.queued("n1", name)):
        cluster.now = cluster["n1"].replica.next_deadline()
        assert cluster.now <= ends
        cluster.settle()
    assert [len(one.entries) for one in sent if isinstance(one, Append)] == [4]


def test_in_a_row_without_end_no_follower_lacks_more_than_one_rest() -> None:
    cluster = quiet()
    lags = []
    for _ in range(100):
        publish(cluster)
        lags.append(cluster["n1"].last_index - min(node.last_index for node in cluster.nodes.values()))
    assert REST_S / GAP_S - 1 <= max(lags[-20:]) <= max(lags) <= REST_S / GAP_S + 1


def test_entries_that_come_seldom_go_to_all_at_once() -> None:
    cluster = quiet()
    publish(cluster, 3, gap_s=REST_S * 1.1)
    assert not lacking(cluster)


@pytest.mark.parametrize("small_before", [1, 3])
def test_a_large_entry_goes_to_all_at_once_and_takes_the_small_ones_along(small_before: int) -> None:
    cluster = quiet()
    publish(cluster, small_before)
    publish(cluster, size=REST_BYTES_MAX + 1)
    assert not lacking(cluster)


@pytest.mark.parametrize(("quicker", "slower"), [("n2", "n3"), ("n3", "n2")])
def test_the_slower_follower_rests(quicker: str, slower: str) -> None:
    cluster = quiet()
    answer_after(cluster, {quicker: QUICK_S / 4, slower: QUICK_S / 2})
    publish(cluster)
    assert lacking(cluster) == [slower]


def test_distant_followers_do_not_rest() -> None:
    cluster = quiet()
    answer_after(cluster, {"n2": QUICK_S * 1.1, "n3": QUICK_S * 1.2})
    publish(cluster)
    assert not lacking(cluster)


@pytest.mark.parametrize(("watched", "resting"), [(["n2"], ["n3"]), (["n3"], ["n2"]), (["n2", "n3"], [])])
def test_a_follower_with_subscribers_does_not_rest(watched: list[str], resting: list[str]) -> None:
    cluster = quiet()
    for name in watched:
        cluster[name].replica.guard.watched = True
    publish(cluster, 3)
    assert lacking(cluster) == resting


def test_a_follower_that_is_busy_with_its_subscribers_rests_only_once_they_have_left() -> None:
    cluster = quiet()
    for name in ("n2", "n3"):
        cluster[name].replica.guard.watched = True
    publish(cluster)
    cluster["n3"].replica.guard.watched = False
    publish(cluster, 3)
    assert not lacking(cluster)
    cluster.tick(WATCHED_S)
    publish(cluster, 3)
    assert lacking(cluster) == ["n3"]


def test_a_rest_ends_when_the_follower_says_that_a_subscriber_has_come() -> None:
    cluster = quiet()
    cluster["n3"].replica.guard.watched = True
    cluster.hold("n3", "n1")
    publish(cluster, 3)
    assert lacking(cluster) == ["n3"]
    cluster.release()
    cluster.settle()
    assert not lacking(cluster)


def test_an_answer_to_earlier_entries_does_not_end_a_rest() -> None:
    cluster = quiet()
    cluster.hold("n3", "n1")
    publish(cluster, 3)
    cluster.release()
    cluster.settle()
    assert lacking(cluster) == ["n3"]


def test_a_follower_does_not_rest_while_entries_have_to_be_sent_again() -> None:
    cluster = quiet()
    cluster.cut("n1", "n3")
    publish(cluster)
    cluster.heal()
    cluster["n1"].replica.peer_connected("n3", cluster.now)
    cluster.propose("n1", b"before the next turn")
    cluster.settle()
    assert not lacking(cluster)


def test_if_the_other_follower_dies_one_entry_waits_for_the_end_of_the_rest_and_no_later_one() -> None:
    cluster = quiet()
    leader = cluster["n1"]
    publish(cluster, 2)
    assert lacking(cluster) == ["n3"]
    cluster.kill("n2")
    publish(cluster)
    assert leader.commit < leader.last_index
    cluster.tick(REST_S)
    for _ in range(20):
        assert leader.commit == leader.last_index
        publish(cluster)


def test_a_follower_that_was_resting_and_asks_first_makes_the_other_one_lead_at_once() -> None:
    cluster = quiet()
    publish(cluster, 3)
    assert lacking(cluster) == ["n3"]
    acknowledged = cluster["n1"].log()
    cluster.kill("n1")
    for name in ("n2", "n3"):
        cluster.break_link(name, "n1")
    cluster["n3"].replica.election.deadline = cluster.now
    cluster.settle()
    assert cluster.leader == "n2"
    assert cluster["n3"].log()[: len(acknowledged)] == acknowledged


def test_a_follower_with_less_log_starts_no_election_while_the_other_one_hears_the_leader() -> None:
    cluster = quiet()
    publish(cluster, 3)
    before = cluster["n2"].replica.election.deadline
    cluster.break_link("n3", "n1")
    cluster["n3"].replica.election.deadline = cluster.now
    cluster.settle()
    assert (cluster.leader, cluster["n2"].replica.election.deadline) == ("n1", before)


def test_a_waiting_read_ends_a_rest_without_any_time_passing() -> None:
    cluster = quiet()
    publish(cluster, 4)
    (name,) = lacking(cluster)
    assert cluster[name].replica.guard.report_reader(cluster.now)
    assert not cluster[name].replica.guard.report_reader(cluster.now), "further reads send nothing"
    cluster.settle()
    assert cluster[name].commit == cluster["n1"].last_index
    cluster.tick(ELECTION_S)
    publish(cluster, 4)
    assert len(lacking(cluster)) == 1, "idle followers rest again"


def test_a_waiting_read_makes_an_idle_leader_send_the_commit_notice() -> None:
    cluster = quiet()
    publish(cluster)
    leader, follower = cluster["n1"].replica, cluster["n2"].replica
    assert follower.engine.commit < leader.engine.commit and not leader.wants_turn
    follower.guard.report_reader(cluster.now)
    (repeated,) = follower.take_outbox()
    leader.receive("n2", repeated.message, cluster.now)
    assert leader.wants_turn
    cluster.settle()
    assert follower.engine.commit == leader.engine.commit
