"""Kinds of messages take turns in the planner's group, and each key keeps its order."""

import random

import pytest
from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import GroupSettings, Mode
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.dispatcher import Dispatcher
from lanyinglog.groups.delivery.keyed_queue import KeyedQueue, by_key
from lanyinglog.groups.delivery.kind_turns import KINDS_MAX
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.ready_queue import LoadedRun, RunSlice
from lanyinglog.machine.groups import Group
from lanyinglog.push.mailings import kind_of_message
from lanyinglog.push.names import NOTIFY_TOPIC, PLANNER_FILTERS, PLANNER_GROUP
from lanyinglog.session.groups.push_traits import push_traits


def run_of(messages):
    return DecodedRun(encode_run(NOTIFY_TOPIC, [OutgoingMessage(payload, b"%d" % key) for key, payload in messages]))


def seqs_in(runs):
    return [seq for run in runs for start, stop in run.ranges for seq in range(start, stop)]


@pytest.mark.parametrize(("name", "passing"), [(PLANNER_GROUP, [9_000, 10_001]), ("billing", [])])
def test_a_login_code_passes_a_mailing_but_not_its_own_users_part_of_it(name, passing):
    mailing = [(user, b'{"ttl":%d}' % (50_000 - user)) for user in range(1, 10_001)]
    run = run_of([*mailing, (9_000, b'{"ttl":120}')])
    group = Group(GroupSettings(PLANNER_FILTERS, mode=Mode.KEY_SHARED), 1, RangeSet([(0, 1)]))
    dispatcher = Dispatcher(
        name, group, last_seq=0, claims_until=0, absent_s=1, traits=push_traits(name, group.settings)
    )
    member, _ = dispatcher.membership.join("pusher", 300, 1 << 20, RangeSet(), run.count, 0)
    while (reading := dispatcher.reading.next_reading(run.count)) is not None:
        dispatcher.reading.supply(reading, [LoadedRun(run, 1, 1)], run.count)
    assert seqs_in(dispatcher.assignment.take(member, 0)) == [*range(1, 301 - len(passing)), *passing]


@pytest.mark.parametrize("kinds", [3, 4 * KINDS_MAX])
def test_each_message_is_delivered_once_in_its_keys_order_and_to_one_member_at_a_time(kinds):
    rng = random.Random(kinds)
    messages = [(rng.randrange(80), b"%d" % rng.randrange(kinds)) for _ in range(1_000)]
    run, queue = run_of(messages), KeyedQueue(by_key, bytes)
    queue.put([RunSlice(run, 0, 1, range(run.count), 0, 1)])
    held, delivered = {Member(name, 40, 1 << 20): [] for name in "ab"}, []
    for step in range(300):
        member, other = rng.sample(list(held), 2)
        if step % 20 == 0:
            queue.put([RunSlice(run, 0, 1, range(start, stop), start, 1) for start, stop in queue.clear()])
        queue.ended(held[member])
        held[member] = seqs_in(queue.take(member, rng.randint(1, 40), 1 << 20, 2))
        assert not {messages[seq][0] for seq in held[member]} & {messages[seq][0] for seq in held[other]}
        assert len(queue._kinds._queued) <= KINDS_MAX + 1
        delivered += held[member]
    assert sorted(delivered, key=lambda seq: messages[seq][0]) == sorted(range(1_000), key=lambda seq: messages[seq][0])
    assert not queue._kinds._queued


@pytest.mark.parametrize(
    "payload", [b"", b"[]", b'{"ttl":1e999}', b'{"category":"\xff"}', b'{"a":' + b"[" * 9_000], ids=range(5)
)
def test_a_malformed_message_has_no_kind(payload):
    assert kind_of_message(memoryview(payload)) is None
