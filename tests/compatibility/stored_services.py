"""What `stored` adds for tables, push, MQTT and several logs, and how that is read back."""

from __future__ import annotations

import os
import signal
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from typing import Any

from compatibility import program, stored_applications, stored_lifetimes
from compatibility.mqtt_wire import mqtt_connected
from support.waiting import until

import lanyinglog

USERS = ("anna", "Jörg@shop.example", "forgotten")
APNS_TOKEN = "AB12" * 16
"""In capitals, as some apps print it."""
WAKE_AFTER_S = 120
_CHANGING_TABLES = ("mqtt.sessions",)
_BROADCAST_KEYS = ("audience", "state", "members", "released", "sent", "skipped")


def pusher_files(directory: Path) -> list[str]:
    """Writes the settings of a pusher with the provider ``console``. Returns the command that runs it."""
    directory.mkdir(exist_ok=True)
    settings = 'name = "recorder"\nallow_networks = ["127.0.0.0/8"]\n'
    settings += "why_for_old_clients = false\n"  # releases up to 0.10.0 stored this key, so a pusher must accept it
    (directory / "pusher.toml").write_text(settings)
    (directory / "providers.json").write_text('{"console": {"settings": {}}}')
    return ["pusher", "--config", str(directory / "pusher.toml")]


def pusher(server: str, *flags: str) -> AbstractContextManager[None]:
    words = (*pusher_files(Path("pusher")), "--server", server, *flags)
    return program.server(*words, log=Path("pusher.log"), stop=signal.SIGTERM)


# ------------------------------------------------------------------------------------------------------------ reading
def contents(client: Any) -> dict[str, Any]:
    """Needs no pusher. The rows of ``push.*`` are there twice: as bytes, and as what the client makes of them."""
    names = [one.table for one in client.tables() if one.table not in _CHANGING_TABLES]
    return {
        "tables": {name: [_row(one) for one in client.table(name).scan()] for name in names},
        "users": {user: _user(client, user) for user in USERS},
        "categories": {one.name: one.to_json() for one in client.push.categories()},
        "audiences": {name: dict(client.audiences.members(name).users) for name, *_ in client.audiences.list()},
        "broadcasts": {one.id: [getattr(one, key) for key in _BROADCAST_KEYS] for one in client.broadcasts.list()},
        "webhooks": {one.name: [one.url, list(one.filters), one.created] for one in client.webhooks.list()},
    }


def statuses(client: Any, user: str, id: str) -> list[str]:
    return [str(step.status) for step in client.push.why(user, id).steps]


def _row(row: Any) -> list[Any]:
    return [row.key, row.value.decode("latin-1"), row.seq, row.timestamp, dict(row.headers)]


def _user(client: Any, user: str) -> dict[str, Any]:
    inbox = client.push.inbox(user)
    return {
        # A later release may prefer another spelling of a token.
        "devices": sorted([one.provider, one.token.lower(), one.registered] for one in client.push.devices(user)),
        "preferences": client.push.preferences(user).to_json(),
        "inbox": {one.id: [one.notification.title, one.read, one.audience] for one in inbox},
        "why": {one.id: statuses(client, user, one.id) for one in inbox},
    }


# ------------------------------------------------------------------------------------------------------------ writing
def write(server: str, mqtt: str, until_killed: ExitStack) -> dict[str, Any]:
    """Returns the notes that the tests need. ``until_killed`` is closed after the node was killed."""
    with pusher(server), lanyinglog.sync.connect(server) as client:
        _write_tables(client)
        _write_second_log(client)
        notes = _write_notifications(client) | _write_webhook(client)
        _write_broadcast(client)
        stored_applications.write_push(client)
        stored_lifetimes.write_push(client)
        notes["waiting_for_timer"] = client.notify("anna", "After a timer", wake_after=WAKE_AFTER_S, ttl=28 * 86_400)
        until(lambda: client.push.why("anna", notes["waiting_for_timer"]).steps, what="it is planned")
    with lanyinglog.sync.connect(server) as client:
        notes["waiting_for_pusher"] = client.notify("anna", "After an outage", wake_after=0, ttl=28 * 86_400)
    _write_mqtt(mqtt, until_killed)
    return {"services": notes}


