"""Sends one provider's jobs. `SendLane` is the worker of its urgent or of its bulk group.

A lane has three tasks, which work on different *rounds* of jobs at the same time:

1. `_take` takes jobs, and looks again at consent, TTL, collapse key and cancel (`recheck`).
2. `_start` starts their requests, each in a task of its own, as fast as the rate and the provider's health allow.
   If that takes long, it rechecks the rest of the round.
3. `_commit` acknowledges finished jobs, in one transaction with their receipts, removals and retry timers.

A crash between 2 and 3 repeats the requests, so delivery is at least once. The two lanes have their own connections to
the log and to the provider, and share only the event loop, the rate and the health.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

import structlog
import trio

from lanyinglog.client.client import Client
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.consumer.worker import Jobs
from lanyinglog.errors import StorageFull, UnknownGroup
from lanyinglog.format.routes import MAIN
from lanyinglog.push.changes import FULL_BYTES, Changes
from lanyinglog.push.names import send_group, send_topic
from lanyinglog.push.providers.base import Provider, PushContent, SendResult, Verdict
from lanyinglog.push.rows import MALFORMED, flaw_of, parse_object
from lanyinglog.push.send_control import ProviderHealth, SendPacer
from lanyinglog.push.send_jobs import TARGETS_MAX, SendJob
from lanyinglog.push.send_outcomes import content_of, recipient_of, settle
from lanyinglog.pusher.context import PusherContext
from lanyinglog.pusher.provider_caller import ProviderCaller
from lanyinglog.pusher.recheck import recheck

REQUESTS_MAX = 200
"""In flight in one lane. With a round trip of 100 ms, that allows 2,000 a second."""
DEVICES_MAX = 1_000
"""Taken and not yet committed in one lane, before the last round. A crash repeats at most these sends."""
ROUND_DEVICES = 100
ROUND_BYTES = 64 << 10
JOB_BYTES_MAX = 100 << 10
"""With these three, the changes of a round fit into a transaction."""
BATCH_JOBS_MAX = 100
CREDIT = 512
ACK_TIMEOUT_S = 10
"""How long a frozen pusher keeps its jobs. A running one extends their deadline."""
BULK_STARTS_PER_PASS = 4
URGENT_STARTS_PER_PASS = 32
"""Requests that begin in one pass of the event loop. An urgent notification is noticed only after a few passes."""
COMMIT_LINGER_S, BULK_COMMIT_LINGER_S = 0.03, 0.25
"""A transaction costs the cluster 50 times as much as one more job in it."""
HELD_S_MAX = 600.0
"""Jobs that have waited this long for a provider become timers, so that they do not stop retention."""
STORAGE_RETRY_S = 1.0
RECHECK_S = 1.0
"""No request starts on an older recheck. Only rounds that wait for a low rate or a slow provider need another."""

log = structlog.get_logger()


class ProviderSender:
    """What the two lanes of a provider share."""

    def __init__(self, context: PusherContext, name: str, provider: Provider, rate_per_s: int | None) -> None:
        self.context, self.name = context, name
        self.meter = context.meter("provider", name)
        self.waiting = trio.lowlevel.ParkingLot()
        """Lanes that are held back. They are woken when sending may go on."""
        self._answered = "", 0.0
        self.use(provider, rate_per_s)

    def use(self, provider: Provider, rate_per_s: int | None) -> None:
        """Changes the settings, and forgets what went wrong with the old ones. Requests in flight are not disturbed."""
        self.caller = ProviderCaller(self.name, provider, self.context.http, self.context.now)
        self.pacer = SendPacer(rate_per_s or provider.limits.rate_per_s)
        self.health = ProviderHealth()
        self.meter.clear_problem()
        self.waiting.unpark_all()

    async def send(self, job: SendJob, content: PushContent, part: slice) -> Sequence[SendResult]:
        """Sends to ``job.targets[part]``."""
        health, targets = self.health, job.targets[part]
        results = await self.caller.send(content, [recipient_of(target) for target in targets])
        now, problem = trio.current_time(), health.problem
        results = [health.record(target.user, one, now) for target, one in zip(targets, results, strict=True)]
        if results[0].slow_down:
            self.pacer.slow_down(now)
        if (answer := results[0].reason or "sent") != self._answered[0] or now - self._answered[1] >= 1:
            self._answered = answer, now
            self.meter.answered(answer)
        if health is self.health and health.problem != problem:
            self._show_problem()
        return results

    def _show_problem(self) -> None:
        if self.health.problem is not None:
            self.meter.set_problem(*self.health.problem)
        else:
            self.meter.clear_problem()
            self.waiting.unpark_all()


@dataclass(slots=True)
class _Round:
    """Jobs that are rechecked and committed together. ``sends`` are those that are well-formed."""

    jobs: list[Job] = field(default_factory=list)
    sends: list[SendJob] = field(default_factory=list)
    changes: Changes = field(default_factory=Changes)
    devices: int = 0
    bytes: int = 0
    unfinished: int = 0
    checked_at: float = 0.0
    delays: list[tuple[float, int]] = field(default_factory=list)


@dataclass(slots=True)
class _Send:
    """A job that is being sent. Its first ``started`` targets have a request, and ``results`` are by their index."""

    round: _Round
    job: SendJob
    content: PushContent
    started: int = 0
    results: dict[int, SendResult] = field(default_factory=dict)

    def next_part(self, size: int) -> slice:
        """The targets of the next request."""
        part = slice(self.started, min(self.started + size, len(self.job.targets)))
        self.started = part.stop
        return part


async def run_lane(sender: ProviderSender, *, bulk: bool) -> None:
    """Works in one of the provider's groups until cancelled. The group is created for its first job, and not before."""
    group, topic = send_group(sender.name, bulk=bulk), send_topic(sender.name, bulk=bulk)
    try:
        await sender.context.client.log(MAIN).ask("group_info", group=group)
    except UnknownGroup:
        await sender.context.wait_until_used(topic)
    async with (
        sender.context.connect() as client,
        client.work(group, topic, credit=CREDIT, ack_timeout=ACK_TIMEOUT_S, max_deliver=0, hold=True) as jobs,
    ):
        await SendLane(sender, client, jobs, bulk=bulk).run()


