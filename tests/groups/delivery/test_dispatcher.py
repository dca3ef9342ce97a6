"""A group's dispatcher against what its users are promised, whatever its workers, its log and its leaders do.

A leader may change at any step. Words of members that no entry has applied are then lost. So the rules hold:

| rule | for |
|---|---|
| a message is handed out only while the applied state wants it | all groups |
| no two workers have the same message | all groups |
| no two workers have messages of the same lane | groups that keep an order |
| a lane's messages come in order, and none before those ahead of it are settled | the same |
| in the end everything is confirmed, or a dead letter | all groups |
| what a worker without a connection has fetched is its own until its time is up, whoever leads | all groups |
| a dead letter that is delivered again is a message like any other, but has no place in its lane | all groups |
"""

from __future__ import annotations

import random
from collections import Counter

import pytest
from support.encoded_runs import OutgoingMessage, encode_run
from support.groups.simulation import (
    ABSENT_S,
    TIMEOUT_S,
    GroupSimulation,
)
from support.samples import sample_size

from lanyinglog.errors import Busy
from lanyinglog.format import decoded_run
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery import backlog, keyed_queue, pending_acks, ready_queue
from lanyinglog.groups.delivery.ready_queue import LoadedRun
from lanyinglog.machine.failures import Failure
from lanyinglog.wire.groups import AckKind, AckRange

RUNS = sample_size(50)


def tighten_limits(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (ready_queue, keyed_queue):
        monkeypatch.setattr(module, "READY_MAX", 3)
        monkeypatch.setattr(module, "BYTES_MAX", (1, 1 << 20)[seed % 2])
    monkeypatch.setattr(keyed_queue, "WAITING_MAX", 6)
    # As with the real limits, skipped messages get an entry before they and the ranges between them fill WAITING_MAX.
    monkeypatch.setattr(pending_acks, "PASSED_MAX", 3)
    monkeypatch.setattr(backlog, "FAILED_MAX", (1, 2, 99)[seed % 3])
    monkeypatch.setattr(decoded_run, "SHARED_BYTES_MAX", 0)


def simulate(mode: Mode, seed: int) -> None:
    sim = GroupSimulation(mode, seed)
    try:
        sim.live(80)
        sim.end_well()
    except Exception as error:
        raise AssertionError(f"GroupSimulation({mode!r}, {seed}): {error}: " + "; ".join(sim.steps)) from error


@pytest.mark.parametrize("mode", Mode)
@pytest.mark.parametrize("is_tight", [False, True], ids=["usual limits", "tight limits"])
def test_whatever_happens(mode: Mode, is_tight: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """With tight limits, many messages wait for one that is still to be read, which must not block the group."""
    for _ in range(RUNS):
        seed = random.randrange(1 << 32)
        if is_tight:
            tighten_limits(seed, monkeypatch)
        simulate(mode, seed)


def test_skipped_messages_around_a_dead_letter_do_not_block_a_group(monkeypatch: pytest.MonkeyPatch) -> None:
    seed = 3627070294
    tighten_limits(seed, monkeypatch)
    simulate(Mode.KEY_SHARED, seed)


def test_skipped_messages_get_an_entry_before_they_can_stop_a_groups_reading() -> None:
    """If no message is open, a settled range lies on each side of a skipped one at most."""
    settled_ranges_max = 2 * pending_acks.AT_ONCE_MAX + 1
    assert settled_ranges_max < keyed_queue.WAITING_MAX


def test_a_message_that_kills_its_workers_is_found_out_and_its_neighbours_are_spared() -> None:
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=1)
    sim.credit, poison = 8, 2
    sim.lose_the_connection(0, True)
    sim.publish("orders", [None] * 4)
    for _ in range(9):
        for place, worker in enumerate(sim.workers):
            sim.join(place, True)
            sim.feed(1)
            sim.take(place)
            if poison in worker.has:
                sim.leave(place, False)
                sim.wait(ABSENT_S)
            else:
                sim.say(place, AckKind.ACK, 9)
            sim.commit()
    assert sim.dead == {poison}
    assert sim.group.acked == 3


def test_a_worker_that_is_slow_to_reconnect_makes_no_message_a_suspect() -> None:
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=1)
    sim.credit = 8
    for place in range(3):
        sim.leave(place, True)
    sim.publish("orders", [None] * 4)
    for attempt in range(9):
        sim.join(0, not attempt)
        sim.feed(1)
        sim.take(0)
        assert len(sim.dispatcher.state.members[sim.workers[0].id].held) == 4
        sim.leave(0, False)
        sim.wait(ABSENT_S)
        sim.commit()
    assert not sim.dead


