"""A condition needs the right to read what it tests, and holds up only its own producer."""

from __future__ import annotations

import secrets

import pytest
from session.harness import open_sessions
from support.log.conditional_batches import batch, message, put, row, running, topic
from support.session.tokens import client_with_token

from lanyinglog.format.batch import encode_batch
from lanyinglog.wire.replies import Acked
from lanyinglog.wire.requests import Delay, Publish

pytestmark = pytest.mark.trio


async def test_a_condition_needs_the_right_to_read_what_it_tests():
    async with open_sessions() as node:
        client = await client_with_token(node, publish=["a"], subscribe=["seat.*"], table_read=["stock:tea"])
        for condition in (row("milk", 0), topic("seat.>", 0), topic("$table.stock", 0), topic("a", 0)):
            await client.send(Publish(batch([message("a")], row("tea", 0), condition).encoded), 1)
            await client.expect_error("forbidden", 1)
        await client.publish(batch([message("a")], row("tea", 0), topic("seat.*", 0)).encoded, 1, Acked)


async def test_other_producers_of_a_connection_are_answered_while_a_condition_waits(autojump_clock):
    async with running() as cluster, open_sessions(cluster.leader.service) as node:
        client, own = await node.client(), {"producer": secrets.token_bytes(16)}
        hooks = cluster.leader.core.hooks
        wants_read, hooks.wants_read = hooks.wants_read, lambda: None  # a disk that does not answer
        await client.send(Publish(batch([put("tea")], *(row(f"k{n}", n) for n in range(20)), **own).encoded), 1)
        await client.send(Publish(batch([message("a")], number=2, **own).encoded), 2)
        assert (await client.publish(batch([message("b")]).encoded, 3, Acked)).first_seq == 1
        wants_read()
        assert (await client.expect_error("conflict", 1)).hint == "1:0"
        assert (await client.expect(Acked, 2)).first_seq == 2


async def test_malformed_conditions_and_those_of_a_delayed_batch_fail_only_their_request(autojump_clock):
    async with running() as cluster, open_sessions(cluster.leader.service) as node:
        client = await node.client()
        await client.send(Publish(encode_batch(bytes(16), 1, [message("a")], conditions=b"\x01")), 1)
        assert "conditions of the batch are malformed" in (await client.expect_error("bad_request", 1)).message
        await client.send(Delay(1, batch([message("a")], row("tea", 0)).encoded, delay=1), 2)
        assert "delayed batch can't have conditions" in (await client.expect_error("bad_request", 2)).message
        assert await client.is_served() and cluster.leader.service.reader.last_seq == 0
