"""An MQTT server whose users are in rooms."""

from __future__ import annotations

from mqtt.server.mqtt_node import CLUSTER

from lanyinglog.access import tokens
from lanyinglog.format import rooms
from lanyinglog.format.batch import encode_in_parts
from support.log.conditional_batches import write
from support.mqtt.tokens import PRIVATE, PUBLIC

KEY = {"subscribe": ["room.{room}.>", "a.{room}.>"], "publish": ["room.{room:speaker}.>"], "groups": ["workers"]}


def added(room, role=""):
    return rooms.addition(room, "anna", role)


class School:
    def __init__(self, log_cluster, server, keys, cluster=CLUSTER):
        self._log_cluster, self.server, self.keys = log_cluster, server, keys
        self.cluster = cluster

    async def write(self, *changes):
        runs = [encode_in_parts(one.topic, [one.payload], [one.key], [one.headers]) for one in changes]
        await write(self._log_cluster, runs)

    def token(self):
        return tokens.sign(PRIVATE, key="web", cluster=self.cluster, user="anna", life_s=3_600)

    async def connect(self, **options):
        return await self.server.connect(token=self.token(), **options)

    async def member_of(self, *names, qos=1, **options):
        await self.write(*(change for name in names for change in added(name)))
        anna = await self.connect(**options)
        assert anna.connack.reason == 0, anna.connack
        filters = [f"room/{rooms.room_token(name)}/#" for name in names]
        assert await anna.subscribe(*filters, qos=qos) == (qos,) * len(names)
        return anna


async def school_at(node):
    await node.keys.key_set("web", public=PUBLIC, **KEY)
    return School(node.log.cluster, node, node.keys)