@pytest.mark.parametrize("mode", Mode)
@pytest.mark.parametrize(("wants", "expired"), [(True, [1]), (False, [1, 2])], ids=["today's worker", "an older one"])
def test_rejoining_restarts_at_most_the_ack_timeout_of_prefetched_messages(
    mode: Mode, wants: bool, expired: list[int]
) -> None:
    sim = GroupSimulation(mode, 1)
    sim.work_alone(credit=2)
    sim.publish("orders", [b"a", b"a"])
    sim.take(0)
    member = sim.workers[0].member
    member.reports = True
    member.wants = wants
    member.begin(RangeSet([(1, 2)]), RangeSet([(2, 3)]), 0)
    sim.wait(TIMEOUT_S - 1)

    sim.leave(0, False)
    sim.join(0, False)
    assert [seq for seq, _ in member.expired(sim.now + 2)] == expired
    assert [seq for seq, _ in member.expired(sim.now + TIMEOUT_S)] == [1, 2]


@pytest.mark.parametrize("mode", Mode)
def test_a_group_whose_workers_have_left_keeps_no_messages_in_memory(mode: Mode) -> None:
    """There may be thousands of such groups, and each had read some MiB ahead."""
    sim = GroupSimulation(mode, 1)
    sim.publish("orders", [None] * 9)
    sim.take(0)
    for place in range(3):
        sim.leave(place, True)
    assert sim.dispatcher.state.ready + sim.dispatcher.state.queue.waiting
    sim.wait(0.1)
    assert sim.dispatcher.is_needed
    assert not sim.dispatcher.state.ready + sim.dispatcher.state.queue.waiting


def test_a_reconnected_worker_with_a_dead_letter_has_it_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """It counted twice, so each such worker could have one message less from then on, and in the end none."""
    monkeypatch.setattr(ready_queue, "READY_MAX", 3)
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.credit = 8
    for place in range(3):
        sim.leave(place, True)
    sim.join(0, True)
    sim.publish("orders", [None])
    sim.take(0)
    sim.say(0, AckKind.REJECT, 1)
    for _ in range(20):
        sim.publish("orders", [None])
    sim.commit()
    sim.redrive()
    sim.wait(0.1)
    sim.feed(1)
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None
    assert sim.letters <= member.held.keys()
    assert sim.dispatcher.state.backlog.fresh.first < min(sim.letters), "it has not read that far"
    sim.leave(0, False)
    sim.join(0, False)
    assert member.open_messages == len(member.held)


def test_a_worker_learns_after_its_ack_timeout_that_its_message_is_lost() -> None:
    """It was told "confirmed" while the message became a dead letter."""
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=1)
    sim.publish("orders", [None])
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None
    sim.now += TIMEOUT_S
    sim.dispatcher.tick(sim.now, sim.wall_ns)
    assert sim.dispatcher.acknowledgements.settle(member, [AckRange(AckKind.ACK, 1, 2)], sim.now, sim.wall_ns) == [
        (1, 2)
    ]
    sim.commit()
    assert sim.dead == {1}


