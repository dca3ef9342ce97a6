"""Whole workers (`client.consumer.inflight`) and a leader's dispatcher talk over slow links, and the promises hold.

`test_dispatcher` has everything happen at once. Here words and messages pass each other on the way. Processes stand
still, connections break, workers die, and leaders change.
"""

from __future__ import annotations

import random

import pytest
from support.groups.worker_protocol import (
    ProtocolSimulation,
)
from support.samples import sample_size

from lanyinglog.format.groups import Mode
from lanyinglog.groups.delivery import pending_acks
from lanyinglog.groups.delivery.fence import Fence
from lanyinglog.groups.delivery.member import Member

RUNS = sample_size(2)


@pytest.mark.parametrize("mode", Mode)
@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("at_once", [pending_acks.AT_ONCE_MAX, 2])
def test_guarantees_hold_when_messages_cross_in_flight(
    mode: Mode, late: bool, at_once: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With few acks per entry, acks that were sent together are committed in parts."""
    monkeypatch.setattr(pending_acks, "AT_ONCE_MAX", at_once)
    for _ in range(RUNS):
        seed = random.randrange(1 << 32)
        sim = ProtocolSimulation(mode, seed, late=late)
        try:
            sim.run_to_the_end()
        except Exception as error:
            call = f"ProtocolSimulation({mode!r}, {seed}, late={late})"
            raise AssertionError(f"{call}: {error}: " + "; ".join(sim.steps)) from error


def _keeps_sending(fence: Fence, number: int, acks: object, lost: list) -> None:
    RECEIVED(fence, number, [], lost)


RECEIVED = Fence.received
DEFECTS = {
    "a timeout does not make the worker rejoin": (Member, "evict", lambda _: None),
    "a redelivery overtakes the confirmation": (Fence, "received", _keeps_sending),
}


@pytest.mark.parametrize("defect", DEFECTS)
def test_the_simulation_catches_a_defect_in_the_fence(defect: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*DEFECTS[defect])
    with pytest.raises(AssertionError):
        for seed in range(5, 200):
            ProtocolSimulation(Mode.SHARED, seed, late=True).run_to_the_end()


def _fail_often_and_rejoin(seed: int) -> None:
    sim = ProtocolSimulation(Mode.SHARED, seed, late=False)
    sim.shares = (1, 1, 0, 0)
    sim.go_on(25, (sim.hang_up, sim.another_leader))


def test_the_simulation_catches_a_resent_failure_that_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    """The usual mix of outcomes and faults shows this defect in less than one run of a hundred."""
    with monkeypatch.context() as planted:
        planted.setattr(Fence, "may_repeat", property(lambda _: set(), lambda *_: None))
        with pytest.raises(AssertionError, match="has counted twice"):
            for seed in range(200):
                _fail_often_and_rejoin(seed)
    _fail_often_and_rejoin(seed)
