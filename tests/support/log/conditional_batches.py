"""Builds conditional batches, and submits them to a cluster."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from lanyinglog.errors import (
    Conflict,
    LanyingError,
)
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch, with_owner
from lanyinglog.format.conditions import Condition, encode_conditions
from support.log_cluster import LogCluster, LogNode, log_cluster


def row(key, seq, era=None):
    return Condition("stock", key, seq, era)


def topic(pattern, seq):
    return Condition(pattern, None, seq)


def put(*keys, value=b"x"):
    return encode_in_parts("$table.stock", [value] * len(keys), [key.encode() for key in keys])


def message(name):
    return encode_in_parts(name, [b"x"])


def batch(runs, *conditions, producer=None, number=1, attempt=None, owner=""):
    encoded = encode_conditions(conditions, attempt) if conditions else b""
    producer = producer or secrets.token_bytes(16)
    return with_owner(parse_batch(encode_batch(producer, number, runs, conditions=encoded)), owner)


def submit(node: LogNode, one):
    return node.service.proposer.submit(one, received=trio.current_time())


async def outcome(ticket):
    try:
        return await ticket.wait()
    except LanyingError as error:
        return error


async def write(cluster: LogCluster, runs, *conditions, **more):
    return await outcome(submit(cluster.leader, batch(runs, *conditions, **more)))


@asynccontextmanager
async def running() -> AsyncIterator[LogCluster]:
    async with log_cluster() as cluster:
        await cluster.settled()
        yield cluster


async def restart_all(cluster: LogCluster) -> None:
    """Afterwards rows, messages and verdicts are only on disk."""
    await trio.sleep(6)
    for node in cluster.alive:
        node.kill()
    for node in cluster.nodes.values():
        node.start()
    await cluster.settled()


def is_conflict(result, position, seq):
    return isinstance(result, Conflict) and (result.position, result.seq) == (position, seq)


async def in_one_round(cluster, *batches):
    """The outcomes of ``batches``, which all arrive while an entry is in flight."""
    submit(cluster.leader, batch([message("in.flight")]))
    cluster.leader.driver.turn()
    return [await outcome(ticket) for ticket in [submit(cluster.leader, one) for one in batches]]
