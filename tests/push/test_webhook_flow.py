"""What each answer of a receiver means for its message and for the webhook: the table in docs/webhooks.md."""

from __future__ import annotations

import heapq
import math
from collections import Counter, deque
from itertools import count

import pytest

from lanyinglog.push.webhooks.flow import AttemptVerdict, WebhookFlow
from lanyinglog.push.webhooks.settings import WebhookLimits

ACK, FAIL, RELEASE, PAUSE, REJECT = AttemptVerdict


def warm(**limits):
    """A flow whose receiver has answered quickly, so that it has its full concurrency."""
    flow = WebhookFlow(WebhookLimits(**limits))
    for _ in range(6):
        for attempt in [flow.begin(key, key, 0) for key in range(flow.limit)]:
            flow.end(attempt)
            flow.judge(attempt, 200, 0)
    return flow


def answer(flow, status, key="k", now=0.0, retry_after_s=None):
    attempt = flow.begin(key, key, now)
    flow.end(attempt)
    return flow.judge(attempt, status, now, retry_after_s)


def down(flow):
    assert [answer(flow, None, key) for key in range(5)] == [FAIL] * 5
    return flow


@pytest.mark.parametrize(
    ("status", "retry_after_s", "verdict", "limit", "wait_s"),
    [
        *((status, None, ACK, 16, 0) for status in (200, 204, 299)),
        (410, None, PAUSE, 16, 0),
        (429, None, RELEASE, 8, 1),
        (429, 0, RELEASE, 8, 1),
        *((status, 3_600, RELEASE, 8, 3_600) for status in (429, 502, 503, 504)),
        *((status, None, FAIL, 8, 0) for status in (502, 503, 504)),
        *((status, 30, FAIL, 16, 0) for status in (None, 301, 307, 400, 401, 404, 500)),
    ],
)
def test_an_answer_means_what_the_table_says(status, retry_after_s, verdict, limit, wait_s):
    flow = warm()
    assert answer(flow, status, retry_after_s=retry_after_s) is verdict
    assert (flow.limit, flow.wait_s(0), flow.problem) == (limit, wait_s, "throttled" if wait_s > 60 else None)


def test_requests_that_were_under_way_together_halve_the_limit_once_and_successes_restore_it():
    flow = warm()
    attempts = [flow.begin(key, key, 0) for key in range(16)]
    assert flow.wait_s(0) == math.inf
    for attempt in attempts:
        flow.end(attempt)
        flow.judge(attempt, 429, 0)
    assert (flow.limit, flow.wait_s(0)) == (8, 1)
    for _ in range(200):
        answer(flow, 200)
    assert flow.limit == 16


def test_a_receiver_that_only_answers_429_is_asked_less_and_less_and_reported():
    flow, waits = warm(), []
    for _ in range(8):
        assert answer(flow, 429, now=sum(waits)) is RELEASE
        waits.append(flow.wait_s(sum(waits)))
    assert (waits, flow.limit, flow.problem) == ([1, 2, 4, 8, 16, 32, 60, 60], 1, "throttled")


def test_a_long_retry_after_is_reported_until_it_is_over_although_a_request_under_way_succeeds():
    flow = warm()
    answer(flow, 429, retry_after_s=3_600)
    assert (answer(flow, 200, now=1), flow.problem) == (ACK, "throttled")
    assert (answer(flow, 200, now=3_600), flow.problem) == (ACK, None)


def test_one_key_or_scattered_failures_never_open_the_breaker():
    flow, keys = warm(), count()
    assert {answer(flow, 500) for _ in range(50)} == {FAIL}
    for _ in range(50):
        answer(flow, 200)
        assert {answer(flow, 500, next(keys)) for _ in range(4)} == {FAIL}
    assert flow.problem is None


def test_after_five_keys_it_only_probes_which_uses_no_attempt_until_one_succeeds():
    flow = warm()
    late = [flow.begin(key, key, 0) for key in range(10, 20)]
    down(flow)
    for attempt in late:
        flow.end(attempt)
        assert flow.judge(attempt, None, 0) is RELEASE
    now, waits = 0.0, []
    for key in range(8):
        waits.append(flow.wait_s(now))
        now += waits[-1]
        assert (flow.limit, flow.problem) == (1, "down")
        assert answer(flow, None, key, now) is RELEASE
    assert waits == [1, 2, 4, 8, 16, 32, 60, 60]
    assert answer(flow, 200, now=now + 60) is ACK
    assert (flow.limit, flow.problem, flow.wait_s(now + 60)) == (2, None, 0)
    assert answer(flow, 500, now=now + 60) is FAIL


def test_a_probe_obeys_retry_after():
    flow = down(warm())
    assert answer(flow, 503, retry_after_s=600) is RELEASE
    assert (flow.problem, flow.wait_s(0)) == ("down", 600)


@pytest.mark.parametrize(("retrying", "problem"), [(4_999, None), (5_000, "too_many_retries")])
def test_it_only_probes_while_5000_messages_wait_for_a_retry(retrying, problem):
    flow = warm()
    for key in range(100):
        assert not flow.take_count_request()
        answer(flow, 200)
        answer(flow, 500, key)
    assert flow.take_count_request() and not flow.take_count_request()
    flow.count_retrying(retrying, 0)
    assert (flow.problem, flow.limit) == (problem, 1 if problem else 16)


