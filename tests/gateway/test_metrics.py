"""A node's metrics are those of docs/monitoring.md, and have the right values."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.parser import text_string_to_metric_families as parsed
from support.edge_reports import edge_row
from support.manual import site_page

from lanyinglog.gateway.metrics.metrics import answers, routes
from lanyinglog.gateway.metrics.metrics_port import Pages
from lanyinglog.groups.delivery.diagnosis import GroupCounts
from lanyinglog.groups.group_census import OTHERS, Census, CensusRow
from lanyinglog.log.histogram import Histogram
from lanyinglog.log.status import Figures, NodeStatus
from lanyinglog.log.writer import WRITE_BOUNDS_S
from lanyinglog.raft.status import PeerStatus, ReplicaStatus

BOARD = Path(__file__).resolve().parents[2] / "docs" / "grafana.json"
PAGE = site_page("monitoring.md")
OF_NODES, _, OF_EDGES = PAGE.partition("### An edge's metrics port")

REPLICA = ReplicaStatus(
    node="n1", role="leader", term=7, leader="n1", commit=41, applied=40, durable=42, damaged=(5, 6), catch_up=None,
    peers={"n2": PeerStatus(39, 3, None, connected=True, round_trip_ms=20.5), "n3": PeerStatus(None, None, None)},
    members={"n1": "voter", "n2": "voter", "n3": "learner"},
)  # fmt: skip
STATUS = NodeStatus(
    REPLICA, log="main", pid=1, client="n1:1", peer="n1:2", leader_client="n1:1", first_seq=11, last_seq=1_000,
    storage_full=False, file_bytes=4096,
    health={"version": "0.1.0", "engine": "0.3.17", "disk_bytes": 100, "disk_free_bytes": 60,
            "ca_ends": 2e9, "limits": {"keys": (250, 1_000)}, "expiring_clients": ["till"]},
)  # fmt: skip


def _figures(**changes: Any) -> Figures:
    writes = Histogram(WRITE_BOUNDS_S)
    for seconds in (0.0005, 0.001, 0.004, 2.0):
        writes.add(seconds)
    return Figures(
        replace(STATUS, replica=replace(REPLICA, **changes)),
        connections=9,
        waiting_batches=2,
        waiting_bytes=300,
        appended_bytes=5_000,
        kept_bytes=4_000,
        writes=writes,
        loop_lag=writes,
        loop_lag_cpu=Histogram((0.25,)),
        stages={"queue": Histogram((0.1,)), "sync": writes},
        rejections={"no_token": 0, "forbidden": 7},
        certificate_ends=1_798_761_600.0,
    )


async def _census() -> Census:
    counts = GroupCounts(members=1, held=2, behind=3, acked=4, failed=5, letters=6, missed=7, paused=True)
    return Census([CensusRow('a"\\b', counts, 8.5), CensusRow(OTHERS, counts, None)], 1_200, trio.current_time())


def _node_with_logs() -> Pages:
    """The process of quotes answers, and that of news does not."""
    logs = [{"log": name, "state": "running", "restarts": 2} for name in ("quotes", "news")]
    main = replace(_figures(), status=replace(STATUS, health={**STATUS.health, "logs": logs}), edges=[edge_row()])
    quotes = answers(lambda: replace(_figures(), status=replace(STATUS, log="quotes", last_seq=5)), _census)

    async def ask_logs(name: str) -> dict[str, Any]:
        return {"quotes": await quotes[name](), "news": None}

    return routes(lambda: main, ask_logs=ask_logs, ask_groups=_census)


def _with_logs_and_edges() -> str:
    return trio.run(_node_with_logs()["/metrics"]).body.decode()


def test_one_page_has_all_logs_and_leaves_the_series_of_main_as_they_are() -> None:
    text, alone = _with_logs_and_edges(), trio.run(routes(_figures)["/metrics"]).body.decode()
    assert {line for line in alone.splitlines() if line.startswith("lanyinglog")} <= set(text.splitlines())
    for line in ('messages_total{log="quotes"} 5.0', 'log_process_up{log="news"} 0.0', 'edge_up{edge="e1"} 1.0'):
        assert f"\nlanyinglog_{line}\n" in text
    names = [family.name for family in text_string_to_metric_families(text)]
    assert len(names) == len(set(names)), "the series of a metric must stand together"
    assert not re.search("lanyinglog_(edge|log)_", alone)


def test_the_groups_of_every_log_have_series() -> None:
    samples = [one for family in parsed(_with_logs_and_edges()) for one in family.samples]

    def series(**labels: str) -> dict[str, float]:
        return {one.name.removeprefix("lanyinglog_group_"): one.value for one in samples if one.labels == labels}

    sums = {"members": 1, "in_flight_messages": 2, "lag_messages": 3, "retrying_messages": 5, "dead_letters": 6}
    sums |= {"missed_messages": 7, "paused": 1, "stuck": 0}
    named = sums | {"acked_messages_total": 4, "oldest_message_age_seconds": 8.5}
    named |= {"failures_total": 0, "dead_lettered_messages_total": 0}
    assert series(group='a"\\b') == series(group='a"\\b', log="quotes") == named
    assert series(group=OTHERS) == sums, "an unknown age has no series, and a sum is no counter"


def test_a_log_that_is_down_fails_only_the_probe_for_all_logs() -> None:
    assert trio.run(_node_with_logs()["/ready"]).status == 200
    assert trio.run(_node_with_logs()["/ready?logs=all"]).body == b"not ready: log news: its process does not answer\n"


def _samples() -> dict[str, float]:
    """name{labels} -> value, for the node's own metrics."""
    answer = trio.run(routes(_figures)["/metrics"])
    assert answer.status == 200
    return {
        sample.name + "".join(f"{{{key}={value}}}" for key, value in sorted(sample.labels.items())): sample.value
        for family in parsed(answer.body.decode())
        for sample in family.samples
    }


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("lanyinglog_role{role=leader}", 1),
        ("lanyinglog_role{role=follower}", 0),
        ("lanyinglog_members{kind=voter}", 2),
        ("lanyinglog_has_leader", 1),
        ("lanyinglog_catching_up", 0),
        ("lanyinglog_certificate_end_time_seconds", 1_798_761_600),
        ("lanyinglog_ca_end_time_seconds", 2e9),
        ("lanyinglog_expiring_client_certificates", 1),
        ("lanyinglog_limit_used_ratio{limit=keys}", 0.25),
        ("lanyinglog_term", 7),
        ("lanyinglog_commit_index", 41),
        ("lanyinglog_applied_index", 40),
        ("lanyinglog_durable_index", 42),
        ("lanyinglog_messages_total", 1_000),
        ("lanyinglog_appended_bytes_total", 5_000),
        ("lanyinglog_first_seq", 11),
        ("lanyinglog_kept_bytes", 4_000),
        ("lanyinglog_damaged_entries", 2),
        ("lanyinglog_peer_connected{peer=n3}", 0),
        ("lanyinglog_peer_lag_entries{peer=n2}", 3),
        ("lanyinglog_peer_round_trip_seconds{peer=n2}", 0.0205),
        ("lanyinglog_client_connections", 9),
        ("lanyinglog_waiting_batches", 2),
        ("lanyinglog_waiting_bytes", 300),
        ("lanyinglog_storage_full", 0),
        ("lanyinglog_disk_free_bytes", 60),
        ("lanyinglog_write_seconds_bucket{le=0.001}", 2),
        ("lanyinglog_write_seconds_bucket{le=0.005}", 3),
        ("lanyinglog_write_seconds_bucket{le=1.0}", 3),
        ("lanyinglog_write_seconds_count", 4),
        ("lanyinglog_write_seconds_sum", 2.0055),
        ("lanyinglog_stage_seconds_bucket{le=0.005}{stage=sync}", 3),
        ("lanyinglog_stage_seconds_sum{stage=sync}", 2.0055),
        ("lanyinglog_stage_seconds_count{stage=queue}", 0),
        ("lanyinglog_event_loop_lag_seconds_sum", 2.0055),
        ("lanyinglog_event_loop_lag_cpu_seconds_count", 0),
    ],
)
def test_a_metric_is_what_the_node_says(name: str, value: float) -> None:
    assert _samples()[name] == pytest.approx(value)


