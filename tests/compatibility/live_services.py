"""The surface of tables, push, MQTT, edges and several logs: a tour of one node that has all of them."""

from __future__ import annotations

import asyncio
import json
import re
import signal
from pathlib import Path
from typing import Any

from compatibility import (
    live,
    live_applications,
    live_campaigns,
    live_fates,
    live_increments,
    live_lifetimes,
    live_operations,
    live_sums,
    live_webhook_state,
    program,
    stored_services,
    wire,
)
from compatibility.declared import members
from compatibility.facts import Facts, shape
from compatibility.mqtt_wire import mqtt_connected
from support.waiting import until

import lanyinglog

_COMMANDS = """
table put prices GBP 1.27
table get prices GBP
table get prices absent
table list
table list prices --prefix G --limit 5
table watch prices --count 1
table delete prices GBP
log list
log info --log quotes
log create other --topics other.* --parts 2 --dry-run
publish quotes.cli text
publish cli text --delay 1h
subscribe quotes.cli --from first --until last
delayed list
group set services --ack-timeout 5m
group seek services --to first
status --timeout 60
mqtt list
mqtt remove sensor
category strict off
category set cli --cap 2/day --quiet 22:00-08:00 --zone Asia/Shanghai --opt-in
category list
category remove cli --yes
device add ben console phone-2
device list anna
user prefer ben --off news --consent offers --quiet 23:00-07:00 --zone Europe/Berlin
user inbox anna
why anna
notify ben title --body text --collapse key --ttl 1h --wake-after 10s
user forget ben --yes
audience add cli anna ben
audience add cli --file users.csv --replace
audience list
audience info cli
audience members cli
audience remove cli ben
audience remove cli --yes
broadcast list
broadcast info BROADCAST
broadcast send shoppers title
broadcast send nobody title
broadcast cancel BROADCAST
webhook add cli https://receiver.invalid/ --filter never
webhook list
webhook info cli
webhook set cli --url https://receiver.invalid/new
webhook pause cli
webhook resume cli
webhook rotate cli
webhook remove cli --yes
provider list
log remove quotes --yes
"""
"""Each is a name in the record, so none may change. No message matches a webhook, so no receiver is called."""
_REQUESTS = """
PUT /v1/tables/prices/CHF 1.12
GET /v1/tables/prices/CHF
GET /v1/tables/prices/CHF?format=json
GET /v1/tables/prices/absent
GET /v1/tables/prices?prefix=C&count=5
GET /v1/tables
DELETE /v1/tables/prices/CHF
POST /v1/topics/quotes.web text
GET /v1/messages?filter=quotes.web&filter=services&from=first
POST /v1/topics/web?delay=1h text
GET /v1/delayed
PUT /v1/push/devices {"provider": "console", "token": "phone-1", "zone": "Asia/Shanghai"}
GET /v1/push/devices
GET /v1/push/inbox
GET /v1/push/why/NOTIFICATION
POST /v1/push/receipts {"id": "NOTIFICATION", "status": "delivered"}
PUT /v1/push/preferences {"off": ["news"], "consent": {"offers": true}, "personalise": true}
GET /v1/push/preferences
POST /v1/push/visits
GET /v1/push/categories
GET /v1/push/key
POST /v1/push/audiences/web {"users": {"anna": 0.9, "ben": 0.2}}
GET /v1/push/audiences
GET /v1/push/audiences/web
GET /v1/push/audiences/web/members
POST /v1/push/audiences/web/remove {"users": ["ben"]}
DELETE /v1/push/audiences/web
GET /v1/push/broadcasts/BROADCAST
GET /v1/push/broadcasts
GET /v1/push/lift
POST /v1/push/broadcasts {"audience": "nobody", "title": "title"}
POST /v1/push/webhooks {"name": "web", "url": "https://receiver.invalid/", "filter": "never"}
GET /v1/push/webhooks/web
POST /v1/push/webhooks/web/pause
POST /v1/push/webhooks/web/resume
POST /v1/push/webhooks/web/rotate
DELETE /v1/push/webhooks/web
"""
"""Method, target and body."""
_RIGHTS = ("--admin", "--push", "--publish", ">", "--subscribe", ">", "--table-read", ">", "--table-write", ">")
_TIMING = re.compile(
    r"`(provider|webhook) (list|info cli)` out\[\]\.\w+[.\[]|/webhooks/web body\.\w+[.\[]"
    r"|push_problem label kind \w+ of|feed_reconnects_total label"
    r"|`dlq (redrive|drop) fates [^`]*` out\[\]\.workers\["
)
"""These depend on when a pusher last reported, on whether the edge began before the first election, and on whether
a group still lists a worker that has left."""


