"""The reports of several pushers make one status."""

from __future__ import annotations

import pytest

from lanyinglog.diagnostics.push_checks import check_pushers, check_reports, check_webhooks
from lanyinglog.format.tables import Row
from lanyinglog.push.status import DeliveryProblem, PusherReport, merge
from lanyinglog.push.webhooks.info import combine_groups, describe_webhook
from lanyinglog.push.webhooks.webhook import Endpoint

NOW = 1_000_000.0


def merged(*reports):
    rows = [Row("k", report.encode(), 1, 1, {}) for report in reports]
    [status] = merge([*rows, Row("k", b'{"kind": 1}', 1, 1, {}), Row("k", b"\xff", 1, 1, {})], NOW)
    return status


def test_counts_and_delays_are_those_of_all_pushers_in_the_last_hour():
    one, other = PusherReport("webhook", "a", "p1", NOW), PusherReport("webhook", "a", "p2", NOW)
    one.period(NOW - 3_700).counts["failed"] = 1_000
    one.period(NOW - 3_000).counts.update(sent=90, failed=25)
    other.period(NOW).counts["sent"] = 10
    one.period(NOW - 3_000).add_delay(0.02, 90)
    other.period(NOW).add_delay(3, 10)
    status = merged(one, other)
    assert (status.counts, status.success_rate) == ({"sent": 100, "failed": 25}, 0.8)
    assert (status.delay_p50_s, status.delay_p99_s, status.pushers) == (0.025, 5, ["p1", "p2"])


def test_a_report_stays_small_and_successes_do_not_push_out_an_error():
    report = PusherReport("webhook", "a", "p")
    for at in range(0, 86_400, 60):
        report.period(at).counts["sent"] += 1
        report.add_answer(f"{at} {'x' * 999}", at)
    for _ in range(99):
        report.add_answer("200 OK", NOW)
    assert len(report.encode()) < 5_000 and len({text for _, text in report.answers}) == 10


@pytest.mark.parametrize(("age_s", "ok_at", "shown"), [(10, 0, "halted"), (200, 0, None), (10, NOW - 5, None)])
def test_a_problem_is_shown_unless_its_pusher_is_gone_or_another_has_succeeded_since(age_s, ok_at, shown):
    halted = PusherReport("provider", "a", "p1", NOW - age_s, problem=DeliveryProblem("halted", "bad key", NOW - 500))
    status = merged(halted, PusherReport("provider", "a", "p2", NOW, ok_at))
    assert status.problem == shown
    assert [one.found for one in check_reports([status])] == (["a is halted: bad key"] if shown else [])


@pytest.mark.parametrize(
    ("group", "filter", "members", "has_notifications", "expected"),
    [
        ("webhook.mine", "orders", 0, False, []),
        ("webhook.a", "$push.webhook.a", 0, False, [False]),
        ("webhook.a", "$push.webhook.a", 2, False, [True]),
        ("push.webhook-test", "$push.webhook-test", 0, False, []),
        ("other", "orders", 1, True, [False]),
    ],
)
def test_doctor_misses_a_pusher_only_if_there_is_work_for_one(group, filter, members, has_notifications, expected):
    row = {"group": group, "filters": [filter], "members": members, "paused": False, "behind": 0}
    assert [one.ok for one in check_pushers([row], has_notifications=has_notifications)] == expected


@pytest.mark.parametrize(("members", "behind", "is_named"), [(0, 2, True), (0, 0, False), (1, 2, False)])
def test_doctor_names_a_provider_whose_jobs_no_running_pusher_takes(members, behind, is_named):
    rows = [
        {"group": name, "filters": [f"${name}"], "members": count, "paused": False, "behind": behind}
        for name, count in [
            ("push.send.fcm.bulk", 1),
            ("push.send.apns.urgent", members),
            ("push.send.apns.bulk", members),
        ]
    ]
    problems = [one.found for one in check_pushers(rows) if not one.ok]
    assert problems == ["no running pusher has the provider apns, so its notifications wait"] * is_named


@pytest.mark.parametrize(
    ("answers", "retrying", "ok"),
    [
        ({5: "connection refused"}, 1, False),
        ({7_200: "500 Internal Server Error", 9_000: "200 OK"}, 5, False),
        ({5: "500 Internal Server Error", 9: "200 OK"}, 1, True),
        ({500: "200 OK", 900: "500 Internal Server Error"}, 1, True),
        ({5: "connection refused"}, 0, True),
    ],
)
def test_doctor_reports_a_webhook_that_delivers_nothing_although_no_breaker_is_open(answers, retrying, ok):
    """The report is that of a pusher that is gone."""
    report = PusherReport("webhook", "a", "p", NOW - 500, answers=[(NOW - age, one) for age, one in answers.items()])
    endpoint = Endpoint("a", "https://a.example/", 0)
    group = {"paused": False, "why": "lane_held", "words": "", "failed": retrying, "members": 1}
    [finding] = check_webhooks([describe_webhook(endpoint, group, merged(report), NOW)])
    assert finding.ok == ok and (ok or finding.found.endswith(answers[min(answers)]))


def test_doctor_blames_the_log_and_not_the_receiver_while_a_log_of_a_webhook_is_down():
    endpoint = Endpoint("a", "https://a.example/", 0)
    counts = dict.fromkeys(("behind", "failed", "letters", "missed", "acked"), 0)
    in_main = {"group": "webhook.a", "paused": False, "why": "nothing_new", "words": "", "members": 1, **counts}
    [finding] = check_webhooks([describe_webhook(endpoint, combine_groups(in_main, {"quotes": None}), None, NOW)])
    assert not finding.ok and "the log quotes does not answer" in finding.found
    assert finding.advice.startswith("bring that log's nodes back")


def test_doctor_names_the_last_error_of_a_provider_that_takes_other_sends():
    report = PusherReport("provider", "a", "p", NOW, answers=[(NOW - 9, "429"), (NOW, "sent")])
    report.period(NOW).counts.update(sent=3, retried=1)
    [finding] = check_reports([merged(report)])
    assert (finding.ok, finding.found) == (True, "a took 3 of 4 sends in the last hour; last error: 429")
