"""Sends the messages of one webhook, as a worker of its consumer group in each log that its filters span.

The group keeps the order of each key, schedules retries and makes dead letters. The client batches acknowledgements.
`push.webhooks.flow` decides when to send. What is left here is I/O.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

import structlog
import trio

from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.client.push.status import read_status
from lanyinglog.client.push.webhooks import read_endpoint, read_headers, read_secrets
from lanyinglog.client.tables.paging import paged_scan
from lanyinglog.errors import ConfigError, LanyingError, Unavailable, UnknownGroup, UnknownLog
from lanyinglog.format.batch import Message
from lanyinglog.format.per_log import in_log
from lanyinglog.format.routes import MAIN, NO_ROUTES
from lanyinglog.push.http import HttpRequest, retry_after_s
from lanyinglog.push.status import STATUS_TABLE, TEXT_CHARS_MAX, PusherReport, open_problems, report_prefix
from lanyinglog.push.webhooks.attempts import DeliveryAttempt
from lanyinglog.push.webhooks.flow import (
    DOWN_S_MAX,
    RETRYING_MAX,
    UNTRIED_S_MAX,
    AttemptVerdict,
    WebhookAttempt,
    WebhookFlow,
)
from lanyinglog.push.webhooks.request import answer_text, signed_request, webhook_body, webhook_id
from lanyinglog.push.webhooks.settings import WebhookLimits
from lanyinglog.push.webhooks.webhook import Endpoint, WebhookSecrets, group_of
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.http.failures import AddressRefused, HttpFailure, HttpTimeout
from lanyinglog.pusher.webhooks import turns
from lanyinglog.pusher.webhooks.history import AttemptHistory

CREDIT = 512
ACK_LINGER_S = 0.05
"""Each batch of acknowledgements is an entry of the log, which costs the nodes more than ten messages do."""
ASK_S = 2.0
"""The timeout of questions that only refine the breaker, and must not hold up deliveries."""

_DETAILS = {
    "down": "the receiver is down, and is probed at least once a minute: {answer}",
    "refused": "the pusher does not connect: {answer}",
    "throttled": "nothing is sent, because the receiver asks to wait: {answer}",
    "too_many_retries": f"{RETRYING_MAX:,} messages or more wait for a retry, so it sends slowly: {{answer}}",
}
_OUTCOMES = {AttemptVerdict.ACK: "sent", AttemptVerdict.FAIL: "failed", AttemptVerdict.REJECT: "failed"}

log = structlog.get_logger()
Serve = Callable[[Jobs], Awaitable[None]]


class _Target(NamedTuple):
    endpoint: Endpoint
    secrets: WebhookSecrets
    headers: Mapping[str, str]

    def __repr__(self) -> str:
        return f"<webhook {self.endpoint.name}>"


class _Change:
    """A change of one webhook's settings, which cancels the waits of all its tasks, but not their requests."""

    def __init__(self) -> None:
        self.cancel_called = False
        self._scopes: set[trio.CancelScope] = set()

    @contextmanager
    def scope(self) -> Iterator[trio.CancelScope]:
        with trio.CancelScope() as scope:
            self._scopes.add(scope)
            if self.cancel_called:
                scope.cancel()
            try:
                yield scope
            finally:
                self.release(scope)

    def release(self, scope: trio.CancelScope) -> None:
        """Exempts the rest of the block of ``scope`` from the cancellation."""
        self._scopes.discard(scope)

    def cancel(self) -> None:
        self.cancel_called = True
        for scope in self._scopes:
            scope.cancel()


