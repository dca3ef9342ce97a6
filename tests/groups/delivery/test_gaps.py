"""Messages of two topics alternate, so a group leaves a gap wherever it has not dealt with a message of its own. The
log keeps account of many gaps, and not of more."""

from __future__ import annotations

from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.format import codec
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery import pending_acks
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.ready_queue import LoadedRun
from lanyinglog.machine.groups import GAPS_MAX, Groups, encode_change, encode_settlements
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.wire.groups import AckKind, AckRange

MESSAGES = 80_000
WORKERS = 40
RUN = DecodedRun(encode_run("orders", [OutgoingMessage(b"x")]))
MINUTE_MS = 60_000


def test_many_workers_with_every_other_message_lose_no_confirmation() -> None:
    """Such a settlement once ended the leader, or was passed over although the worker was told that it counts."""
    groups = Groups()
    moment = ApplyContext(1, MESSAGES, TopicTable(), Producers(), 1)
    groups.change(encode_change("create", "g", {"filters": ["orders"]}, 1), moment)
    group = groups.table["g"]
    dispatcher = Dispatcher("g", group, last_seq=0, claims_until=0, absent_s=1)
    members = [
        dispatcher.membership.join(f"w{place}", 1_024, 1 << 20, RangeSet(), MESSAGES, 0)[0] for place in range(WORKERS)
    ]

    def read() -> bool:
        reading = dispatcher.reading.next_reading(MESSAGES)
        if reading is None:
            return False
        start = reading.after + 1 + reading.after % 2  # the odd ones are orders
        stop = min(start + 2 * reading.messages, MESSAGES + 1)
        dispatcher.reading.supply(reading, [LoadedRun(RUN, seq, seq) for seq in range(start, stop, 2)], stop - 1)
        return True

    def hand_out() -> None:
        while sum(len(dispatcher.assignment.take(member, 0)) for member in members) or read():
            pass

    def commit() -> None:
        while (settlement := dispatcher.acknowledgements.propose(0)) is not None:
            assert len(settlement.done) + len(settlement.failures) <= pending_acks.AT_ONCE_MAX
            groups.settle(encode_settlements([settlement]), moment)
            assert all(group.done.within(start, stop) == [(start, stop)] for start, stop in settlement.done)
            dispatcher.acknowledgements.applied()
        codec.unpack(group.row())  # otherwise no node could start again

    turns = 0
    while group.floor < MESSAGES - 1:
        turns += 1
        assert turns < 100, f"the group stands still behind message {group.floor}"
        hand_out()
        for place, member in enumerate(members):
            mine = sorted(member.held)[place % 2 :: 2] or list(member.held)
            assert not dispatcher.acknowledgements.settle(
                member, [AckRange(AckKind.ACK, seq, seq + 1) for seq in mine], 0, 0
            )
        commit()
        assert len(group.done) <= 2 * GAPS_MAX
    assert group.acked == MESSAGES // 2


def test_a_key_that_waits_costs_others_no_confirmation() -> None:
    """Every other message of large batches has the same key, and the first of them fails for a while. Settlements of
    the others were once passed over, although their workers were told that they count."""
    sizes = [5_000] * 6 + [65_536] * 2
    last_seq = sum(sizes)
    runs = {
        size: DecodedRun(
            encode_run("orders", [OutgoingMessage(b"x", b"hot" if at % 2 == 0 else b"%d" % at) for at in range(size)])
        )
        for size in set(sizes)
    }
    log = [LoadedRun(runs[size], 1 + sum(sizes[:place]), 1) for place, size in enumerate(sizes)]
    groups = Groups()
    moment = ApplyContext(1, last_seq, TopicTable(), Producers(), 1)
    groups.change(encode_change("create", "g", {"filters": ["orders"], "mode": "key_shared"}, 1), moment)
    group = groups.table["g"]
    dispatcher = Dispatcher("g", group, last_seq=0, claims_until=0, absent_s=1)
    dispatcher.tick(0, 0)
    member, _ = dispatcher.membership.join("w", 1_024, 8 << 20, RangeSet(), last_seq, 0)

    def read() -> bool:
        reading = dispatcher.reading.next_reading(last_seq)
        if reading is not None:
            page = [one for one in log if one.first_seq + one.run.count - 1 > reading.after][:2]
            dispatcher.reading.supply(reading, page, page[-1].first_seq + page[-1].run.count - 1)
        return reading is not None

    while read() or dispatcher.assignment.take(member, 0):
        if 1 in member.held:
            dispatcher.acknowledgements.settle(member, [AckRange(AckKind.FAIL, 1, 2, MINUTE_MS)], 0, 0)
        dispatcher.acknowledgements.settle(
            member, [AckRange(AckKind.ACK, seq, seq + 1) for seq in list(member.held)], 0, 0
        )
        while (settlement := dispatcher.acknowledgements.propose(0)) is not None:
            groups.settle(encode_settlements([settlement]), moment)
            assert all(group.done.within(start, stop) == [(start, stop)] for start, stop in settlement.done)
            dispatcher.acknowledgements.applied()
    assert len(group.done) > GAPS_MAX, "many others were confirmed meanwhile"
    codec.unpack(group.row())
