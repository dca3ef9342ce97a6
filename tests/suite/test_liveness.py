"""A wait is judged by its progress. A standstill is a violation unless the machine was starved."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace

import psutil
import pytest
import trio
from simulated_machine import simulated_machine
from suite import liveness, starvation
from suite.checkers import check
from suite.checkers.findings import Findings
from suite.client_process import ClientProcess
from suite.cluster import Cluster
from suite.liveness import STANDSTILL_S, WAIT_S_MAX, Pending, Stall
from support.prerequisites import needs
from synthetic_histories import PLANTERS, job_lost, result_missing, synthetic_run

from lanyinglog.errors import BadRequest, Unavailable

IDLE, STARVED = 0.05, 0.6
NEVER = float("inf")


@pytest.mark.parametrize(
    ("mark", "done_s", "share", "is_violation", "ends_s", "words"),
    [
        pytest.param(lambda now: now // 60, 600, IDLE, None, 600, "", id="slow progress"),
        pytest.param(lambda now: now // 60, 600, STARVED, None, 600, "", id="slow progress while starved"),
        pytest.param(lambda now: 0, 300, STARVED, None, 300, "", id="a long pause while starved"),
        pytest.param(lambda now: 0, NEVER, IDLE, True, STANDSTILL_S, "advanced for 90 s", id="a standstill"),
        pytest.param(lambda now: min(now, 200), NEVER, IDLE, True, 290, "advanced for 90 s", id="a late standstill"),
        pytest.param(lambda now: now % 10 // 5, NEVER, IDLE, True, 95, "advanced for 90 s", id="back and forth"),
        pytest.param(lambda now: 0, NEVER, STARVED, False, WAIT_S_MAX, "n2 waited for a core", id="starved for ever"),
        pytest.param(lambda now: now, NEVER, IDLE, False, WAIT_S_MAX, "too slow", id="progress for ever"),
    ],
)
def test_a_wait_is_judged_by_progress_and_starvation(monkeypatch, mark, done_s, share, is_violation, ends_s, words):
    machine = simulated_machine(monkeypatch, starved_share=share)
    stall = liveness.wait(lambda: None if machine.now >= done_s else Pending("behind", {"applied": mark(machine.now)}))
    assert (stall and stall.is_violation, machine.now) == (is_violation, pytest.approx(ends_s, abs=2))
    assert words in (stall.description if stall else "")


def test_a_standstill_that_outlasts_the_starvation_is_a_violation(monkeypatch):
    machine = simulated_machine(monkeypatch, starved_share=STARVED)

    def look():
        machine.starved_share = STARVED if machine.now < 2 * STANDSTILL_S else IDLE
        return Pending("behind")

    assert liveness.wait(look).is_violation
    assert machine.now == pytest.approx(3 * STANDSTILL_S, abs=3)


@needs("Linux")
def test_processes_that_share_a_core_wait_for_it_and_one_that_sleeps_does_not():
    def waited_s(process):
        return sum(seconds for thread, seconds in starvation.waited_s(os.getpid()).items() if thread.id == process.pid)

    with ExitStack() as stack:
        processes = []
        for work in ("input()", "while True: pass", "while True: pass"):
            command = [sys.executable, "-S", "-c", f"print(flush=True)\n{work}"]
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            stack.callback(process.kill)
            os.sched_setaffinity(process.pid, {min(os.sched_getaffinity(0))})
            process.stdout.readline()
            processes.append(process)
        sleeping, busy, _ = processes

        def busy_waits_for(seconds):
            goal_s = waited_s(busy) + seconds
            assert not liveness.wait(lambda: Pending("it has its core") if waited_s(busy) < goal_s else None, 20)

        while psutil.Process(sleeping.pid).status() != "sleeping":
            busy_waits_for(0.05)
        before_s = waited_s(sleeping)
        busy_waits_for(0.2)
        assert waited_s(sleeping) == before_s


@pytest.fixture
def clients(tmp_path):
    process = ClientProcess({"history": tmp_path / "history.jsonl", "logs": 0, "workers": []})
    yield process
    process.recorder.close()


@pytest.mark.parametrize(
    ("stuck_at", "share", "verdicts"),
    [(None, STARVED, []), (3, IDLE, [True]), (3, STARVED, [False])],
    ids=["it drains in five minutes", "it stands still", "it is starved"],
)
@pytest.mark.trio
async def test_a_pipeline_may_drain_slowly_but_not_stand_still(
    clients, autojump_clock, monkeypatch, stuck_at, share, verdicts
):
    monkeypatch.setattr(liveness, "LOOK_S", 1.0)
    monkeypatch.setattr(starvation, "waited_s", lambda _: {starvation.Thread("n2", 1): share * trio.current_time()})
    jobs = iter(range(10))

    async def drain():
        for job in jobs:
            await trio.sleep(NEVER if job == stuck_at else 30)
            clients.counters.marks["pipeline"] = job
            if job == 1:
                raise Unavailable("no leader has answered in time")

    clients._finishers = {"pipeline": drain, "mqtt in main": partial(trio.sleep, 1)}
    await clients._finish()
    assert [(stall.is_violation, stall.unfinished) for stall in clients.stalls] == [
        (verdict, ("pipeline",)) for verdict in verdicts
    ]
    assert bool(list(jobs)) == bool(verdicts)


@pytest.mark.trio
async def test_an_error_that_slowness_does_not_explain_is_a_violation(clients, autojump_clock):
    async def drain():
        raise BadRequest("no")

    clients._finishers = {"pipeline": drain}
    await clients._finish()
    assert [stall.is_violation for stall in clients.stalls] == [True]


def anomalies(plant, *stalls: Stall) -> dict[str, int]:
    made, findings = synthetic_run(1), Findings()
    plant(made)
    assert findings.add_stalls(stalls) == [stall.description for stall in stalls if not stall.is_violation]
    return check(made.history, made.final_log, findings).counts


@pytest.mark.parametrize("plant", [plant for plant in PLANTERS if plant not in (job_lost, result_missing)])
def test_a_safety_anomaly_is_found_on_a_starved_machine(plant):
    assert PLANTERS[plant] in anomalies(plant, Stall("starved", False, ("queue", "pipeline")))


@pytest.mark.parametrize(("plant", "workload"), [(job_lost, "queue"), (result_missing, "pipeline")])
def test_work_is_not_lost_if_its_own_workload_was_too_slow_to_finish(plant, workload):
    assert PLANTERS[plant] not in anomalies(plant, Stall("starved", False, (workload,)))
    assert PLANTERS[plant] in anomalies(plant, Stall("starved", False, ("keyed",)))
    assert {PLANTERS[plant], "no-recovery"} <= anomalies(plant, Stall("stuck", True, (workload,))).keys()


@pytest.mark.parametrize(
    ("speed", "share", "is_violation"),
    [(1, IDLE, None), (0, IDLE, True), (0, STARVED, False)],
    ids=["it catches up in five minutes", "it stands still", "it is starved"],
)
def test_convergence_is_judged_by_the_slowest_node(monkeypatch, speed, share, is_violation):
    machine = simulated_machine(monkeypatch, starved_share=share)

    def statuses(_log):
        commit = 300 + machine.now  # the leader goes on with entries of its own
        leader = {"role": "leader", "commit": commit, "applied": commit, "last_seq": 1, "peers": {}}
        return {"n1": leader, "n2": leader | {"role": "follower", "applied": min(commit, 2 * speed * machine.now)}}

    cluster = SimpleNamespace(nodes=["n1", "n2"], statuses=statuses, detect_exits=list, standstill_s=STANDSTILL_S)
    stall = Cluster.wait_converged(cluster)
    assert (stall and stall.is_violation) is is_violation
