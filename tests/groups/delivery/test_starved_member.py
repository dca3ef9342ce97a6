"""The leader ends its pause between entries of acks only for a worker that has nothing else to do."""

import pytest

from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.delivery.member import Delivery, Member


@pytest.mark.parametrize(
    ("credit", "acked", "begun", "reserved", "is_starved"),
    [
        pytest.param(3, [1, 2, 3], [], [], True, id="all acknowledged"),
        pytest.param(3, [1], [2, 3], [], True, id="the rest has begun"),
        pytest.param(3, [1], [2], [3], True, id="the rest is reserved"),
        pytest.param(3, [1], [2], [], False, id="a job is left"),
        pytest.param(4, [1, 2, 3], [], [], False, id="credit is left"),
        pytest.param(3, [], [1, 2, 3], [], False, id="a commit would free nothing"),
    ],
)
def test_a_member_is_starved_if_only_a_commit_gives_it_work(credit, acked, begun, reserved, is_starved):
    member = Member("w", credit, 1_000)
    member.give([(1, 4)], Delivery(30, 1))
    member.begin(RangeSet.of_numbers(begun), RangeSet.of_numbers(reserved), 0)
    for seq in acked:
        del member.held[seq]
    assert member.is_starved == is_starved


def test_a_fetch_always_waits_for_the_commit():
    assert Member("w", 3, 1_000, fetches=True).is_starved
