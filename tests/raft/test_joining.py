"""A node with an empty directory breaks no promise that it may have made before, whatever other nodes fail (P1)."""

from __future__ import annotations

import pytest
from msgspec import structs
from raft.snapshot_cluster import SnapshotCluster

from lanyinglog.machine.commands import KIND_MEMBERS, encode_entry
from lanyinglog.raft.joining import Joining
from lanyinglog.raft.messages import Appended, Join, Joined, PreVote, Vote, VoteRequest
from lanyinglog.raft.status import ADVICE_SEPARATOR, ReplicaStatus


def test_a_new_cluster_joins_and_elects_by_itself() -> None:
    cluster = SnapshotCluster(3)
    cluster.tick(4)
    assert cluster.leader is not None
    assert all(cluster[name].joined for name in cluster.names)


def test_a_joining_node_takes_no_part_before_enough_peers_have_replied() -> None:
    """Without n3, n1 and n2 can't know that both are new: one may have lost what the other never had."""
    cluster = SnapshotCluster(3)
    cluster.kill("n3")
    cluster.tick(5)
    assert cluster.leader is None
    assert cluster["n1"].replica.joining is not None
    assert cluster["n1"].replica.joining.missing == ["n3"]
    cluster.restart("n3")
    cluster.tick(4)
    assert cluster.leader is not None


def committed_by_two() -> SnapshotCluster:
    """n1 leads and has, with n2 alone, committed entries that n3 has never seen."""
    cluster = SnapshotCluster(3)
    cluster.begin()
    cluster.isolate("n3")
    cluster.publish("n1", 3)
    return cluster


def test_a_node_that_lost_its_disk_elects_nobody_without_what_it_acknowledged() -> None:
    cluster = committed_by_two()
    cluster.wipe("n2")
    cluster.tick(0.1)
    cluster.heal()
    cluster.isolate("n1")
    cluster.tick(10)
    assert cluster.leader in (None, "n1")
    assert not cluster["n3"].leads
    cluster.heal()
    cluster.tick(3)
    assert all(cluster[name].core.applier.machine.last_seq == 3 for name in cluster.names)


def test_a_joining_node_with_enough_replies_acknowledges_before_it_may_vote() -> None:
    cluster = committed_by_two()
    cluster.heal()
    cluster.tick(0.5)
    cluster.hold("n2", "n1")
    cluster.hold("n2", "n3")
    cluster.wipe("n2")
    cluster.tick(0.3)
    for link in (("n2", "n1"), ("n2", "n3")):
        cluster.deliver(*link)
    cluster.tick(0.05)
    assert cluster["n2"].replica.joining is not None
    assert cluster["n2"].replica.joining.heard_enough
    assert not cluster["n2"].joined
    cluster.inject("n3", "n2", VoteRequest(cluster["n2"].term, 1_000, 1_000))
    assert not cluster.sent("n2", "n3", Vote)
    assert not cluster.sent("n2", "n3", PreVote)
    cluster.release()
    cluster.tick(3)
    assert cluster["n2"].joined


def test_a_node_without_all_answers_acknowledges_nothing() -> None:
    cluster = committed_by_two()
    cluster.wipe("n2")
    cluster.hold("n2", "n1")
    cluster.tick(2)
    assert cluster["n2"].last_index <= 1
    assert not [one for one in cluster.sent("n2", "n1", Appended) if isinstance(one, Appended) and one.success]


def test_it_takes_the_highest_term_and_abstains_in_it() -> None:
    cluster = committed_by_two()
    cluster.heal()
    cluster.tick(0.5)
    term = cluster["n1"].term
    cluster.hold("n1", "n2")  # no append reaches it: only what it was told
    cluster.wipe("n2")
    cluster.tick(0.2)
    for message in cluster.take("n1", "n2"):
        if isinstance(message, Joined):
            cluster.inject("n1", "n2", message)
    assert cluster["n2"].term == term
    assert cluster["n2"].replica.journal.hard_state.vote == "n2"


def test_a_leader_forgets_what_a_node_had_before_it_lost_its_disk() -> None:
    cluster = committed_by_two()
    assert cluster["n1"].replica.engine.match_index("n2") == cluster["n1"].last_index
    cluster.hold("n1", "n2")
    cluster.wipe("n2")
    cluster.tick(0.2)
    assert cluster["n1"].replica.engine.match_index("n2") == 0


def test_what_a_node_missed_while_unreachable_is_resent_at_once() -> None:
    """It is sent at once, not only when the leader misses an answer, an election timeout later."""
    cluster = committed_by_two()
    cluster.heal()
    cluster.tick(0.5)
    cluster.hold("n3", "n2")
    cluster.wipe("n2")
    cluster.tick(0.25)  # the leader has told it what it knows, and sent it all, in vain
    assert cluster["n2"].last_index <= 1
    assert cluster["n1"].replica.guard.flow_control.of("n2").in_flight
    cluster.release()
    cluster.tick(0.03)
    assert cluster["n2"].last_index == cluster["n1"].last_index
    assert cluster["n2"].joined