def test_a_refused_address_uses_no_attempt():
    flow = warm()
    assert flow.refused(flow.begin(1, "k", 0), 0) is RELEASE
    assert (flow.problem, flow.limit) == ("refused", 1)


@pytest.mark.parametrize("status", [400, 409, 413, 415, 422])
def test_refused_messages_never_open_the_breaker_and_end_an_outage(status):
    flow = down(warm())
    assert {answer(flow, status, key, now=1) for key in range(100)} == {FAIL}
    assert (flow.problem, flow.limit, flow.wait_s(1)) == (None, 16, 0)


def work_off(flow, backlog, status_of, *, now, until):
    """Sends as a pusher does, until the time ``until``. Returns the time, message and verdict of each request."""
    sent = []
    while backlog and (now := now + flow.wait_s(now) + 1e-6) < until:
        message = backlog.popleft()
        verdict = RELEASE
        if flow.admits(message, now):
            sent.append((now, message, verdict := answer(flow, status_of(message), message, now)))
        if verdict is RELEASE:
            backlog.append(message)
    return sent


@pytest.mark.parametrize("status", [302, 401, 403, 404, 500, 502])
@pytest.mark.parametrize(("poisoned", "wait_s"), [(100, 1.1), (1_000, 10.1)])
def test_a_good_message_is_found_behind_those_that_the_receiver_fails_on(status, poisoned, wait_s):
    flow, backlog = warm(), deque(range(poisoned))
    sent = work_off(flow, backlog, lambda _: status, now=0, until=600)
    assert Counter(verdict for *_, verdict in sent)[FAIL] == 5 and len(sent) < poisoned + 20
    backlog.append("good")
    sent = work_off(flow, backlog, lambda one: 200 if one == "good" else status, now=600, until=700)
    assert [at < 600 + wait_s for at, _, verdict in sent if verdict is ACK] == [True]
    assert (flow.problem, list(backlog)) == (None, [])  # the others have failed, and wait for their retries


@pytest.mark.parametrize(("status", "requests"), [(None, 20), (503, 20), (500, 5_020)])
def test_a_receiver_that_is_down_gets_few_probes_however_long_the_backlog_is(status, requests):
    sent = work_off(warm(), deque(range(20_000)), lambda _: status, now=0, until=600)
    assert len(sent) <= requests and Counter(verdict for *_, verdict in sent)[FAIL] == 5


def test_with_too_many_retries_refusals_are_dead_letters_only_while_other_messages_are_taken():
    flow = warm()
    flow.count_retrying(5_000, 0)
    assert (answer(flow, 400, 1), flow.problem) == (FAIL, None)
    assert [answer(flow, status, status, now=9) for status in (200, 400)] == [ACK, REJECT]
    flow.count_retrying(5_000, 9)
    assert (flow.problem, answer(flow, 400, now=70)) == (None, FAIL)


def serve(flow, *, workers, service_s, messages, timeout_s=15.0):
    """A receiver that also runs the requests that time out in its queue. Returns their number, and the time taken."""
    free, answers, now, timeouts, left = [0.0] * workers, [], 0.0, 0, list(range(messages))
    while left or answers:
        if left and (not answers or now + flow.wait_s(now) < answers[0][0]):
            now += flow.wait_s(now)
            attempt = flow.begin(left.pop(), None, now)
            heapq.heapreplace(free, done := max(now, free[0]) + service_s(attempt.message))
            heapq.heappush(answers, (min(done, now + timeout_s), done, attempt))
            continue
        now, done, attempt = heapq.heappop(answers)
        flow.end(attempt)
        timeouts += done > now
        flow.timed_out(attempt, now) if done > now else flow.judge(attempt, 204, now)
    return timeouts, now


@pytest.mark.parametrize("workers", [1, 2, 4])
@pytest.mark.parametrize("service_s", [0.1, 0.5, 1, 2, 4, 7])
def test_a_receiver_with_few_workers_is_kept_busy_and_never_times_out(workers, service_s):
    flow = WebhookFlow(WebhookLimits())
    timeouts, took_s = serve(flow, workers=workers, service_s=lambda _: service_s, messages=200)
    assert timeouts == 0 and took_s < 1.5 * 200 * service_s / workers


@pytest.mark.parametrize("service_s", [0.01, 2, 12])
def test_a_receiver_with_many_workers_gets_the_full_concurrency_even_if_it_is_slow(service_s):
    flow = WebhookFlow(WebhookLimits())
    assert serve(flow, workers=99, service_s=lambda _: service_s, messages=200)[0] == 0 and flow.limit == 16


@pytest.mark.parametrize("service_s", [8, 10, 14])
def test_one_worker_that_needs_most_of_the_timeout_is_rarely_tried_with_two_requests(service_s):
    timeouts, took_s = serve(WebhookFlow(WebhookLimits()), workers=1, service_s=lambda _: service_s, messages=200)
    assert timeouts <= 2 * math.ceil(took_s / 600)


def test_a_burst_after_a_quiet_time_starts_with_two_requests():
    flow = warm()
    flow.begin(1, 1, 31)
    assert flow.limit == 2


def test_a_concurrency_and_a_rate_are_not_exceeded():
    assert (warm(concurrency=1).limit, warm(concurrency=40).limit) == (1, 40)
    _, took_s = serve(WebhookFlow(WebhookLimits(rate=4)), workers=99, service_s=lambda _: 0, messages=101)
    assert took_s == pytest.approx(25, abs=0.02)
