"""Keys and tokens for MQTT clients."""

from __future__ import annotations

from mqtt.server.mqtt_node import CLUSTER

from lanyinglog.access import tokens

PRIVATE, PUBLIC = tokens.new_key()


def token(user):
    return tokens.sign(PRIVATE, key="app", cluster=CLUSTER, user=user, life_s=3_600)


async def close_to_strangers(node, **rights):
    node.is_open = False
    own = {"publish": ["user.{sub}.>"], "subscribe": ["user.{sub}.>"]}
    await node.keys.key_set("app", public=PUBLIC, **(own | rights))
