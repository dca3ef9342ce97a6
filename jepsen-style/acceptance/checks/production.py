"""A cluster with all features in use keeps its guarantees, and shows no error, while an operator works on it.

`acceptance.production` has the parts. A finding does not end the check, and all are listed in the end.
"""

from __future__ import annotations

import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import leak_probe
import mock_providers

from acceptance.assertions import Skipped, Violated, note_miss
from acceptance.installation import EDGE, NODES, PUSHER
from acceptance.production import process_logs, stuck_parts
from acceptance.production.broken_worker import broken_worker
from acceptance.production.deployment import LOGS, Deployment, wait_until
from acceptance.production.features import ACTION_PAUSE_S, FEATURES
from acceptance.production.java_apps import java_apps
from acceptance.production.procedures import PROCEDURES, ROUTINE
from acceptance.production.reads import Reads
from acceptance.production.resources import SAMPLE_S, Resources
from acceptance.production.workloads import Workloads
from acceptance.scale import Scale

MINUTES = 5
AGE, MESSAGES_MAX = "5m", 20_000
ROUTINE_S = 300
ELECTION = "election without a cause"


def run(scale: Scale) -> dict[str, Any]:
    """Takes ``scale.minutes``, and then as long as the procedures and the final checks need."""
    if mock_providers.NODE is None:
        raise Skipped("needs Node.js")
    ends_at = time.monotonic() + 60 * (scale.pick(MINUTES, 0) if scale.minutes is None else scale.minutes)
    figures: dict[str, Any] = {}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-check-")))
        leaks = stack.enter_context(leak_probe.probing())
        deployment = Deployment(directory, stack, has_small_caches=scale.minutes is not None)
        with deployment.step("the check could not go on"):
            figures = _use(deployment, scale, ends_at)
        _stop_and_read_logs(deployment)
        if leaked := leaks():
            deployment.report("memory leak", "\n".join(leaked))
    judge(deployment)
    return {**deployment.figures, **figures}


def judge(deployment: Deployment) -> None:
    """Raises `Violated`, unless starvation can cause every finding. Then they count as exceeded time limits."""
    found = deployment.findings
    lines = {kind: f"{kind} ({deployment.repeats[kind]} times): {example}" for kind, example in found.items()}
    if deployment.repeats - Counter(miss.message for miss in deployment.misses):
        raise Violated("\n".join([*lines.values(), f"found: {'; '.join(found)}"]))
    for miss in deployment.misses:
        note_miss(miss._replace(message=lines[miss.message]))


def _use(deployment: Deployment, scale: Scale, ends_at: float) -> dict[str, str]:
    figures = {}
    _set_up_logs(deployment)
    workloads = Workloads(deployment)
    with workloads.copying(), ExitStack() as stack:
        for feature in (*FEATURES, broken_worker, *scale.pick([java_apps], [])):
            stack.enter_context(deployment.step(feature.__name__))
            if action := stack.enter_context(contextmanager(feature)(deployment)):
                stack.enter_context(deployment.repeating(action, ACTION_PAUSE_S))
        workloads.start()
        reads = Reads(deployment)
        deployment.say("the cluster is in use")
        running_commands = partial(deployment.repeating, reads.run_next, scale.pick(4, 0.2))
        with deployment.repeating(reads.get_next, 0.7):
            with running_commands():
                _follow(deployment, PROCEDURES)
            for parts in (stuck_parts.QUICK, *scale.pick(stuck_parts.SLOW, ())):  # a command may rightly fail now
                with deployment.timed_step("stuck parts"):
                    stuck_parts.require_noticed(deployment, parts)
            if time.monotonic() < ends_at:
                with running_commands():
                    figures["resources"] = _run_steadily(deployment, ends_at)
                    _follow(deployment, PROCEDURES)  # now on a cluster that has aged
        reads.finish()
        deployment.say("all reads are done")
        with deployment.timed_step("doctor calls a healthy part stuck"):
            wait_until(lambda: _remaining_problems(deployment))
        deployment.say("doctor is content")
    deployment.say("the history is checked")
    return figures


def _remaining_problems(deployment: Deployment) -> list[str]:
    deployment.run("group clear-missed invoices")  # retention removes its dead letter at any time after `AGE`
    return stuck_parts.problems(deployment)


def _set_up_logs(deployment: Deployment) -> None:
    """The second log begins above its limit, so that retention is at work in a short run too."""
    name = LOGS[1]
    deployment.run(f"log set --max-age {AGE} --yes")
    deployment.run(f"log create {name} --topics {name}.> --max-age {AGE} --max-messages {MESSAGES_MAX}")
    for _ in range(30):
        deployment.client.publish_batch([(f"{name}.past", b"21.5")] * (MESSAGES_MAX // 20))
    wait_until(lambda: deployment.client.log(name).log_info()["first_seq"] == 1 and "retention has deleted nothing")


def _follow(deployment: Deployment, procedures: Sequence[Callable[[Deployment], None]]) -> None:
    for procedure in procedures:
        with deployment.timed_step(procedure.__name__):
            procedure(deployment)
            deployment.say(f"{procedure.__name__} is done")


def _run_steadily(deployment: Deployment, ends_at: float) -> str:
    resources = Resources(deployment)
    with deployment.repeating(resources.sample, SAMPLE_S):
        while (left_s := ends_at - time.monotonic()) > ROUTINE_S:
            time.sleep(ROUTINE_S)
            _follow(deployment, ROUTINE)
        time.sleep(max(0, left_s))
    return resources.judge()


def _stop_and_read_logs(deployment: Deployment) -> None:
    deployment.restarts.append((time.time(), float("inf")))
    for name in (PUSHER, EDGE, *NODES):
        with deployment.step(f"stopping {name}"):
            deployment.stop(name)
    logs = {file.parent.name: file.read_text(errors="replace") for file in deployment.files.glob("*/*.log")}
    for kind, text in process_logs.errors(logs):
        deployment.report(kind, text)
    for wall_time, text in process_logs.elections_without_cause(logs, deployment.restarts):
        elected_at = time.monotonic() - (time.time() - wall_time)
        deployment.report_miss(ELECTION, text, since=elected_at, until=elected_at)
    if deployment.findings:
        kept = Path(tempfile.mkdtemp(prefix="lanyinglog-findings-"))
        for name, text in logs.items():
            (kept / f"{name}.log").write_text(text)
        deployment.say(f"the logs of the processes are in {kept}")