class SendLane:
    def __init__(self, sender: ProviderSender, client: Client, jobs: Jobs, *, bulk: bool) -> None:
        self._sender, self._client, self._jobs, self._bulk = sender, client, jobs, bulk
        self._now, self._priority = sender.context.now, sender.context.priority
        self._devices = 0
        self._committed = trio.lowlevel.ParkingLot()
        self._requests = trio.Semaphore(REQUESTS_MAX)
        self._started = 0
        self._finished: list[_Round] = []
        self._has_finished = trio.lowlevel.ParkingLot()

    async def run(self) -> None:
        rechecked, to_start = trio.open_memory_channel[_Round](0)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._take, rechecked)
            tasks.start_soon(self._start, to_start, tasks)
            tasks.start_soon(self._commit)

    @property
    def _is_held_back(self) -> bool:
        return self._sender.health.holds_back(bulk=self._bulk)

    # ---------------------------------------------------------------------------------------------------- 1. taking
    async def _take(self, rechecked: trio.MemorySendChannel[_Round]) -> None:
        limit = 1 if self._bulk else BATCH_JOBS_MAX
        while True:
            await self._wait_for_capacity()
            batch = await self._jobs.next_batch(1 if self._is_held_back else limit)
            if not self._bulk:
                self._priority.begin_step()
            for job in batch:
                job.guarded = True  # its ack deadline is extended
            devices = 0
            for round in self._rounds(batch):
                await self._wait_for_capacity()
                seq, devices = max(job.seq for job in round.jobs), devices + round.devices
                self._devices += round.devices
                await self._wait_for_probe(round.jobs[0].timestamp / 1e9 + HELD_S_MAX)
                round.sends = await recheck(self._client, round.sends, round.changes, self._now(), min_seq=seq)
                round.checked_at = trio.current_time()
                await rechecked.send(round)
            if self._bulk and batch:  # jobs that are not taken can go to another pusher, so take one round's worth
                limit = max(1, min(ROUND_DEVICES * len(batch) // devices, 2 * limit, BATCH_JOBS_MAX))

    async def _wait_for_capacity(self) -> None:
        while self._devices >= (1 if self._is_held_back else DEVICES_MAX):
            await self._committed.park()

    async def _wait_for_probe(self, until: float) -> None:
        deadline = trio.current_time() + until - self._now()
        while self._is_held_back and (at := min(self._sender.health.probe_at, deadline)) > trio.current_time():
            with trio.move_on_at(at):
                await self._sender.waiting.park()

    def _rounds(self, batch: Sequence[Job]) -> Iterator[_Round]:
        round = _Round()
        for job in batch:
            round.jobs.append(job)
            try:
                round.sends.append(send := self._parse(job))
                round.devices += len(send.targets) or 1
                round.bytes += len(job.payload)
            except MALFORMED as error:
                round.changes.event("send_job_malformed", topic=job.topic, seq=job.seq, reason=flaw_of(error))
                round.devices += 1
            if round.devices >= ROUND_DEVICES or round.bytes >= ROUND_BYTES or job is batch[-1]:
                yield round
                round = _Round()

    def _parse(self, job: Job) -> SendJob:
        if len(job.payload) > JOB_BYTES_MAX:
            raise ValueError(f"it has more than {JOB_BYTES_MAX} bytes")
        send = SendJob.from_json(parse_object(job.payload))
        if len(send.targets) > TARGETS_MAX:
            raise ValueError(f"it has more than {TARGETS_MAX} devices")
        if (send.provider, send.broadcast) != (self._sender.name, self._bulk):
            raise ValueError("it belongs on another topic")
        return send

    # --------------------------------------------------------------------------------------------------- 2. sending
    async def _start(self, to_start: trio.MemoryReceiveChannel[_Round], tasks: trio.Nursery) -> None:
        async for round in to_start:
            sends = [_Send(round, job, content_of(job)) for job in round.sends if job.targets]
            round.unfinished = len(sends)
            if not sends:
                self._finish(round)
            for send in sends:
                while send.started < len(send.job.targets):
                    await self._start_one(send, sends, tasks)
            if not self._bulk:
                self._priority.end_step()

    async def _start_one(self, send: _Send, sends: Sequence[_Send], tasks: trio.Nursery) -> None:
        """Starts the next request of ``send``, which is one of its round's ``sends``."""
        health, size = self._sender.health, self._sender.caller.provider.limits.devices_per_request
        if send.round.jobs[0].lost:  # this pusher was frozen or cut off, and the round will not be committed
            self._skip(send, size, SendResult(Verdict.RETRY))
            return
        if self._is_held_back and health.problem is not None and trio.current_time() < health.probe_at:
            self._skip(send, size, SendResult(Verdict.HALT, health.problem.reason))
            return
        await self._wait_for_turn(min(size, len(send.job.targets) - send.started))
        if trio.current_time() - send.round.checked_at >= RECHECK_S:
            await self._recheck_rest(send.round, sends)
        if send.started == len(send.job.targets):
            self._requests.release()
        elif self._is_held_back:
            await self._send(send, send.next_part(size))  # a probe, whose result decides about the next request
        else:
            tasks.start_soon(self._send, send, send.next_part(size))

    async def _wait_for_turn(self, devices: int) -> None:
        """Waits until the rate allows a request, and acquires `_requests` for it."""
        if self._bulk:
            await self._priority.give_way()
        self._started += 1
        send_at = self._sender.pacer.reserve(devices, trio.current_time(), bulk=self._bulk)
        if send_at > trio.current_time():
            await trio.sleep_until(send_at)
        elif self._started % (BULK_STARTS_PER_PASS if self._bulk else URGENT_STARTS_PER_PASS) == 0:
            await trio.lowlevel.checkpoint()
        try:
            self._requests.acquire_nowait()
        except trio.WouldBlock:
            await self._requests.acquire()

    async def _recheck_rest(self, round: _Round, sends: Sequence[_Send]) -> None:
        """Takes from ``sends`` the targets without a request that may no longer get it."""
        waiting = [send for send in sends if send.started < len(send.job.targets)]
        rests = [replace(send.job, targets=send.job.targets[send.started :]) for send in waiting]
        rests = await recheck(self._client, rests, round.changes, self._now(), min_seq=0)
        round.checked_at = trio.current_time()
        for send, rest in zip(waiting, rests, strict=True):
            send.job = replace(rest, targets=send.job.targets[: send.started] + rest.targets)
            self._settle_if_complete(send)

    def _skip(self, send: _Send, size: int, result: SendResult) -> None:
        part = send.next_part(size)
        self._record(send, part, [result] * (part.stop - part.start))

    async def _send(self, send: _Send, part: slice) -> None:
        try:
            self._record(send, part, await self._sender.send(send.job, send.content, part))
        finally:
            self._requests.release()

    def _record(self, send: _Send, part: slice, results: Sequence[SendResult]) -> None:
        send.results.update(enumerate(results, part.start))
        self._settle_if_complete(send)

    def _settle_if_complete(self, send: _Send) -> None:
        round, job = send.round, send.job
        if len(send.results) < len(job.targets):
            return
        now, results = self._now(), [send.results[at] for at in range(len(job.targets))]
        settle(round.changes, job, results, now, random.random())
        round.delays.append((now - job.created_at, sum(result.verdict is Verdict.SENT for result in results)))
        round.unfinished -= 1
        if not round.unfinished:
            self._finish(round)

    def _finish(self, round: _Round) -> None:
        self._finished.append(round)
        self._has_finished.unpark()

    # ------------------------------------------------------------------------------------------------ 3. committing
    async def _commit(self) -> None:
        while True:
            if not self._finished:
                await self._has_finished.park()
            has_capacity = self._devices < DEVICES_MAX
            linger_s = BULK_COMMIT_LINGER_S if self._bulk and has_capacity else COMMIT_LINGER_S
            await trio.sleep(linger_s if len(self._finished) < BATCH_JOBS_MAX else 0)
            rounds = self._next_rounds()
            await self._commit_with_retries(rounds)
            self._devices -= sum(round.devices for round in rounds)
            self._committed.unpark()

    def _next_rounds(self) -> list[_Round]:
        """As many finished rounds as fit into a transaction."""
        rounds = [self._finished.pop(0)]
        size, jobs = rounds[0].changes.bytes, len(rounds[0].jobs)
        while self._finished:
            size, jobs = size + self._finished[0].changes.bytes, jobs + len(self._finished[0].jobs)
            if size > FULL_BYTES or jobs > CREDIT:
                break
            rounds.append(self._finished.pop(0))
        return rounds

    async def _commit_with_retries(self, rounds: list[_Round]) -> None:
        """Waits while the disk is full. Giving the jobs back would send their notifications again and again."""
        while rounds := _still_held(rounds):
            jobs, changes = [job for round in rounds for job in round.jobs], Changes()
            for round in rounds:
                changes.counts += round.changes.counts
                for message in round.changes:
                    changes.add(message)
            try:
                async with self._jobs.transaction(*jobs) as transaction:
                    changes.add_to(transaction)
            except StorageFull as error:
                log.warning("push_task_restarts", task=f"provider {self._sender.name}", why=error.message)
                for job in jobs:
                    job.guarded = True
                await trio.sleep(STORAGE_RETRY_S)
                continue
            if transaction.stored is not None:
                self._count(rounds, changes)
            return

    def _count(self, rounds: Sequence[_Round], changes: Changes) -> None:
        for (_, word), count in changes.counts.items():
            self._sender.meter.count(word, count)
        for round in rounds:
            for delay_s, count in round.delays:
                self._sender.meter.delay(delay_s, count)


def _still_held(rounds: Sequence[_Round]) -> list[_Round]:
    """The rounds that have lost no job to another worker. The rest of the others' jobs go back to the group."""
    held = []
    for round in rounds:
        if any(job.lost or job.ended for job in round.jobs):
            for job in round.jobs:
                job.release()
        else:
            held.append(round)
    return held
