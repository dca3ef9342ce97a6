"""What `stored` adds for rooms, conditions, logins and templates, and how that is read back."""

from __future__ import annotations

import signal
import sqlite3
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from compatibility import program
from support.waiting import until

import lanyinglog

USER = "张伟"
_ROOMS = ("7b", "三年二班")
_RICH = {"badge": 3, "image": "https://shop.invalid/a.jpg", "sound": "bell", "actions": [{"id": "a", "title": "Track"}]}


def contents(client: Any) -> dict[str, Any]:
    return {
        "rooms": {room: client.rooms.members(room) for room in _ROOMS},
        "rooms of users": {user: client.rooms.of(user) for user in ("anna", "ben", USER)},
        "logins": {one.name: one.key for one in client.logins.list()},
        "templates": {one.name: one.to_json() for one in client.templates.list()},
        "imported devices": {one.token: [one.provider, one.language] for one in client.push.devices(USER)},
        "rich inbox": {one.id: [one.notification.to_json(), one.read] for one in client.push.inbox(USER)},
    }


def publish_named(client: Any) -> Any:
    return client.publish_once("import-7", [("named", b"once")])


def publish_refused(client: Any) -> None:
    """Its condition did not hold at the first attempt, and has held ever since."""
    client.publish_once("refused", [("named", b"never")], conditions=[lanyinglog.Condition.row("locks", "a", 0)])


def write_push(client: Any) -> None:
    """Needs a pusher."""
    client.templates.set("shipped", {"en": {"title": "Order {order}"}, "zh": {"title": "订单 {order}"}})
    client.push.import_devices([{"user": USER, "provider": "console", "token": "phone-3", "language": "zh-CN"}])
    until(lambda: client.push.devices(USER), what="the device is imported")
    id = _notify(client)
    until(lambda: "sent" in [one.status for one in client.push.why(USER, id).steps], what="it is sent")
    assert client.push.mark_all_read(USER, wait=60)
    client.broadcasts.send_all("Next week", at=datetime.now(UTC) + timedelta(days=7))
    options = {"concurrency": 2, "rate": 5, "request_timeout": 9, "headers": {"x-shop": "tea"}}
    client.webhooks.add("limited", "https://limited.invalid/hook", "never", **options)


def _notify(client: Any) -> str:
    return str(client.notify(USER, template="shipped", args={"order": 42}, wake_after=0, **_RICH))


def write(server: str, public_key: str) -> dict[str, Any]:
    """Returns the notes that the tests need. No pusher runs."""
    write_outbox(server)
    with lanyinglog.sync.connect(server) as client:
        for room in _ROOMS:
            client.rooms.add(room, ["anna"], role="teacher")
            client.rooms.add(room, ["ben", USER])
        client.rooms.remove("7b", ["ben"])
        client.table("locks").put("a", b"held", if_seq=0)
        with suppress(lanyinglog.Conflict):
            publish_refused(client)
        client.table("locks").drop()
        rights = {"subscribe": ["room.{room}.>"], "publish": ["room.{room:teacher}.{sub}"]}
        client.ask("key_set", key="chat", public=public_key, by="recorder", **rights)
        password = client.logins.add("anna", key="chat")
        notes = {"password": password, "named": publish_named(client).first_seq, "waiting": _notify(client)}
    return {"applications": notes}


def write_outbox(server: str) -> None:
    """Relays one row of a new ``outbox.db``, so that the log has the relay's producer."""
    from lanyinglog import outbox

    database = ("--database", "sqlite:///outbox.db")
    done = program.run("outbox", "init", *database)
    assert done.code == 0, done.err
    with closing(sqlite3.connect("outbox.db")) as connection, connection:
        outbox.insert(connection, "relayed", {"id": 42}, key="anna")
    relay = program.server("outbox", "run", *database, "--server", server, log=Path("outbox.log"), stop=signal.SIGTERM)
    with relay, lanyinglog.sync.connect(server) as client:
        until(lambda: client.topics("relayed"), what="the row is relayed")
