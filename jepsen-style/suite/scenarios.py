"""Named scenarios: scripts of faults that made other logs lose data."""

from __future__ import annotations

import random
from dataclasses import dataclass

from suite.nemesis import FaultSpec

FIRST_CYCLE_AT_S = 2.0


@dataclass(frozen=True, slots=True)
class Scenario:
    """``script`` has ``(seconds into a cycle, how long, fault, target, settings)``. It repeats with fresh seeds."""

    description: str
    nodes: int
    cycle_s: float
    script: tuple[tuple[float, float, str, str, dict[str, object]], ...]

    @property
    def seconds_min(self) -> float:
        """A shorter run has no fault, because only whole cycles are scheduled."""
        return FIRST_CYCLE_AT_S + self.cycle_s


SCENARIOS: dict[str, Scenario] = {
    "power-and-pauses": Scenario(
        "NATS 2.12 (Jepsen, 2025): some nodes are stopped, another loses power with what it had not synced, the first "
        "go on, others are stopped. A majority that never saw a write must not vote it away.",
        nodes=5,
        cycle_s=9.0,
        script=(
            (0.0, 2.5, "pause", "minority", {}),
            (1.0, 3.0, "power", "leader", {"brownout_ms": 50}),
            (3.0, 2.5, "pause", "minority", {}),
            (6.2, 1.0, "power", "all", {"brownout_ms": 50}),
        ),
    ),
    "one-flipped-bit": Scenario(
        "NATS 2.12 (Jepsen, 2025): a bit flips in the data file of a minority, followers or the leader, among kills. "
        "It must cost that copy alone.",
        nodes=3,
        cycle_s=7.0,
        script=(
            (0.0, 3.5, "rot", "follower", {"flips": 1}),
            (1.5, 1.0, "reset", "any", {"times": 1}),
            (5.0, 1.0, "kill", "leader", {}),
        ),
    ),
    "handover-under-fire": Scenario(
        "leadership is handed over and all nodes are restarted in turn, with partitions and kills in the middle.",
        nodes=3,
        cycle_s=14.0,
        script=(
            (0.0, 1.0, "transfer", "leader", {}),
            (0.1, 1.5, "partition", "leader", {"kind": "leader", "lost": True}),
            (3.5, 1.0, "transfer", "leader", {}),
            (3.6, 1.0, "kill", "leader", {}),
            (6.5, 1.0, "rolling", "all", {"pause_s": 0.0}),
            (8.0, 1.0, "lossy", "all", {"lose": 0.2, "double": 0.1}),
            (8.5, 0.5, "transfer", "leader", {}),
        ),
    ),
    "members-under-fire": Scenario(
        "members change while nodes are killed and cut off: one after the other is replaced, leaders too.",
        nodes=3,
        cycle_s=12.0,
        script=(
            (0.0, 1.0, "members", "follower", {}),
            (0.1, 1.0, "kill", "leader", {}),
            (2.0, 1.0, "partition", "leader", {"kind": "leader", "lost": True}),
            (5.5, 1.0, "members", "leader", {}),
            (5.6, 1.0, "partition", "leader", {"kind": "leader", "lost": False}),
            (8.0, 1.0, "kill", "follower", {}),
        ),
    ),
    "leader-alone-has-it": Scenario(
        "our own: followers that are slow to sync lose their power together, while the leader, which has it all, is "
        "stopped. Everything they had acknowledged must be on their disks.",
        nodes=3,
        cycle_s=9.0,
        script=(
            (0.0, 0.7, "power", "followers", {"brownout_ms": 250}),
            (0.45, 4.5, "pause", "leader", {}),
        ),
    ),
    "stale-follower-returns": Scenario(
        "our own: a follower misses committed entries, and returns while the leader is dead. It must not be elected.",
        nodes=3,
        cycle_s=6.0,
        script=(
            (0.0, 1.6, "kill", "follower", {}),
            (1.0, 3.0, "kill", "leader", {}),
        ),
    ),
    "majority-restarts": Scenario(
        "our own: a leader is cut off with entries that nobody else has, while the others restart. They must not "
        "elect a leader in its term.",
        nodes=3,
        cycle_s=9.0,
        script=(
            (0.0, 6.0, "partition", "leader", {"kind": "leader", "lost": True}),
            (0.35, 0.3, "kill", "followers", {}),
        ),
    ),
    "deposed-leader-returns": Scenario(
        "our own: a leader is cut off with entries that nobody else has, and returns two terms later, when the first "
        "append that it gets does not match its log. It must not commit those entries.",
        nodes=3,
        cycle_s=13.0,
        script=(
            (0.0, 10.0, "partition", "leader", {"kind": "leader", "lost": True}),
            (3.5, 0.3, "kill", "leader", {}),
        ),
    ),
    "leader-receives-nothing": Scenario(
        "our own: a leader can send but not receive, so it steps down with entries that the next leader commits. It "
        "must not tell their publishers that they were rejected.",
        nodes=3,
        cycle_s=2.0,
        script=((0.0, 1.4, "partition", "leader", {"kind": "one-way-in", "lost": False}),),
    ),
    "late-answers": Scenario(
        "our own: a follower's links are slow, so a read can reach it after a write that the leader's answer under "
        "way does not include. That read must wait for the next answer.",
        nodes=3,
        cycle_s=3.0,
        script=((0.0, 2.5, "slow", "follower", {"delay_ms": 150.0}),),
    ),
    "coordinated-power-loss": Scenario(
        "NATS 2.12 (Jepsen, 2025): all nodes lose power at the same moment, again and again.",
        nodes=3,
        cycle_s=5.0,
        script=((0.0, 0.5, "power", "all", {"brownout_ms": 50}),),
    ),
}


def faults_of(name: str) -> set[str]:
    """The faults in the scenario."""
    return {fault for _, _, fault, _, _ in SCENARIOS[name].script}


def specs(name: str, seed: int, seconds: float) -> list[FaultSpec]:
    """The schedule of a scenario: its script, repeated for ``seconds``."""
    scenario = SCENARIOS[name]
    rng = random.Random(f"scenario {seed}")
    found: list[FaultSpec] = []
    cycle = FIRST_CYCLE_AT_S
    while cycle + scenario.cycle_s <= seconds:
        for at, lasts, fault, target, settings in scenario.script:
            start = cycle + at + rng.uniform(0.0, 0.3)
            found.append(
                FaultSpec(len(found) + 1, start, lasts, fault, target, dict(settings), rng.getrandbits(32), True)
            )
        cycle += scenario.cycle_s
    return found
