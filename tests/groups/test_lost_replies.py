"""A handler goes on after its transaction only if that very transaction was committed. All in virtual time."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from support.groups.virtual_node import GROUP, TOPIC, virtual_node

from lanyinglog.client.consumer.transaction_queue import REQUESTS_MAX, TransactionQueue
from lanyinglog.errors import Lost, OutcomeUnknown, Unavailable
from lanyinglog.format.levels import RECEIPTS_SINCE
from lanyinglog.groups.coordinator import CoordinatorTerm

pytestmark = pytest.mark.trio


class LeaderFailure:
    """Ends the leader's term at the first transaction of at least ``jobs_min`` jobs, which gets no definite reply."""

    def __init__(self, node, monkeypatch, *, commits, jobs_min=1):
        self.seqs = []
        transact = CoordinatorTerm.transact

        async def failing(term, active, member, seqs, batch):
            if self.seqs or len(seqs) < jobs_min:
                return await transact(term, active, member, seqs, batch)
            self.seqs = list(seqs)
            if commits:
                await transact(term, active, member, seqs, batch)
            else:  # another worker has done the jobs
                node.group.settle(min(seqs), max(seqs) + 1)
            node.elect()
            raise OutcomeUnknown("leadership was lost")

        monkeypatch.setattr(CoordinatorTerm, "transact", failing)


@asynccontextmanager
async def one_job(**options):
    async with virtual_node() as node, node.client.work(GROUP, TOPIC, max_deliver=1, **options) as jobs:
        await node.publish([None])
        yield node, jobs, await anext(jobs)


async def handle(jobs, job):
    """Runs a handler with a transaction. Returns what that has stored, or the error that has ended the handler."""
    with job:
        try:
            async with jobs.transaction(job) as result:
                result.publish("results", str(job.seq))
        except Exception as error:
            outcome = error
            raise
        return result.stored
    return outcome


def errors_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


async def test_a_transaction_whose_reply_is_lost_returns_what_it_has_stored(monkeypatch, caplog, autojump_clock):
    async with one_job() as (node, jobs, job):
        LeaderFailure(node, monkeypatch, commits=True)
        stored = await handle(jobs, job)
        [result] = (await node.client.history("results")).messages
    assert (stored.first_seq, stored.count, stored.timestamp) == (result.seq, 1, result.timestamp)
    assert (job.lost, errors_in(caplog)) == (False, [])


async def test_each_part_of_a_joint_transaction_learns_its_own_seqs(monkeypatch, autojump_clock):
    async def note_outcome(job):
        stored[job.seq] = await handle(jobs, job)

    stored, count = {}, 3 * REQUESTS_MAX
    async with virtual_node() as node, node.client.work(GROUP, TOPIC) as jobs:
        await node.publish([None] * count)
        batch = [await anext(jobs) for _ in range(count)]
        failure = LeaderFailure(node, monkeypatch, commits=True, jobs_min=2)
        async with trio.open_nursery() as tasks:
            for job in batch:
                tasks.start_soon(note_outcome, job)
        results = (await node.client.history("results")).messages
    assert len(failure.seqs) > 1
    assert {seq: result.first_seq for seq, result in stored.items()} == {int(one.text): one.seq for one in results}


async def test_a_job_that_another_worker_has_finished_does_not_pass_for_a_commit(monkeypatch, caplog, autojump_clock):
    async with one_job() as (node, jobs, first):
        await handle(jobs, first)  # its receipt has the same id
        await node.publish([None])
        LeaderFailure(node, monkeypatch, commits=False)
        error = await handle(jobs, await anext(jobs))
    assert (type(error), error.outcome, errors_in(caplog)) == (Lost, "definite", [])


async def test_a_transaction_raises_and_logs_an_error_if_nobody_can_tell(monkeypatch, caplog, autojump_clock):
    async with one_job() as (node, jobs, job):
        node._service.level = RECEIPTS_SINCE - 1
        LeaderFailure(node, monkeypatch, commits=True)
        error = await handle(jobs, job)
    assert type(error) is OutcomeUnknown
    assert ["may be committed" in message for message in errors_in(caplog)] == [True]


async def test_a_lost_job_raises_in_a_handler_and_is_delivered_again_without_a_failure(autojump_clock):
    async with one_job() as (node, jobs, job):
        await node.client.seek_group(GROUP, "first")
        assert type(await handle(jobs, job)) is Lost
        assert (await handle(jobs, await anext(jobs))).count == 1
    assert (node.group.acked, node.group.dead) == (1, 0)


async def test_an_outage_during_a_transaction_is_no_failure_of_its_job(monkeypatch, caplog, autojump_clock):
    async with one_job() as (node, jobs, job):
        with monkeypatch.context() as outage:
            outage.setattr(TransactionQueue, "take", lambda *_, **__: ())  # nothing is sent without a leader
            jobs._connection._fail(Unavailable("no leader answered"))
            assert type(await handle(jobs, job)) is Unavailable
        assert (await handle(jobs, await anext(jobs))).count == 1
    assert (node.group.acked, node.group.dead, len(errors_in(caplog))) == (1, 0, 1)


@pytest.mark.parametrize("block", ["is in a bare loop", "is empty", "rejects its job"])
async def test_a_lost_job_raises_nothing_if_the_block(block, autojump_clock):
    async def transact():
        async with jobs.transaction(job) as result:
            if block != "is empty":
                result.publish("results", b"x")
            if block == "rejects its job":
                job.reject()
        has_gone_on.append(result.stored)

    has_gone_on = []
    async with one_job() as (node, jobs, job):
        await node.client.seek_group(GROUP, "first")
        if block == "is in a bare loop":
            await transact()
        else:
            with job:
                await transact()
    assert has_gone_on == [None]


async def test_a_transaction_raises_if_its_worker_has_left_while_the_block_ran(autojump_clock):
    async with virtual_node() as node:
        await node.publish([None])
        async with node.client.work(GROUP, TOPIC) as jobs:
            job = (await anext(jobs)).__enter__()
            result = await jobs.transaction(job).__aenter__()
            result.publish("results", b"x")
        with pytest.raises(Lost, match="given up"):
            await result.__aexit__(None, None, None)