def test_a_follower_reports_no_lag() -> None:
    assert "lanyinglog_peer_lag_entries{peer=n3}" not in _samples()


def test_the_page_has_every_metric_with_its_type() -> None:
    document = dict(re.findall(r"^\| `(lanyinglog_\w+)` \| (\w+) \|", OF_NODES, re.MULTILINE))
    text = _with_logs_and_edges()
    exported = dict(re.findall(r"^# TYPE (lanyinglog_\w+) (\w+)$", text, re.MULTILINE))
    exported["lanyinglog_node_info"] = "info" if exported["lanyinglog_node_info"] == "gauge" else "?"
    assert document == exported


def test_expressions_of_the_page_name_metrics_that_there_are() -> None:
    names = set(re.findall(r"^\w+", _with_logs_and_edges(), re.MULTILINE))
    asked = re.findall(r"lanyinglog_\w+", PAGE[PAGE.index("## Queries") :])
    assert asked and set(asked) <= names


@pytest.mark.parametrize(
    ("changes", "status", "expected_text"),
    [
        ({}, 200, "ready"),
        ({"role": "follower", "leader": "n2"}, 200, "ready"),
        ({"leader": None, "role": "candidate"}, 503, "it knows no leader"),
        ({"catch_up": "it is at entry 4 of 900"}, 503, "it is at entry 4 of 900"),
        ({"role": "stranger", "leader": "n2"}, 503, "it is not a member"),
    ],
)
def test_a_node_is_ready_when_it_can_serve(changes: dict[str, Any], status: int, expected_text: str) -> None:
    answer = trio.run(routes(lambda: _figures(**changes))["/ready"])
    assert answer.status == status
    assert expected_text in answer.body.decode()