def tour() -> Facts:
    node, peer, web, mqtt, metrics, edge, edge_web, edge_metrics, pusher_metrics = program.free_addresses_with_offset(9)
    Path("secret").write_text("only for this tour")
    Path("secret").chmod(0o600)
    flags = ["--id", "n1", "--data", "services", "--peer-listen", peer, "--mqtt-listen", mqtt, "--mqtt-open"]
    flags += ["--heartbeat", "0.02", "--election-timeout", "0.2", *_ports(node, web, metrics)]
    edge_words = ["edge", "--id", "e1", "--server", node, *_ports(edge, edge_web, edge_metrics)]
    with (
        program.node(*flags, log=Path("services.log"), stop=signal.SIGTERM),
        program.server(*edge_words, log=Path("edge.log"), stop=signal.SIGTERM),
        stored_services.pusher(node, "--metrics-listen", pusher_metrics),
    ):
        ids = _fill(node, mqtt)
        facts = asyncio.run(_async_objects(node, ids)) | _blocking_objects(node) | wire.service_frames(node, edge)
        assert program.run("key", "add", "services", *_RIGHTS, "--server", node).code == 0
        token = program.run("token", "services.pem", "anna", "--server", node).out.strip()
        facts |= _routes(web, token, ids) | {f"{name} at an edge": one for name, one in _edge_routes(edge_web).items()}
        facts |= live.metrics(metrics)
        for owner, address in (("an edge", edge_metrics), ("a pusher", pusher_metrics)):
            facts |= {f"{name} of {owner}": value for name, value in live.metrics(address).items()}
        Path("users.csv").write_text("user,score\nanna,0.9\n")
        for line in _COMMANDS.strip().splitlines():
            found = live.output(_with_ids(line, ids), "--server", node)
            facts |= {name.replace(ids["BROADCAST"], "BROADCAST"): value for name, value in found.items()}
        assert program.run("key", "set", "services", "--change-rooms", "--server", node).code == 0
        found = _routes(web, token, ids, live_applications.REQUESTS)
        facts |= {name.replace("POST /v1/messages", "POST /v1/messages in conflict"): found[name] for name in found}
        facts |= live_applications.tour(node)
        facts |= _routes(web, token, ids, live_operations.REQUESTS) | live_operations.tour(node, metrics)
        facts |= _routes(web, token, ids, live_campaigns.REQUESTS) | live_campaigns.tour(node, web, token)
        facts |= live_increments.tour(node, web, token)
        facts |= _routes(web, token, ids, live_sums.REQUESTS) | live_sums.tour(node)
        facts |= live_fates.tour(node, web, token)
        facts |= _routes(web, token, ids, live_fates.REQUESTS)
        facts |= live_webhook_state.tour(node)
        facts |= live_lifetimes.tour(node, web)
    return {name: value for name, value in facts.items() if not _TIMING.search(name)}


def _ports(client: str, web: str, metrics: str) -> list[str]:
    return ["--client-listen", client, "--web-listen", web, "--metrics-listen", metrics, "--secret-file", "secret"]


def _with_ids(text: str, ids: dict[str, str]) -> str:
    return re.sub("|".join(ids), lambda found: ids[found[0]], text)


