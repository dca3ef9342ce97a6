"""The clock and the load of a machine, as the waits of `suite.liveness` see them."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from suite import liveness, starvation


@dataclass
class SimulatedMachine:
    """The node n2 waits for a core for ``starved_share`` of the time."""

    starved_share: float
    now: float = 0.0
    waited_s: float = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, _seconds: float) -> None:
        self.now += 1
        self.waited_s += self.starved_share


def simulated_machine(monkeypatch: pytest.MonkeyPatch, *, starved_share: float = 0.0) -> SimulatedMachine:
    """Each look of a wait takes a second."""
    machine = SimulatedMachine(starved_share)
    monkeypatch.setattr(liveness, "time", machine)
    monkeypatch.setattr(starvation, "waited_s", lambda _: {starvation.Thread("n2", 1): machine.waited_s})
    return machine


def measure_always(monkeypatch: pytest.MonkeyPatch, *, is_starved: bool) -> None:
    """Makes every `starvation.Meter` report that of any period."""
    measured = starvation.Starvation(period_s=10, waited_s=8 if is_starved else 1)
    monkeypatch.setattr(starvation.Meter, "between", lambda meter, since, until: measured)