@pytest.mark.parametrize(
    ("peer", "status"),
    [
        (PeerStatus(39, 3, None, connected=True), 503),
        (PeerStatus(39, 3, None, connected=False), 200),
        (PeerStatus(39, 100_000, None, connected=True), 200),
        (PeerStatus(None, None, None, connected=True), 200),
    ],
)
def test_a_leader_gets_browsers_only_if_no_other_node_can_have_them(peer: PeerStatus, status: int) -> None:
    answer = trio.run(routes(lambda: _figures(peers={"n2": peer}))["/ready?role=follower"])
    assert answer.status == status


def test_a_write_counts_in_its_bound_and_all_above() -> None:
    times = Histogram(WRITE_BOUNDS_S)
    times.add(WRITE_BOUNDS_S[2])
    assert [count for _, count in times.cumulative()] == [0, 0, *[1] * (len(WRITE_BOUNDS_S) - 1)]


def test_the_dashboard_for_grafana_asks_for_metrics_that_exist() -> None:
    panels = json.loads(BOARD.read_text())["panels"]
    asked = {
        name for panel in panels for one in panel["targets"] for name in re.findall(r"lanyinglog_\w+", one["expr"])
    }
    assert len(asked) > 10
    assert asked <= {
        *re.findall(r"^\w+", _with_logs_and_edges(), re.MULTILINE),
        *re.findall(r"\| `(\w+)` \|", OF_EDGES),
    }
    labels = {name for panel in panels for one in panel["targets"] for name in re.findall(r"{{(\w+)}}", str(one))}
    assert labels <= {"instance", "peer", "stage", "log", "edge", "process", "group"}, "Prometheus adds the first"
