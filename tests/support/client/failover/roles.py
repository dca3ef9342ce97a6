"""What a program does with its client. Each role yields its step, which takes a number that counts from 1.

A step handles one message or row, and asserts that none was lost or doubled.
"""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import trio

from lanyinglog.format.batch import decode_run
from support.encoded_runs import encode_columns

TOPIC = "events"


def _payload(number, size=20):
    return Random(number).randbytes(size)


def _check_stored(cluster, number, payload):
    assert len(cluster.log) == number
    assert decode_run(cluster.log[-1].run, first_seq=number, timestamp=number)[0].payload == payload


async def _publish_elsewhere(cluster, number):
    await cluster.elected.wait()
    cluster.append(encode_columns(TOPIC, [_payload(number)]))


@asynccontextmanager
async def publisher(client, cluster, size=20):
    async def step(number):
        payload = _payload(number)
        if number > 1:  # a large first message would tell the client about its link before the measurement
            payload = _payload(number, size)
        await client.publish(TOPIC, payload)
        _check_stored(cluster, number, payload)

    yield step


@asynccontextmanager
async def caller(client, cluster):
    async def step(number):
        await client.publish_once(f"call-{number}", [(TOPIC, _payload(number))])
        _check_stored(cluster, number, _payload(number))

    yield step


@asynccontextmanager
async def reader(client, cluster):
    async def step(number):
        row = await client.table("rows").get(str(number))
        assert row.text == str(number)

    yield step


@asynccontextmanager
async def subscriber(client, cluster):
    async def step(number):
        await _publish_elsewhere(cluster, number)
        assert await received.receive() == _payload(number)

    async def read():
        async with client.subscribe(TOPIC) as messages:
            async for message in messages:
                handled.send_nowait(message.payload)

    handled, received = trio.open_memory_channel(math.inf)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(read)
        yield step


@asynccontextmanager
async def worker(client, cluster):
    async def step(number):
        await _publish_elsewhere(cluster, number)
        while number not in cluster.acked_jobs:
            await cluster.job_acked.park()
        assert handled == list(range(1, number + 1))

    handled = []
    async with client.work("workers", TOPIC) as jobs, trio.open_nursery() as tasks:
        tasks.start_soon(jobs.run, lambda job: handled.append(job.seq))
        yield step


ROLES = {
    "publish": publisher,
    "publish_2kB": partial(publisher, size=2_000),
    "publish_30kB": partial(publisher, size=30_000),
    "publish_100kB": partial(publisher, size=100_000),
    "publish_once": caller,
    "subscribe": subscriber,
    "work": worker,
    "read": reader,
}
