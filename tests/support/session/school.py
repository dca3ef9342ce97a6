"""A node whose clients are in rooms."""

from __future__ import annotations

import secrets
from contextlib import asynccontextmanager

from session.harness import CLUSTER, FIRST, PLENTY, open_sessions

from lanyinglog.access import tokens
from lanyinglog.format import rooms
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.wire.requests import Publish, Subscribe
from support.log.conditional_batches import running, write
from support.session.tokens import PRIVATE, PUBLIC

KEY = {
    "subscribe": ["room.{room}.>"],
    "publish": ["room.{room:speaker}.chat.{sub}"],
    "delete": ["room.{room}.chat.{sub}", "room.{room:teacher}.>"],
    "table_read": ["boards:{room}"],
    "table_write": ["push.rooms:{room:teacher}"],
}


def runs_of(changes):
    return [encode_in_parts(one.topic, [one.payload], [one.key], [one.headers]) for one in changes]


def publish(*runs):
    return Publish(encode_batch(secrets.token_bytes(16), 1, runs))


class School:
    def __init__(self, cluster, node):
        self.cluster, self.node = cluster, node
        self.memberships = node.context.authenticator.memberships

    async def add(self, room, user="anna", role=""):
        await write(self.cluster, runs_of(rooms.addition(room, user, role)))

    async def remove(self, room, *then, user="anna"):
        await write(self.cluster, [*runs_of(rooms.removal(room, user)), *then])

    async def connect(self, user="anna", **claims):
        client = self.node.connect()
        await client.hello(tokens.sign(PRIVATE, key="web", cluster=CLUSTER, user=user, life_s=600, **claims))
        return client


@asynccontextmanager
async def school(*, follows=True):
    """Sessions at a follower. Without ``follows``, only readers and refusals make it apply changes."""
    async with running() as cluster:
        follower = next(one for one in cluster.nodes.values() if one is not cluster.leader)
        async with open_sessions(cluster.leader.service) as leader, open_sessions(follower.service) as node:
            await leader.context.authenticator.key_set("web", public=PUBLIC, **KEY)
            await cluster.until(lambda: "web" in follower.service.reader.access.keys)
            found = School(cluster, node)
            found.memberships.newest_seq = cluster.leader.service.proposer.newest_seq
            if follows:
                node.nursery.start_soon(found.memberships.run)
            yield found


async def is_forbidden(client, asked, request=99):
    await client.send(asked, request)
    return await client.expect_error("forbidden", request)


def subscribe(pattern, **more):
    return Subscribe((pattern,), FIRST, PLENTY, PLENTY, **more)
