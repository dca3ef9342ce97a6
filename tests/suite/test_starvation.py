"""A missed time limit gets a second try only if the machine was starved while it was measured."""

from __future__ import annotations

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest
from acceptance import assertions
from acceptance.assertions import TooSlow, require_time, time_limits
from suite import starvation
from suite.starvation import SAMPLE_S
from support.prerequisites import needs


class Machine:
    """A kernel's counters in virtual time, and a meter that reads them."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = self.own_cpu_s = self.waited_s = self.stolen_s = 0.0
        clock = SimpleNamespace(monotonic=lambda: self.now, process_time=lambda: self.own_cpu_s)
        monkeypatch.setattr(assertions, "time", clock)
        monkeypatch.setattr(starvation, "time", clock)
        self.pids = [1, 2, 3]
        monkeypatch.setattr(starvation.Family, "waited_s", lambda family: dict.fromkeys(self.pids, self.waited_s))
        monkeypatch.setattr(starvation.psutil, "cpu_times", lambda percpu: [SimpleNamespace(steal=self.stolen_s)] * 8)
        self.meter = starvation.Meter()

    def run(self, seconds: float, *, waiting: float = 0.1, stolen: float = 0.02) -> None:
        for _ in range(round(seconds / SAMPLE_S)):
            self.now += SAMPLE_S
            self.waited_s += waiting * SAMPLE_S
            self.stolen_s += stolen * SAMPLE_S
            self.meter.sample()


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(monkeypatch)


@pytest.mark.parametrize("cause", ["waiting", "stolen"])
@pytest.mark.parametrize("starved_phase", ["before", "during", "after"])
def test_only_starvation_during_the_measurement_counts(machine: Machine, cause: str, starved_phase: str) -> None:
    shares = {"before": {}, "during": {}, "after": {}, starved_phase: {cause: 0.8}}
    with pytest.raises(TooSlow) as caught, time_limits(machine.meter):
        machine.run(100, **shares["before"])
        machine.run(10)
        machine.run(5, **shares["during"])
        require_time(False, "late", last_s=5)
        machine.run(100, **shares["after"])
    assert caught.value.may_repeat == (starved_phase == "during")


def test_a_starved_miss_does_not_excuse_another(machine: Machine) -> None:
    with pytest.raises(TooSlow, match="not starved") as caught, time_limits(machine.meter):
        for waiting in (0.8, 0.1, 0.8):
            machine.run(10, waiting=waiting)
            require_time(False, "late", last_s=5)
    assert not caught.value.may_repeat


def test_a_long_period_is_not_starved_for_its_length(machine: Machine) -> None:
    machine.run(20, waiting=1)
    machine.now += 2
    machine.run(600)
    assert not machine.meter.between(0, machine.now).is_starved


@pytest.mark.parametrize(("own_cpu_s", "is_starved"), [(0, True), (2, False)], ids=["paused", "computing"])
def test_a_late_sample_is_a_pause_unless_the_process_has_computed(
    machine: Machine, own_cpu_s: float, is_starved: bool
) -> None:
    machine.run(10)
    machine.now += 2
    machine.own_cpu_s += own_cpu_s
    assert machine.meter.between(0, machine.now).is_starved == is_starved


def test_the_waits_of_a_killed_process_count(machine: Machine) -> None:
    machine.run(5, waiting=0.9)
    machine.pids.clear()
    machine.run(1)
    assert machine.meter.between(0, machine.now).is_starved


@needs("Linux")
def test_a_daemon_is_measured_after_its_parent_has_ended_and_no_other_program_is() -> None:
    family = starvation.Family()
    script = "import os, sys\nif os.fork() == 0: print(os.getpid(), flush=True)\nsys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        daemon = int(parent.stdout.readline())
        family.waited_s()
        parent.kill()
        parent.wait()
        measured = family.waited_s()
    assert daemon in measured
    assert os.getppid() not in measured
