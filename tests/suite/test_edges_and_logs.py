"""Runs with edges and several logs: their options, and how lanes, topics and histories are divided among the logs."""

from __future__ import annotations

import errno
import json
import os
from collections import Counter
from pathlib import Path

import pytest
from suite import cli, faults, workloads
from suite.checkers.findings import Findings
from suite.checkers.node_logs import check_child_exits
from suite.client_pool import GROUPED, lanes_of
from suite.history import load_logs
from suite.message_ids import GROUPS, LOG_LANES, QUEUE, identify, log_of, message_id, payload_of, topic_of
from suite.settings import Settings


def settings_of(*arguments: str) -> Settings:
    options = cli._parser().parse_args(arguments)
    cli._complete(options)
    return cli._settings(options, 1, Path("report"))


@pytest.mark.parametrize(("preset", "own"), [("edges", faults.OF_EDGES), ("logs", faults.OF_LOGS)])
def test_a_preset_adds_its_faults_and_its_replay_command_repeats_it(preset: str, own: tuple[str, ...]) -> None:
    settings = settings_of("--preset", preset)
    assert set(settings.faults) - set(faults.NAMES) == set(own)
    assert settings_of(*settings.replay.split()[3:]) == settings


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--faults", "kill-edge"], "kill-edge needs --edges"),
        (["--faults", "pause-log"], "pause-log needs --logs"),
        (["--logs", "1", "--scenario", "coordinated-power-loss"], "power needs a run without --logs"),
        (["--scenario", "deposed-leader-returns", "--seconds", "14"], "needs at least --seconds 15"),
    ],
)
def test_a_fault_that_does_not_fit_is_refused(arguments: list[str], message: str, capsys) -> None:
    with pytest.raises(SystemExit):
        settings_of(*arguments)
    assert message in capsys.readouterr().err


def test_each_log_has_its_own_lanes_and_groups_stay_in_main() -> None:
    parts = lanes_of(settings_of("--logs", "2", "--workload", "append,queue,spanning"))
    lanes = [(one["workload"], lane) for one in parts["writers"] + parts["readers"] for lane in one["lanes"]]
    assert max(Counter(lane for _, lane in lanes).values()) == 1
    logs = {name: {log_of(lane) for other, lane in lanes if other == name} for name, _ in lanes}
    assert logs == {"append": {0, 1, 2}, "queue": {0}, "spanning": {0, 1, 2}}


def test_a_message_is_recognized_only_with_the_topic_of_its_log() -> None:
    in_main, in_other = message_id(5, 7), message_id(2 * LOG_LANES + 5, 7)
    assert topic_of(in_other) == f"log2.{topic_of(in_main)}"
    assert identify(topic_of(in_other), payload_of(in_other)) == in_other
    assert identify(topic_of(in_main), payload_of(in_other)) is None


def test_a_history_is_divided_by_the_lanes_of_its_operations(tmp_path: Path) -> None:
    lines = [
        {"f": "publish", "w": lane, "t0": 0, "t1": 1, "r": "ok", "id": message_id(lane, 0), "n": 1, "seq": 1, "ts": 1}
        for lane in (1, LOG_LANES + 1, LOG_LANES + 2)
    ]
    (file := tmp_path / "history.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    assert {log: history.publishes for log, history in load_logs([file]).items()} == {0: 1, 1: 2}


def test_the_jobs_of_all_workers_are_in_the_history_of_main(tmp_path: Path) -> None:
    line = {"f": "job", "w": QUEUE << 16 | 1, "g": "pipeline", "seq": 1, "id": 1, "t0": 0, "t1": 1, "r": "ack", "c": 2}
    (file := tmp_path / "history.jsonl").write_text(json.dumps(line) + "\n")
    assert {log: len(history.jobs[0]) for log, history in load_logs([file]).items()} == {0: 1}


def test_no_other_workload_publishes_to_the_topic_of_a_group() -> None:
    together = set(workloads.ALL_NAMES) - set(workloads.ALONE)
    parts = lanes_of(settings_of("--workload", ",".join(together)))
    of_groups = {topic for topic, _ in GROUPS.values()}
    lanes = [(one["workload"], lane) for one in parts["writers"] for lane in one["lanes"]]
    assert {name for name, lane in lanes if topic_of(message_id(lane, 0)) in of_groups} == together & GROUPED.keys()


def test_a_child_that_the_suite_did_not_kill_is_an_anomaly() -> None:
    events = [
        {"event": "log_failed", "log": "log1", "why": "it ended with signal 9"},
        {"event": "log_failed", "log": "log1", "why": "it ended with exit code 1"},
        {"event": "edge_process_ended", "process": 1, "how": "signal 9"},
        {"event": "edge_process_ended", "process": 1, "how": "signal 11"},
    ]
    check_child_exits("n1", "\n".join(map(json.dumps, events)).encode(), findings := Findings())
    assert findings.counts == {"node-ended": 2}


def test_a_log_may_lack_space_only_at_its_start() -> None:
    full = {"event": "log_failed", "log": "log1", "why": os.strerror(errno.ENOSPC)}
    events = [full, {"event": "ready", "log": "log1"}, full, full]
    check_child_exits("n1", "\n".join(map(json.dumps, events)).encode(), findings := Findings())
    assert findings.counts == {"node-ended": 1}