def test_a_message_that_is_tried_for_ever_never_ends_the_leader() -> None:
    """The pause before the next try doubled each time. After 1,024 failures it was too large for a number."""
    sim = GroupSimulation(Mode.SHARED, 1, max_deliver=0)
    sim.publish("orders", [None])
    sim.take(0)
    sim.group.failed[1] = Failure(1_024, 0)
    sim.wait(TIMEOUT_S)
    sim.commit()
    assert sim.group.failed[1].deliveries == 1_025


def test_a_key_does_not_wait_for_a_failed_message_that_was_trimmed() -> None:
    """Found by the simulator (seed 125): the lane waited until the next change of leader."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.work_alone(credit=8)
    sim.publish("orders", [b"a", b"a"])
    sim.take(0)
    sim.say(0, AckKind.FAIL, 1)
    sim.commit()
    sim.feed(1)
    sim.take(0)
    assert not sim.workers[0].has
    sim.dispatcher.reading.trimmed(2)
    sim.commit()
    sim.feed(1)
    sim.take(0)
    assert list(sim.workers[0].has) == [2]


@pytest.mark.parametrize("mode", list(Mode))
def test_a_message_that_failed_and_was_purged_since_is_missed(mode: Mode) -> None:
    """The group counted it as failed until something else was confirmed, which may have been never."""
    sim = GroupSimulation(mode, 1, max_deliver=0)
    sim.publish("orders", [None])
    sim.take(0)
    sim.say(0, AckKind.FAIL, 1)
    sim.commit()
    assert sim.group.failed
    sim.log.clear()
    sim.wait(TIMEOUT_S)
    sim.feed(1)
    sim.commit()
    assert not sim.group.failed
    assert sim.group.missed == 1


def test_a_second_try_of_a_transaction_waits_for_the_first_one() -> None:
    """If it was told "lost", its worker would forget a message that is still its own after the first one has failed."""
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.publish("orders", [None])
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None
    lent = sim.dispatcher.acknowledgements.lend(member, [1])
    with pytest.raises(Busy):
        sim.dispatcher.acknowledgements.lend(member, [1])
    sim.dispatcher.acknowledgements.transacted(member, lent, sim.now, sim.wall_ns, settled=())
    assert sim.dispatcher.acknowledgements.lend(member, [1])


@pytest.mark.parametrize("claimed", [[], [1]])
def test_a_failed_transaction_returns_only_what_its_rejoined_worker_claims(claimed: list[int]) -> None:
    """A worker does not resend a release, so the message would wait for its ack timeout."""
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.publish("orders", [None])
    sim.take(0)
    dispatcher, member = sim.dispatcher, sim.workers[0].member
    lent = dispatcher.acknowledgements.lend(member, [1])
    dispatcher.membership.join(member.id, 1, 1 << 20, RangeSet.of_numbers(claimed), sim.last_seq, sim.now)
    dispatcher.acknowledgements.transacted(member, lent, sim.now, sim.wall_ns, settled=())
    assert list(member.held) == claimed


def test_a_reconnected_worker_gets_no_message_of_a_key_that_another_worker_holds() -> None:
    sim = GroupSimulation(Mode.KEY_SHARED, 1)
    sim.credit = 2
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a", b"a"])
    for _ in range(2):  # each time it gets its share
        sim.take(0)
    member = sim.workers[0].member
    assert member is not None and list(member.held) == [1, 2]
    sim.say(0, AckKind.RELEASE, 2)
    sim.credit = 1
    sim.lose_the_connection(1, True)
    sim.feed(1)
    sim.take(1)
    assert list(sim.workers[1].has) == [1]
    _, lost = sim.dispatcher.membership.join(member.id, 2, 1 << 20, RangeSet([(2, 3)]), sim.last_seq, sim.now)
    assert 2 in lost


def test_a_key_with_two_holders_delivers_nothing_more() -> None:
    """Found by the fault suite: a worker got 4 and later messages of a key, while another one still had 2 and 3."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 8
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a"] * 5)
    sim.change_leader()
    for place, claims in enumerate(([2, 3], [1])):
        sim.workers[place].has = dict.fromkeys(claims, b"a")
        sim.join(place, False)
    sim.feed(9)
    sim.wait(ABSENT_S)
    sim.feed(9)
    for place in range(3):
        sim.take(place)
    assert [list(worker.has) for worker in sim.workers] == [[2, 3], [1], []]
    sim.say(0, AckKind.ACK, 2)
    sim.commit()
    for _ in range(2):  # each time it gets its share
        sim.take(1)
    assert list(sim.workers[1].has) == [1, 4, 5]


