"""Each guard of a job fails it, but only the outermost swallows the exception."""

from __future__ import annotations

from contextlib import ExitStack, suppress

import anyio
import pytest
from support.client.handler_server import WAIT_S, letters
from support.client.handler_server import name as name
from support.client.handler_server import server as server

import lanyinglog
import lanyinglog.sync
from lanyinglog.client.handlers import calling


@pytest.mark.parametrize("outer", ["job", "transaction", None])
@pytest.mark.parametrize("inner", ["job", "transaction"])
def test_the_code_after_an_inner_guard_does_not_run(server, name, outer, inner, caplog):
    has_gone_on = False
    with lanyinglog.sync.connect(server) as client, client.work(name) as jobs:
        job = jobs.next_job(WAIT_S)
        guards = {"job": lambda: job, "transaction": lambda: jobs.transaction(job), None: ExitStack}
        with guards[outer]():
            with guards[inner]():
                raise KeyError("vat")
            has_gone_on = True
    assert (has_gone_on, letters(server, name)) == (outer is None, 1)
    assert [record.levelname for record in caplog.records].count("WARNING") == 1


def test_a_job_whose_transaction_has_failed_is_not_acknowledged_if_the_handler_catches_that(server, name):
    with lanyinglog.sync.connect(server) as client, client.work(name) as jobs:
        job = jobs.next_job(WAIT_S)
        with job, suppress(KeyError), jobs.transaction(job):
            raise KeyError("vat")
    assert letters(server, name) == 1


@pytest.mark.parametrize("is_async", [True, False])
def test_a_handler_ends_with_its_transaction(server, name, is_async):
    mails = []

    async def main():
        async def bill_async(job):
            jobs.stop()
            async with lanyinglog.current_worker().transaction(job):
                raise KeyError("vat")
            mails.append(job)

        def bill(job):
            jobs.stop()
            with lanyinglog.sync.current_worker().transaction(job):
                raise KeyError("vat")
            mails.append(job)

        handler = bill_async if is_async else bill
        async with (
            lanyinglog.connect(server) as client,
            client.work(name) as jobs,
            calling(handler, client, jobs) as call,
        ):
            await jobs.run(call)

    anyio.run(main)
    assert (mails, letters(server, name)) == ([], 1)


@pytest.mark.parametrize("is_async", [True, False])
def test_a_handler_ends_without_a_failure_at_a_transaction_that_has_lost_its_job(server, name, is_async):
    mails, attempts = [], []

    async def main():
        async def bill_async(job):
            attempts.append(job)
            if len(attempts) == 1:
                await client.seek_group(name, "first")
            async with lanyinglog.current_worker().transaction(job) as result:
                result.publish(f"{name}.bills", "x")
            mails.append(job)
            jobs.stop()

        def bill(job):
            worker = lanyinglog.sync.current_worker()
            attempts.append(job)
            if len(attempts) == 1:
                worker.client.seek_group(name, "first")
            with worker.transaction(job) as result:
                result.publish(f"{name}.bills", "x")
            mails.append(job)
            jobs.stop()

        handler = bill_async if is_async else bill
        async with (
            lanyinglog.connect(server) as client,
            client.work(name) as jobs,
            calling(handler, client, jobs) as call,
        ):
            await jobs.run(call)

    anyio.run(main)
    assert (len(attempts), mails, letters(server, name)) == (2, attempts[1:], 0)
