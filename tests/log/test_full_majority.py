"""The leader knows whose disk is full, and keeps the reserve of the others for changes that free space."""

from __future__ import annotations

import pytest
from support.encoded_runs import encode_columns
from support.log.elected_core import _core, _elected, _step

from lanyinglog.errors import Outcome, StorageFull
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.raft.messages import Append, Full


def test_a_leader_accepts_nothing_that_no_majority_could_store() -> None:
    """Until now such publishes ended as unknown, and used up the room that a shorter retention needs."""
    core, batch = _elected(5.0), parse_batch(encode_batch(bytes(16), 1, [encode_columns("t", [b"x"])]))
    core.receive("n2", Full(1), 5.1)
    core.submit(batch, 5.1)  # two of three have room
    core.receive("n3", Full(1), 5.1)
    with pytest.raises(StorageFull, match="the disks of n2 and n3 are full") as caught:
        core.submit(batch, 5.2)
    assert caught.value.outcome is Outcome.DEFINITE
    core.configure({"messages": 10}, 5.2)  # this makes room
    core.submit(batch, 7.2)  # they have said nothing more


def test_a_follower_keeps_reporting_its_full_disk() -> None:
    core = _core("n2")
    core.receive("n1", Append(1, 1, 0, 0, 0), 0.1)
    _step(core, 0.1)
    core.storage_full = True
    told = []
    for now in (0.6, 0.7, 1.2):
        core.receive("n1", Append(1, 2, 0, 0, 0), now)
        told.append(any(isinstance(one, Full) for one in _step(core, now)))
    assert told == [True, False, True]


@pytest.mark.parametrize(("size", "expected"), [(1, {"n1"}), (2, {"n1"}), (3, set())])
def test_a_nodes_own_full_disk_counts_and_half_of_the_disks_are_too_many(size: int, expected: set[str]) -> None:
    core = _core("n1", size)
    core.storage_full = True
    assert core.full_majority(0.0) == expected