def _fill(server: str, mqtt: str) -> dict[str, str]:
    """Gives every list a row, and waits until nothing changes any more. Returns the ids that the tour needs."""
    with lanyinglog.sync.connect(server, timeout=60) as client:
        client.ask("log_create", name="quotes", filters=["quotes.>"], port_offset=program.PORT_OFFSET)
        client.table("prices").put("EUR", b"1.08")
        client.publish("services", b"1")
        client.publish_later("services", b"2", delay=3_600)
        with client.work("services", "services") as jobs:
            next(jobs).ack()
        client.push.set_category("offers", cap="9/day")
        client.push.register("anna", "console", "phone-1", wait=60)
        client.audiences.add("shoppers", ["anna"])
        broadcast = client.broadcasts.send("shoppers", "title")
        until(lambda: client.broadcasts.info(broadcast).sent, what="the broadcast is sent")
        until(lambda: client.broadcasts.info(broadcast).state == "done", what="the broadcast is done")
        id = client.notify(
            "anna", "title", body="text", url="/", data={}, category="offers", collapse="k", wake_after=0
        )
        until(lambda: "sent" in stored_services.statuses(client, "anna", id), what="it is sent")
        until(lambda: [one for one in client.ask("edges")["rows"] if one["serving"]], what="the edge serves")
    with mqtt_connected(mqtt, "sensor") as sensor:
        sensor.subscribe("commands")
        sensor.publish("state", b"on", retain=True)
        sensor.disconnect()
    return {"BROADCAST": broadcast, "NOTIFICATION": id}


async def _async_objects(server: str, ids: dict[str, str]) -> Facts:
    found: dict[str, Any] = {}
    async with lanyinglog.connect(server) as client:
        table = found["Table"] = client.table("prices")
        found |= {"Row": await table.get("EUR"), "RowPage": await table.page(), "TableStat": (await client.tables())[0]}
        async with table.watch() as found["Watch"]:
            await anext(found["Watch"])
        (found["LogRoute"],), (found["DelayedMessage"],) = await client.logs(), await client.delayed()
        push, audiences, broadcasts, webhooks = client.push, client.audiences, client.broadcasts, client.webhooks
        found |= {"Notifications": push, "Audiences": audiences, "Broadcasts": broadcasts, "Webhooks": webhooks}
        found["Registration"] = await push.register("anna", "console", "phone-1", wait=60)
        (found["Device"],), (found["Category"],) = await push.devices("anna"), await push.categories()
        found |= {"Preferences": await push.preferences("anna"), "InboxEntry": (await push.inbox("anna"))[0]}
        found["Explanation"] = await push.why("anna", ids["NOTIFICATION"])
        found |= {"Step": found["Explanation"].steps[0], "Notification": found["InboxEntry"].notification}
        found |= {"AudienceInfo": await audiences.info("shoppers"), "MemberPage": await audiences.members("shoppers")}
        found |= {"BroadcastInfo": await broadcasts.info(ids["BROADCAST"]), "LiftReport": await broadcasts.lift()}
        await webhooks.add("python", "https://receiver.invalid/", "never")
        found["WebhookInfo"] = await webhooks.info("python")
        await webhooks.remove("python")
        async with client.subscribe("$push.receipts", until="last") as receipts:
            facts = shape("python receipts", [json.loads(one.payload) async for one in receipts])
    return facts | {fact: value for name, one in found.items() for fact, value in members(name, one).items()}


def _blocking_objects(server: str) -> Facts:
    with lanyinglog.sync.connect(server) as client, client.table("prices").watch() as watch:
        found = {"Table": client.table("prices"), "Watch": watch, "Notifications": client.push}
        found |= {"Audiences": client.audiences, "Broadcasts": client.broadcasts, "Webhooks": client.webhooks}
        return {fact: value for name, one in found.items() for fact, value in members(f"sync.{name}", one).items()}


def _routes(web: str, token: str, ids: dict[str, str], requests: str = _REQUESTS) -> Facts:
    facts: Facts = {}
    for line in requests.strip().splitlines():
        method, target, *body = line.split(" ", 2)
        name = f"route {method} {target}"
        sent = _with_ids(target, ids), _with_ids("".join(body), ids)
        facts[name], text = live.request(web, method, *sent, Authorization=f"Bearer {token}")
        if facts[name].endswith("json"):
            facts |= shape(f"{name} body", json.loads(text))
    return facts


def _edge_routes(web: str) -> Facts:
    return {f"route GET {path}": live.request(web, "GET", path)[0] for path in ("/live", "/v1/topics", "/openapi.json")}