def freeze_second_log(client: Any, until_killed: ExitStack) -> None:
    """Its process would stop cleanly when that of ``main`` is killed."""
    (status,) = client.log("quotes").status()
    os.kill(status["pid"], signal.SIGSTOP)
    until_killed.enter_context(suppress(ProcessLookupError))  # the kernel may have killed it with its parent
    until_killed.callback(os.kill, status["pid"], signal.SIGKILL)


def _write_tables(client: Any) -> None:
    prices = client.table("prices")
    for key, value in (("EUR", b"1.07"), ("EUR", b"1.08"), ("gone", b"0"), ("人民币", b"\0\xff")):
        prices.put(key, value, headers={"unit": "USD"})
    prices.delete("gone")


def _write_second_log(client: Any) -> None:
    client.ask("log_create", name="quotes", filters=["quotes.>"], port_offset=program.PORT_OFFSET, messages=500)
    client.publish_many("quotes.eur", [b"acknowledged", b"untouched"])
    with client.work("traders", "quotes.>") as jobs:
        next(jobs).ack()


def _write_notifications(client: Any) -> dict[str, Any]:
    push = client.push
    push.set_strict_categories(True)
    push.set_category("offers", cap="2/day", zone="Asia/Shanghai", opt_in=True)
    push.set_category("news", quiet="22:00-08:00", zone="UTC")
    phone = push.register("anna", "console", "phone-1", zone="Europe/Berlin", wait=60)
    push.register(USERS[1], "apns", APNS_TOKEN, wait=60)
    push.register("forgotten", "console", "phone-2", wait=60)
    assert push.forget("forgotten", wait=60)
    assert push.prefer("anna", consent={"offers": True}, off=["news"], wait=60)
    assert push.prefer(USERS[1], quiet=("23:00", "07:00"), zone="UTC", personalise=False, wait=60)
    opened = client.notify("anna", "Opened", body="größer", url="/a", data={"n": 1}, category="offers", wake_after=0)
    until(lambda: "sent" in statuses(client, "anna", opened), what="it is sent")
    push.report("anna", opened, "opened")
    for title in ("Replaced", "Unread"):
        last = client.notify("anna", title, category="news", collapse="order-42", wake_after=0)
    until(lambda: "skipped" in statuses(client, "anna", last), what="it is skipped")
    return {"device_secret": phone.secret, "unread": last}


def _write_broadcast(client: Any) -> None:
    client.audiences.add("shoppers", {"anna": 0.9, "without a device": 0.2})
    client.audiences.add("staff", [USERS[1]])
    id = client.broadcasts.send("shoppers", "Half price", category="offers")

    def is_counted() -> bool:
        info = client.broadcasts.info(id)
        return bool(info.state == "done" and info.sent == 1 and info.skipped == 1)

    until(is_counted, what="the broadcast is done")


def _write_webhook(client: Any) -> dict[str, Any]:
    """It is paused before it has a message, so nobody ever calls this URL."""
    client.webhooks.add("billing", "https://billing.invalid/hook", "hooked.>", hold=True)
    client.webhooks.pause("billing")
    secret = client.webhooks.rotate("billing")
    client.publish("hooked.eu", b'{"order": 42}')
    return {"webhook_secret": secret}


def _write_mqtt(mqtt: str, until_killed: ExitStack) -> None:
    """Two sessions are owed one message. The client of ``online`` has it unacknowledged when the node is killed."""
    online = until_killed.enter_context(mqtt_connected(mqtt, "online"))
    online.subscribe("lamp/+/set")
    with mqtt_connected(mqtt, "offline") as offline:
        offline.subscribe("lamp/+/set")
        offline.publish("lamp/1/state", b"on", retain=True)
        offline.disconnect()
    with mqtt_connected(mqtt, "switch") as switch:
        switch.publish("lamp/1/set", b"owed")
        switch.disconnect()
    assert online.receive().payload == b"owed"