def test_a_node_that_lacks_trimmed_entries_has_all_within_a_few_heartbeats() -> None:
    cluster = SnapshotCluster(3)
    cluster.begin()
    cluster.publish("n1", 6)
    cluster.limit("n1", 1)
    cluster.publish("n1", 3, first=7)
    cluster.hold("n3", "n2")
    cluster.wipe("n2")
    cluster.tick(0.25)
    cluster.release()
    cluster.tick(0.25)
    assert cluster["n2"].joined
    assert cluster["n2"].first_index == cluster["n1"].first_index > 2


def test_a_new_link_is_asked_over_at_once() -> None:
    cluster = committed_by_two()
    cluster.wipe("n2")
    cluster.tick(0.05)
    cluster.hold("n2", "n1")
    asked = len(cluster.sent("n2", "n1", Join))
    for peer in ("n1", "n9"):
        cluster["n2"].replica.peer_connected(peer, cluster.now)
    cluster.tick(0.001)
    assert len(cluster.sent("n2", "n1", Join)) == asked + 1


def test_a_node_that_dies_while_joining_joins_again() -> None:
    cluster = committed_by_two()
    cluster.wipe("n2")
    cluster.tick(0.5)
    cluster.kill("n2")
    cluster.restart("n2")
    assert cluster["n2"].replica.joining is not None
    cluster.heal()
    cluster.tick(2)
    assert cluster["n2"].joined
    cluster.kill("n2")
    cluster.restart("n2")
    assert cluster["n2"].replica.joining is None


def test_one_of_two_that_lost_its_disk_says_that_waiting_does_not_help() -> None:
    cluster = SnapshotCluster(2)
    cluster.begin()
    cluster.publish("n1", 3)
    cluster.kill("n2")
    cluster.tick(5)
    cluster.wipe("n2")
    cluster.tick(20)
    assert cluster.leader is None
    assert "back up n1, and restore that" in str(ReplicaStatus.of(cluster["n2"].replica).catch_up)


def _advice(cluster: SnapshotCluster, name: str) -> str:
    return str(ReplicaStatus.of(cluster[name].replica).catch_up).partition(ADVICE_SEPARATOR)[2]


def test_a_node_whose_settings_name_a_node_that_never_ran_says_so_and_the_advice_works() -> None:
    cluster = SnapshotCluster(3)
    cluster.begin()
    cluster.publish("n1", 3)
    cluster["n2"].members = (*cluster.names, "n4")
    cluster.wipe("n2")
    cluster.tick(2)
    assert cluster["n2"].last_index <= 1, "it can't know that n4 has never run"
    assert "if n4 has never been started, take it out of peers in the settings of n2" in _advice(cluster, "n2")
    cluster.kill("n2")
    cluster["n2"].members = cluster.names
    cluster.restart("n2")
    cluster.tick(1)
    assert cluster["n2"].joined
    assert cluster["n2"].commands() == cluster["n1"].commands()


def test_a_node_that_waits_for_a_dead_voter_advises_its_removal_and_the_advice_works() -> None:
    cluster = SnapshotCluster(5)
    cluster.begin()
    cluster.publish("n1", 3)
    cluster.kill("n5")
    cluster.wipe("n2")
    cluster.tick(1.5)
    advice = _advice(cluster, "n2")
    assert "start n5" in advice and "cluster remove" in advice
    assert "peers" not in advice, "a voter may hold a promise, whatever the settings say"
    cluster["n1"].core.remove_member("n5", cluster.now)
    cluster.tick(1)
    assert cluster["n2"].joined


def test_a_new_cluster_says_whom_to_start() -> None:
    cluster = SnapshotCluster(3)
    cluster.kill("n3")
    cluster.tick(0.5)
    assert _advice(cluster, "n1").startswith("start n3")
    assert "a new cluster needs each of its members once" in _advice(cluster, "n1")


def answer(number: int = 7, term: int = 3, *, blank: bool = False, leads: bool = False, last: int = 9) -> Joined:
    return Joined(term, number, blank, leads, last, votes=True)


def test_answers_to_another_question_do_not_count() -> None:
    joining = Joining(node="n1", peers=["n2", "n3"], number=7)
    joining.answered("n2", answer(6))
    joining.answered("n9", answer())
    assert joining.missing == ["n2", "n3"]
    joining.answered("n2", answer())
    joining.answered("n3", answer(term=5))
    assert joining.heard_enough
    assert joining.term == 5