class WebhookDelivery:
    def __init__(self, context: PusherContext, name: str) -> None:
        self.meter = context.meter("webhook", name)
        self.history = AttemptHistory(context.client, self.meter)
        self.is_removed = False
        self._context, self._name = context, name
        self._endpoint: Endpoint | None = None
        self._flow = WebhookFlow(WebhookLimits())
        self._until_changed = _Change()
        self._request_ended = trio.lowlevel.ParkingLot()
        self._pause_reason: str | None = None
        self._failed_at = math.inf

    def reload(self) -> None:
        """Makes the delivery read its webhook's rows again, once the requests under way have ended."""
        self.is_removed = False
        self._until_changed.cancel()

    async def run(self) -> None:
        """Delivers until the webhook is removed."""
        while True:
            self._until_changed, self._pause_reason = _Change(), None
            endpoint = await read_endpoint(self._context.client, self._name)
            if endpoint is None and not self._until_changed.cancel_called:
                self.is_removed = True
                return
            was_down = self._endpoint is None and endpoint is not None and await self._is_reported_down(endpoint)
            self._follow(endpoint)
            if was_down:  # or each restart would use attempts of further keys, and leave none to probe with
                self._flow.assume_down()
            if endpoint is not None and endpoint.paused is None:
                await self._work(endpoint)
            else:
                with self._until_changed.scope():
                    await trio.sleep_forever()
            if self._pause_reason is not None and endpoint == await read_endpoint(self._context.client, self._name):
                await self._context.client.webhooks.pause(self._name, self._pause_reason)
                log.warning("webhook_paused", name=self._name, why=self._pause_reason)

    async def _is_reported_down(self, endpoint: Endpoint) -> bool:
        """Whether a pusher has reported the receiver as down. Reports from before the webhook's creation are about an
        earlier one of this name.
        """
        statuses = await read_status(self._context.client, "webhook", self._name)
        return any(status.problem == "down" and (status.since or 0) >= endpoint.created for status in statuses)

    def _follow(self, endpoint: Endpoint | None) -> None:
        """Switches to the settings in ``endpoint``. After a change of a setting, a retry, a pause or a resume, it
        forgets the old receiver's failures.
        """
        if endpoint == self._endpoint:
            return
        if endpoint is not None:
            self._flow = WebhookFlow(endpoint.limits)
        if self._endpoint is not None:
            self.meter.clear_problem()
            if endpoint is None or endpoint.created != self._endpoint.created:
                self.history.forget()
        self._endpoint = endpoint

    async def _work(self, endpoint: Endpoint) -> None:
        client, describe = self._context.client, partial(self._describe, MAIN)
        if endpoint.limits.needs_one_pusher:
            with self._until_changed.scope() as waiting:
                await turns.wait_for_turn(describe)
            if waiting.cancel_called:
                return
        # Without filters, this never creates the group.
        async with client.log(MAIN).work(group_of(self._name), credit=CREDIT, timeout=math.inf) as jobs:
            # The group may by now belong to a new webhook of this name, whose messages must not go to the old URL.
            if endpoint != await read_endpoint(client, self._name):
                return
            secrets = await read_secrets(client, self._name)
            if secrets is None:
                raise ConfigError("its secret is missing or malformed: rotate it")
            serve = partial(self._serve, _Target(endpoint, secrets, await read_headers(client, endpoint)))
            async with trio.open_nursery() as others:
                if endpoint.limits.needs_one_pusher:
                    if not await turns.has_turn(describe, jobs._connection.member):
                        return
                    others.start_soon(self._leave_when_turn_lost, describe, jobs._connection.member)
                others.start_soon(self._follow_logs, others, serve)
                await serve(jobs)

    async def _leave_when_turn_lost(self, describe: turns.Describe, member: str) -> None:
        with self._until_changed.scope():
            await turns.wait_turn_lost(describe, member)
            self._until_changed.cancel()

    async def _serve(self, target: _Target, jobs: Jobs) -> None:
        """Delivers the jobs of one log until something changes, and waits for the requests under way."""
        jobs._pace_acks(ACK_LINGER_S)
        async with trio.open_nursery() as requests:
            with self._until_changed.scope():
                while True:
                    job = await self._next_job(jobs)
                    attempt = self._flow.begin((job.log, job.seq), job.key, trio.current_time())
                    requests.start_soon(self._deliver, job, attempt, jobs, target)

    async def _follow_logs(self, tasks: trio.Nursery, serve: Serve) -> None:
        """Starts a worker in each other log of the group's filters, now or when it is created."""
        client, routes, started = self._context.client, NO_ROUTES, set[str]()
        with self._until_changed.scope():
            while True:
                routes = await client.wait_routes(routes)
                group = await self._describe(MAIN)
                started &= {route.id for route in routes}
                for route in filter(None, map(routes.get, routes.logs_of(group["filters"]))):
                    if route.id not in started:
                        started.add(route.id)
                        tasks.start_soon(self._work_in, route.name, group, serve)

    async def _work_in(self, name: str, in_main: Mapping[str, Any], serve: Serve) -> None:
        """Works in the log ``name`` until it is removed. If it has no group yet, it is newer than the webhook."""
        work = partial(self._context.client.log(name).work, group_of(self._name), credit=CREDIT, timeout=math.inf)
        try:
            with self._until_changed.scope() as joining:
                try:
                    await self._describe(name)
                except UnknownGroup:
                    await self._describe(MAIN)  # raises if the webhook is being removed
                    work = partial(work, in_main["filters"], start="first", **_arguments(in_main["options"]))
                async with work() as jobs:
                    self._until_changed.release(joining)
                    await serve(jobs)
        except* UnknownLog:
            pass  # its group is gone too

    async def _describe(self, log: str) -> dict[str, Any]:
        """Returns the ``group_info`` of the webhook's group in ``log``. It waits for a log that is down, so that the
        others go on.
        """
        while True:
            with suppress(Unavailable):
                return await self._context.client.log(log).ask("group_info", group=group_of(self._name))

    async def _next_job(self, jobs: Jobs) -> Job:
        """Waits until the webhook may send, and returns a job that may be sent now. The job is taken last, because only
        then is it certain that this pusher has it.
        """
        while True:
            while wait_s := self._flow.wait_s(trio.current_time()):
                with trio.move_on_after(wait_s):
                    await self._request_ended.park()
            job = await anext(jobs)
            if self._flow.admits((job.log, job.seq), trio.current_time()) and not self._until_changed.cancel_called:
                return job
            job.release()  # an answer came while it waited, or the flow looks for another message
            await trio.lowlevel.checkpoint()

    async def _deliver(self, job: Job, attempt: WebhookAttempt, jobs: Jobs, target: _Target) -> None:
        endpoint, secrets, headers = target
        try:
            with job:
                now, id = self._context.now(), webhook_id(job.original_seq, jobs.lineage)
                request = signed_request(endpoint.url, id, webhook_body(_message(job)), secrets.keys(now), now, headers)
                verdict, answer = await self._send(request, attempt, endpoint.limits.timeout_s)
                self._record(job, verdict, answer, now, trio.current_time() - attempt.began)
                self._settle(job, verdict, answer)
                if verdict is not AttemptVerdict.ACK:
                    await self._review(answer, job.log)
        finally:
            self._flow.end(attempt)
            self._request_ended.unpark_all()

    async def _send(
        self, request: HttpRequest, attempt: WebhookAttempt, timeout_s: float
    ) -> tuple[AttemptVerdict, str]:
        try:
            response = await self._context.http.request(request, timeout=timeout_s, lane=group_of(self._name))
        except AddressRefused as refusal:
            return self._flow.refused(attempt, trio.current_time()), str(refusal)
        except HttpTimeout as timeout:
            return self._flow.timed_out(attempt, trio.current_time()), str(timeout)
        except HttpFailure as failure:
            return self._flow.judge(attempt, None, trio.current_time()), str(failure)
        wait_s = retry_after_s(response, self._context.now())
        return self._flow.judge(attempt, response.status, trio.current_time(), wait_s), answer_text(response)

    def _record(self, job: Job, verdict: AttemptVerdict, answer: str, began: float, seconds: float) -> None:
        outcome, pusher = _OUTCOMES.get(verdict, "retried"), self._context.settings.name
        times = round(began, 6), round(seconds, 3)
        attempt = DeliveryAttempt(job.original_seq, job.log, *times, outcome, answer[:TEXT_CHARS_MAX], pusher)
        self.history.add(attempt, is_first=job.deliveries == 1 and job.seq == job.original_seq)
        self.meter.answered(answer)
        self.meter.count(outcome)

    def _settle(self, job: Job, verdict: AttemptVerdict, answer: str) -> None:
        if verdict is AttemptVerdict.ACK:
            job.ack()
            self.meter.delay(self._context.now() - job.timestamp / 1e9)
            if self._flow.problem is None:
                self.meter.clear_problem()
        elif verdict is AttemptVerdict.FAIL:
            job.fail(answer)
        elif verdict is AttemptVerdict.REJECT:
            job.reject(f"{answer}, while {RETRYING_MAX:,} messages waited for a retry")
        else:
            job.release()
        if verdict is AttemptVerdict.PAUSE:
            self._pause(f"the receiver answered {answer}")

    def _pause(self, reason: str) -> None:
        self._pause_reason = reason
        self._until_changed.cancel()

    async def _review(self, answer: str, log: str) -> None:
        """After a failure: reports the webhook's problem, if it has one, and pauses it if that has lasted too long."""
        flow, since = self._flow, None
        with trio.move_on_after(ASK_S), suppress(LanyingError):
            if flow.take_count_request():
                group = await self._context.client.log(log).ask("group_info", group=group_of(self._name))
                flow.count_retrying(group["failed"], trio.current_time())
            if flow.problem is not None and flow.in_flight == 1:
                since = await self._count_failing_time()
        if flow.problem is not None:
            self.meter.set_problem(flow.problem, _DETAILS[flow.problem].format(answer=answer), since=since)
            if since is not None and self.meter.report.failing_s >= DOWN_S_MAX:
                self._pause(f"nothing was delivered for {DOWN_S_MAX // 86_400} days; the last answer: {answer}")
        elif self.meter.report.problem is not None and self.meter.report.problem.state in _DETAILS:
            self.meter.clear_problem()  # a receiver that refuses a message is up

    async def _count_failing_time(self) -> float:
        """Advances ``failing_s``, and returns when the problem began. Both span all pushers, and their restarts."""
        rows = paged_scan(
            self._context.client.table(STATUS_TABLE), report_prefix("webhook", self._name), linearizable=False
        )
        reports = [report async for row in rows if (report := PusherReport.decode(row.value)) is not None]
        own, now = self.meter.report, self._context.now()
        own.failing_s += min(max(0, now - self._failed_at), UNTRIED_S_MAX)
        problems = open_problems([*reports, own])
        own.failing_s, self._failed_at = max((report.failing_s for report, _ in problems), default=0), now
        return problems[0][1].since if problems else now


def _message(job: Job) -> Message:
    """The message of ``job``. A dead letter that is redriven looks like its original, except for its timestamp."""
    headers = job.headers
    if job.original_seq != job.seq:
        headers = {name: value for name, value in headers.items() if not name.startswith("dead-")}
    return in_log(Message, job.log)(job.original_seq, job.timestamp, job.topic, job.key, headers, job.payload)


def _arguments(options: Mapping[str, Any]) -> dict[str, Any]:
    """The arguments of `Client.work` that create a group with ``options``."""
    backoff = [wait_ms / 1_000 for wait_ms in options.get("backoff_ms", ())] or None
    same = {name: options[name] for name in ("mode", "max_deliver", "hold")}
    return {**same, "ack_timeout": options["ack_timeout_s"], "backoff": backoff}
