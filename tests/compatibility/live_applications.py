"""The steps that `live_services` adds for rooms, history, presence, conditions, logins and templates."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from compatibility import live, wire
from compatibility.declared import members, signature
from compatibility.facts import Facts

import lanyinglog

_COMMANDS = """
publish guarded text --if-last-seq 0
publish guarded again --if-last-seq 0
table put locks a held --if-seq 0
table delete locks a --if-seq 1
table drop locks --yes
history services --limit 5
count services --after 0
presence services --once
room add 8a anna ben --role teacher
room members 8a
room list
room list --user anna
room remove 8a ben
login add cli --key services
login import passwords.txt --key services --plain
login list
login remove cli
template set cli --language en --title {order} --action track=Track
template list
template show cli --arg order=42
notify carl --template shipped --arg order=42 --badge 3 --sound bell --provider console
template remove cli
template remove cli --yes
device import devices.csv
user inbox anna --mark-read
broadcast send --all title
group retry services
group clear-missed services
webhook add limited https://receiver.invalid/ --filter never --concurrency 2 --rate 5 --request-timeout 9s
webhook attempts limited
webhook remove limited --yes
mqtt list --refusals
key usage
key free services --user nobody --yes
"""
"""Each is a name in the record, so none may change."""
REQUESTS = """
GET /v1/messages?filter=services&before=new&count=5
GET /v1/count?filter=services&after=0
POST /v1/rooms/9c/members {"users": ["anna", "ben"], "role": "teacher"}
GET /v1/rooms/9c/members
GET /v1/rooms
POST /v1/rooms/9c/remove {"users": ["ben"]}
PUT /v1/tables/dropped/a 1
DELETE /v1/tables/dropped?all=true
GET /v1/push/inbox/unread
POST /v1/push/inbox/read
GET /v1/push/providers
POST /v1/push/devices/import {"devices": [{"user": "dora", "provider": "console", "token": "phone-5"}]}
PUT /v1/push/templates/web {"languages": {"en": {"title": "{order}"}}}
GET /v1/push/templates
GET /v1/push/templates/web
POST /v1/push/templates/web/preview {"args": {"order": 42}, "language": "en"}
DELETE /v1/push/templates/web
GET /v1/push/user?user=anna
POST /v1/push/test {"user": "dora", "title": "title"}
POST /v1/messages {"conditions": [{"table": "t", "key": "k", "seq": 1}], "messages": [{"topic": "a", "payload": ""}]}
"""


def tour(node: str) -> Facts:
    from lanyinglog import outbox

    facts = asyncio.run(_async_objects(node)) | _blocking_objects(node) | wire.application_frames(node)
    for name in outbox.__all__:
        facts |= signature(f"python lanyinglog.outbox.{name}", getattr(outbox, name))
    Path("passwords.txt").write_text("imported:only for this tour\n")
    Path("devices.csv").write_text("user,provider,token\ncarl,console,phone-4\n")
    for line in _COMMANDS.strip().splitlines():
        facts |= live.output(line, "--server", node)
    for line in ("outbox init", "outbox list", "outbox retry --all"):
        facts |= live.output(line, "--database", "sqlite:///outbox.db")
    return facts


async def _async_objects(server: str) -> Facts:
    async with lanyinglog.connect(server) as client:
        found: dict[str, Any] = {"Rooms": client.rooms, "Logins": client.logins, "Templates": client.templates}
        await client.rooms.add("7b", ["anna"])
        async with client.rooms.watch(room="7b") as found["RoomWatch"], client.presence("a") as found["Presence"]:
            found["RoomMember"] = await anext(found["RoomWatch"])
        found["HistoryPage"] = await client.history("services")
        found["ImportedLogins"] = await client.logins.import_mosquitto("plug:for this tour", key="services", plain=True)
        (found["LoginInfo"],) = await client.logins.list()
        found["Template"] = await client.templates.set("shipped", {"en": {"title": "{order}"}})
        found["DeviceImport"] = await client.push.import_devices([{"user": "eva", "provider": "console", "token": "6"}])
        found["Condition"] = lanyinglog.Condition.row("locks", "a", 0)
    return {fact: value for name, one in found.items() for fact, value in members(name, one).items()}


def _blocking_objects(server: str) -> Facts:
    with lanyinglog.sync.connect(server) as client:
        found: dict[str, Any] = {"Rooms": client.rooms, "Logins": client.logins, "Templates": client.templates}
        with client.rooms.watch(room="7b") as found["RoomWatch"], client.presence("a") as found["Presence"]:
            return {fact: value for name, one in found.items() for fact, value in members(f"sync.{name}", one).items()}