def test_a_joining_node_retries_with_a_new_number_once_it_is_reachable() -> None:
    joining = Joining(node="n1", peers=["n2", "n3"], number=7)
    joining.answered("n2", answer())
    assert joining.question(3).number == 7
    joining.answered("n3", answer(leads=True, last=20))
    assert joining.question(3).number == 8
    joining.answered("n3", answer(8, leads=True, last=30))
    assert joining.question(3).number == 8
    assert joining.is_done(term=3, reached=20)


def test_it_is_done_at_what_the_leader_of_its_term_had() -> None:
    joining = Joining(node="n1", peers=["n2", "n3"], number=7)
    joining.answered("n2", answer(term=4, leads=True, last=50))  # it leads no more, and does not know that
    joining.answered("n3", answer(term=5, leads=True, last=60))
    assert not joining.is_done(term=4, reached=55)
    assert not joining.is_done(term=5, reached=59)
    assert joining.is_done(term=5, reached=60)
    joining.answered("n3", answer(term=5, leads=True, last=90))  # the goal stays where it was
    assert joining.is_done(term=5, reached=60)


def test_one_empty_log_among_others_proves_nothing() -> None:
    joining = Joining(node="n1", peers=["n2", "n3"], number=7)
    joining.answered("n2", answer(blank=True, last=1))
    joining.answered("n3", answer())
    assert not joining.is_done(term=3, reached=1)


def test_it_asks_all_members_and_does_not_wait_for_those_that_left() -> None:
    joining = Joining(node="n1", peers=["n2", "n3"], number=7)
    joining.answered("n2", structs.replace(answer(), voters=("n1", "n2", "n4"), departed=("n3",)))
    assert joining.question(0).peers == ("n2", "n4")
    assert joining.missing == ["n4"]
    joining.answered("n3", answer(term=9))
    assert joining.term == 3, "a node that has left is not heard"
    joining.answered("n4", answer(term=5))
    assert joining.heard_enough
    assert joining.term == 5


def test_a_node_that_lost_its_disk_comes_back_though_others_of_its_settings_are_gone() -> None:
    cluster = SnapshotCluster(3)
    cluster.begin()
    cluster.kill("n3")
    gone = cluster["n1"].replica.membership.current.without("n3")
    cluster["n1"].replica.propose(encode_entry(1, [(KIND_MEMBERS, gone.encode())]), cluster.now)
    cluster.tick(1)
    cluster.publish("n1", 1)
    cluster.wipe("n2")
    cluster.tick(3)
    assert cluster["n2"].joined
    assert len(cluster["n2"].commands()) == len(cluster["n1"].commands())


def test_a_leader_does_not_rely_on_a_node_that_is_still_joining() -> None:
    """Seed 300003694: n1 had the whole log, and no leader's answer. Then n2 was removed, and n3 died. n1 could not
    vote, and n3 could not lead without it."""
    cluster = SnapshotCluster(3)
    cluster.begin()
    leader = cluster["n1"]
    cluster.inject("n3", "n1", Join(leader.term, 17, ("n1", "n2")))
    cluster.tick(0.2)
    assert leader.replica.engine.match_index("n3") == leader.last_index
    assert not leader.replica.keeps_up("n3", cluster.now)
    cluster.tick(leader.replica.timing.election_timeout_s)
    assert leader.replica.keeps_up("n3", cluster.now)


def test_a_leader_relies_on_a_joined_node_although_its_own_log_is_shorter_than_before() -> None:
    """n1 was cut off with entries that came to nothing, and was asked then. No newcomer can ever have those."""
    cluster = SnapshotCluster(3)
    cluster.begin()
    leader = cluster["n1"]
    cluster.isolate("n1")
    for number in range(5):
        leader.replica.propose(b"\0lost%d" % number, cluster.now)
    cluster.inject("n3", "n1", Join(leader.term, 17, ("n1", "n2")))
    cluster.elect("n2")
    cluster.heal()
    cluster.tick(2)
    cluster.elect("n1")
    cluster.tick(1.5)
    assert leader.replica.keeps_up("n3", cluster.now)


@pytest.mark.parametrize(("peers", "was_voter", "needed"), [(3, False, 2), (4, False, 3), (5, False, 3), (3, True, 3)])
def test_an_added_node_asks_a_majority_and_a_former_voter_asks_all(peers: int, was_voter: bool, needed: int) -> None:
    names = [f"n{n}" for n in range(peers)]
    joining = Joining(node="new", peers=names, number=7, fresh=True)
    for name in names[:needed]:
        assert not joining.heard_enough
        joining.answered(name, structs.replace(answer(), votes=was_voter))
    assert joining.heard_enough


def test_the_goal_of_another_terms_leader_does_not_let_it_vote() -> None:
    joining = Joining(node="n1", peers=["n2"], number=7)
    joining.answered("n2", answer(term=4, leads=True, last=50))
    assert [joining.is_done(term=term, reached=50) for term in (3, 4, 5)] == [False, True, False]
