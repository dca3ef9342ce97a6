"""A web port whose users are in rooms."""

from __future__ import annotations

import os
from contextlib import asynccontextmanager

from lanyinglog.access.tokens import new_key, sign
from lanyinglog.format import rooms
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from support.gateway.several_logs import running

PRIVATE, PUBLIC = new_key()
KEY = {
    "subscribe": ["room.{room}.>", "typing.{room}", "news"],
    "publish": ["room.{room:speaker}.chat", "typing.{room}"],
    "table_read": ["boards:{room}"],
}


@asynccontextmanager
async def school():
    async with running("typing", is_open=False) as at:
        await at.main.commit(KIND_ACCESS, encode_access("set", "web", {"public": PUBLIC, **KEY, "rooms": True}))
        at.token = sign(PRIVATE, key="web", cluster="twin", user="anna", life_s=600)
        at.anna = f"Authorization: Bearer {at.token}"
        yield at


def write(at, *changes):
    runs = [encode_in_parts(one.topic, [one.payload], [one.key], [one.headers]) for one in changes]
    at.main.submit(parse_batch(encode_batch(os.urandom(16), 1, runs)), received=0)


def add(at, room, role="speaker"):
    write(at, *rooms.addition(room, "anna", role))


def remove(at, room):
    write(at, *rooms.removal(room, "anna"))