def test_no_worker_runs_beside_one_whose_messages_were_trimmed_before_their_keys_were_known() -> None:
    """Found by the simulator (seed 171034349): the next leader handed out 2, while 1 was still under way."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1)
    sim.credit = 8
    sim.publish("orders", [b"a"])
    sim.take(0)
    assert list(sim.workers[0].has) == [1]
    sim.follow_the_leader()
    sim.trim(1)
    sim.feed(1)
    sim.wait(ABSENT_S)
    sim.publish("orders", [b"a"])
    sim.feed(1)
    sim.take(1)
    assert not sim.workers[1].has
    sim.say(0, AckKind.ACK, 1)
    sim.commit()
    sim.take(1)
    assert list(sim.workers[1].has) == [2]


@pytest.mark.parametrize("has_failed", [False, True], ids=["first try", "second try"])
def test_a_removed_message_stays_its_workers_until_that_had_time_to_come_back(has_failed: bool) -> None:
    """The next message of the same key went to the worker that was back first."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 1
    sim.lose_the_connection(0, True)
    sim.lose_the_connection(1, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    if has_failed:
        sim.say(0, AckKind.FAIL, 1)
        sim.commit()
        sim.wait(TIMEOUT_S)
        sim.feed(1)
        sim.take(0)
    sim.publish("orders", [b"b"])
    sim.take(1)
    assert (list(sim.workers[0].has), list(sim.workers[1].has)) == ([1], [2])
    sim.trim(2)
    sim.change_leader()
    sim.publish("orders", [b"a"])
    sim.join(1, False)
    for _ in range(3):
        sim.feed(3)
    sim.say(1, AckKind.ACK, 1)
    sim.commit()
    sim.take(1)  # `check_lane` sees to it that this is no message of the other one's key
    sim.join(0, False)
    sim.say(0, AckKind.ACK, 1)
    sim.commit()
    assert (sim.group.acked, sim.group.missed) == (2, 0)
    sim.end_well()


def test_a_group_does_not_wait_for_a_purged_message_until_that_would_be_tried_again() -> None:
    """After a change of leader it stood still for an hour. Three seconds are enough for a worker to come back."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 1
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    member = sim.workers[0].member
    assert member is not None and list(member.held) == [1]
    sim.dispatcher.acknowledgements.settle(
        member, [AckRange(AckKind.FAIL, 1, 2, 3_600_000, "why")], sim.now, sim.wall_ns
    )
    sim.commit()
    run = encode_run("others", [OutgoingMessage(b"x", b"a")])
    sim.log[0] = LoadedRun(DecodedRun(run), 1, 1_000)  # no reading finds it any more
    sim.publish("orders", [b"b"])
    sim.change_leader()
    sim.join(0, True)
    sim.feed(3)
    sim.wait(ABSENT_S)
    sim.feed(3)
    sim.take(0)
    assert list(sim.workers[0].has) == [2]


def test_a_worker_that_reconnects_at_the_last_moment_keeps_the_key_of_a_trimmed_message() -> None:
    """The time to come back ended before its message was looked for. Then another worker got the next one."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.begin_work(b"a", b"b")
    assert [list(worker.has) for worker in sim.workers] == [[1], [2], []]
    sim.trim(2)
    sim.change_leader()
    sim.publish("orders", [b"a"])
    sim.join(1, False)
    sim.feed(1)  # it notices what was removed
    sim.say(1, AckKind.ACK, 1)
    sim.commit()
    sim.join(0, False)
    sim.wait(ABSENT_S)
    sim.feed(3)
    sim.take(1)
    assert [list(worker.has) for worker in sim.workers] == [[1], [], []]
    sim.end_well()


def test_a_key_does_not_wait_for_a_failed_message_that_was_removed_while_workers_came_back() -> None:
    """Nothing else would have told the group, until the message would have been tried again after an hour."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.begin_work(b"a", b"b")
    member = sim.workers[0].member
    assert member is not None and list(member.held) == [1]
    sim.dispatcher.acknowledgements.settle(
        member, [AckRange(AckKind.FAIL, 1, 2, 3_600_000, "why")], sim.now, sim.wall_ns
    )
    sim.commit()
    sim.publish("orders", [b"a"])
    sim.change_leader()
    sim.join(0, True)
    sim.feed(1)  # it finds the key of 1
    sim.trim(2)
    sim.join(1, False)
    sim.feed(1)  # it notices what was removed
    sim.say(1, AckKind.ACK, 1)
    sim.commit()
    sim.wait(ABSENT_S)
    sim.feed(3)
    sim.take(0)
    assert list(sim.workers[0].has) == [3]


def test_a_hot_key_does_not_starve_other_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its holder is slow, and more of its messages wait than are read ahead."""
    monkeypatch.setattr(keyed_queue, "READY_MAX", 3)
    sim = GroupSimulation(Mode.KEY_SHARED, 1)
    sim.credit = 1
    for place in range(2):
        sim.lose_the_connection(place, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    for _ in range(9):
        sim.publish("orders", [b"a"])
    sim.publish("orders", [b"b"])
    sim.take(1)
    assert [list(worker.has) for worker in sim.workers] == [[1], [11], []]


@pytest.mark.parametrize(
    ("mode", "held"),
    [(Mode.KEY_SHARED, [{b"a": 28}, {b"a": 28, b"b": 4}]), (Mode.EXCLUSIVE, [{b"a": 32}] * 2)],
)
def test_a_key_whose_handler_hangs_leaves_credit_for_later_keys(mode: Mode, held: list[dict[bytes, int]]) -> None:
    sim = GroupSimulation(mode, 1)
    sim.work_alone(32)
    for keys, expected in zip(([b"a"] * 200, [b"b"] * 100), held, strict=True):
        sim.publish("orders", [*keys])
        sim.take(0)
        assert Counter(sim.workers[0].has.values()) == expected


@pytest.mark.parametrize("mode", Mode)
def test_large_messages_do_not_fill_the_memory(mode: Mode, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (ready_queue, keyed_queue):
        monkeypatch.setattr(module, "BYTES_MAX", 20)
    sim = GroupSimulation(mode, 1)
    sim.credit = 8
    sim.lose_the_connection(0, True)
    for _ in range(9):
        sim.publish("orders", [None])
    read = sim.dispatcher.state.ready
    assert 1 < read < 9
    sim.take(0)
    for _ in range(9):
        sim.feed(1)
    assert sim.dispatcher.reading.next_reading(sim.last_seq) is None
    sim.end_well()


def test_many_failures_among_unread_messages_are_not_read_over_and_over() -> None:
    """Found by the fault suite: after each change of leader, that kept the next one busy until it was replaced."""
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.work_alone(60)
    sim.publish("orders", [None] * 60)
    while len(sim.workers[0].has) < 60:
        sim.take(0)
    for seq in range(2, 60, 2):
        sim.end(sim.workers[0], seq, AckKind.FAIL)
    sim.commit()
    sim.change_leader()
    sim.join(0, True)
    sim.feed(1)  # it finds the lanes of those that have failed
    sim.wait(TIMEOUT_S)
    asked = 0
    while (reading := sim.dispatcher.reading.next_reading(sim.last_seq)) is not None:
        asked += min(reading.messages, sim.last_seq)
        sim.dispatcher.reading.supply(reading, *sim.read(reading, 9))
    assert sim.dispatcher.state.ready == 60
    assert asked < 2 * 60


@pytest.mark.parametrize(("is_replaced", "is_brief"), [(False, False), (True, False), (False, True)])
def test_a_leader_whose_clock_was_weeks_ahead_delays_no_retry_by_weeks(is_replaced: bool, is_brief: bool) -> None:
    """Found by the fault suite: a message that had failed meanwhile, and all behind it, would have waited for weeks."""
    sim = GroupSimulation(Mode.EXCLUSIVE, 1, max_deliver=0)
    sim.publish("orders", [None])
    sim.take(0)
    true_time, sim.skew_ns = sim.wall_ns, 10**15
    assert sim.wall_ns > true_time
    sim.say(0, AckKind.FAIL, 1)
    if is_brief:  # it is right again before the failure is committed
        sim.skew_ns = 0
    sim.commit()
    sim.wait(0.1)
    sim.skew_ns = 0
    if is_replaced:
        sim.follow_the_leader()
        sim.feed(1)
    sim.wait(ABSENT_S)
    sim.wait(20)
    sim.feed(1)
    sim.take(0)
    assert list(sim.workers[0].has) == [1]


def test_a_dead_letter_waits_while_a_later_message_of_its_key_is_fetched() -> None:
    sim = GroupSimulation(Mode.KEY_SHARED, 1, max_deliver=0)
    sim.credit = 8
    sim.lose_the_connection(0, True)
    sim.publish("orders", [b"a"])
    sim.take(0)
    sim.say(0, AckKind.REJECT, 1)
    sim.commit()
    sim.publish("orders", [b"a"])
    sim.fetch(1, True)
    assert [list(visitor.has) for visitor in sim.visitors] == [[3]]
    sim.redrive()
    for expected in ([], [2]):
        sim.wait(0.1)
        sim.feed(3)
        sim.take(0)
        assert list(sim.workers[0].has) == expected
        sim.finish(AckKind.ACK, True)


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("ends_beside_an_entry", [False, True])
def test_an_ack_beside_a_transaction_of_unknown_outcome_is_confirmed_only_as_far_as_it_holds(
    is_committed: bool, ends_beside_an_entry: bool
) -> None:
    sim = GroupSimulation(Mode.SHARED, 1)
    sim.credit = 2
    for place in (1, 2):
        sim.leave(place, True)
    sim.lose_the_connection(0, True)
    sim.publish("orders", [None, None])
    sim.take(0)
    dispatcher, member = sim.dispatcher, sim.workers[0].member
    lent = dispatcher.acknowledgements.lend(member, [1])
    dispatcher.acknowledgements.receive(member, 1, [AckRange(AckKind.ACK, 1, 3)], sim.now, sim.wall_ns)
    settlement = dispatcher.acknowledgements.propose(sim.now)
    settled = [1] if is_committed else []
    if ends_beside_an_entry:
        dispatcher.acknowledgements.transacted(member, lent, sim.now, sim.wall_ns, settled=settled)
    sim.apply(settlement)
    dispatcher.acknowledgements.applied()
    if not ends_beside_an_entry:
        assert not dispatcher.state.acks.take_confirmed()
        dispatcher.acknowledgements.transacted(member, lent, sim.now, sim.wall_ns, settled=settled)
    if not is_committed:
        assert not dispatcher.state.acks.take_confirmed()
        sim.commit()
        assert not sim.group.is_open(1)
    assert dispatcher.state.acks.take_confirmed() == {member: 1}
    assert list(member.fence.confirmed(1)) == ([(1, 2)] if is_committed else [])
