"""The verdicts of the check `production`, and how it finds new routes and commands."""

from __future__ import annotations

import json
from collections import Counter
from datetime import UTC, datetime

import click
import pytest
from acceptance.assertions import TooSlow, Violated, time_limits
from acceptance.checks import production
from acceptance.production import process_logs, reads, resources
from acceptance.production.deployment import Deployment, Unanswered
from simulated_machine import measure_always
from suite.starvation import Meter


def _line(at: float, event: str, level: str = "info", **fields: object) -> str:
    return json.dumps(
        {"event": event, "level": level, "timestamp": datetime.fromtimestamp(at, UTC).isoformat()} | fields
    )


@pytest.mark.parametrize(
    ("other", "restarts", "found"),
    [
        ("", [], 1),
        ("", [(90, 110)], 0),
        ("", [(10, 20)], 1),
        (_line(100, "handed_over"), [], 0),
        (_line(50, "handed_over"), [], 1),
        (_line(100, "handed_over", log="log1"), [], 1),
        (_line(100, "event_loop_stalled", cause="waiting"), [], 0),
        (_line(100, "event_loop_stalled", cause="cpu"), [], 1),
    ],
)
def test_an_election_needs_a_cause(other: str, restarts: list[tuple[float, float]], found: int) -> None:
    terms = "\n".join([_line(0, "leader", term=1, leader="n1"), _line(100, "leader", term=2, leader="n2")])
    assert len([*process_logs.elections_without_cause({"n1": other, "n2": terms, "n3": terms}, restarts)]) == found


def test_errors_and_tracebacks_are_found_but_no_warnings() -> None:
    logs = {"n1": _line(0, "answer_failed", "error"), "n2": _line(0, "feed_down", "warning")}
    logs["e1"] = "Traceback (most recent call last):\n"
    assert list(dict(process_logs.errors(logs))) == ["logged answer_failed", "traceback of e1"]


def test_a_cache_and_a_sawtooth_level_off_and_a_leak_does_not() -> None:
    assert resources.levels_off([50 + min(minute, 20) for minute in range(42)], noise=2)
    assert resources.levels_off([50 + 10 * (minute % 5) for minute in range(42)], noise=2)
    assert not resources.levels_off([50 + minute / 2 for minute in range(42)], noise=2)


def test_a_new_command_is_run_unless_it_is_known_to_write() -> None:
    coupon = click.Group("coupon", [click.Command(name, params=[click.Argument(["id"])]) for name in ("add", "peek")])
    [(name, command)] = reads.reading_commands(click.Group(commands=[coupon]))
    assert (name, reads.command_lines(name, command, {"coupon": "c1"})) == ("coupon peek", [["c1"]])


def test_a_new_route_needs_an_example_of_its_parameter() -> None:
    assert reads.target_of("/v1/coupons/{id}", {}, {"coupon": "c 1"}) == "/v1/coupons/c%201"
    with pytest.raises(Violated, match="id or coupon"):
        reads.target_of("/v1/coupons/{id}", {}, {})


class DeploymentWithoutProcesses(Deployment):
    def __init__(self) -> None:
        self.findings = {}
        self.repeats = Counter()
        self.misses = []
        self._began = 0.0


def _verdict_after(*errors: Exception) -> Violated:
    deployment = DeploymentWithoutProcesses()
    for error in errors:
        with deployment.timed_step("a request"):
            raise error
    with pytest.raises(Violated) as caught, time_limits(Meter()):
        production.judge(deployment)
    return caught.value


@pytest.mark.parametrize("is_starved", [True, False])
def test_unanswered_requests_get_a_second_try_only_after_starvation(
    monkeypatch: pytest.MonkeyPatch, is_starved: bool
) -> None:
    measure_always(monkeypatch, is_starved=is_starved)
    verdict = _verdict_after(Unanswered("503"), Unanswered("504"))
    assert isinstance(verdict, TooSlow)
    assert verdict.may_repeat == is_starved


def test_an_unanswered_request_hides_no_other_finding_of_its_step(monkeypatch: pytest.MonkeyPatch) -> None:
    measure_always(monkeypatch, is_starved=True)
    verdict = _verdict_after(Unanswered("503"), Violated("a message is lost"))
    assert not isinstance(verdict, TooSlow)
    assert "a message is lost" in str(verdict)
