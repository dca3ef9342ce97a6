"""The steps that `live_services` adds for retention rules, compaction, deletions and withdrawals."""

from __future__ import annotations

import json
import re

from compatibility import live, program, wire
from compatibility.facts import shape
from support.waiting import until

import lanyinglog

_COMMANDS = """
log set --topics lifetimes.> --max-age 180d
log info --log main
subscribe lifetimes.> --from first --until last --skip-expired
delete other SEQ --yes
delete lifetimes.a SEQ --yes
withdraw anna NOTIFICATION
log compact
log set --topics lifetimes.> --remove-rule
"""
"""Each is a name in the record, so none may change."""
_REQUESTS = """
GET /v1/messages?filter=lifetimes.a&from=first&skip_expired=true
DELETE /v1/topics/lifetimes.a/messages/SEQ
POST /v1/push/withdraw {"user": "anna", "id": "NOTIFICATION"}
"""
"""Method, target and body."""


def tour(node, web):
    rights = ("--subscribe", "lifetimes.>", "--delete", "lifetimes.>", "--publish", "$push.notify")
    assert program.run("key", "add", "lifetimes", *rights, "--server", node).code == 0
    token = program.run("token", "lifetimes.pem", "backend", "--server", node).out.strip()
    with lanyinglog.sync.connect(node, timeout=60) as client:
        _, deleted = client.publish_many("lifetimes.a", [b"stays", b"deleted"])
        ids = {"SEQ": str(deleted.seq), "NOTIFICATION": client.notify("anna", "Withdrawn")}
        rejected = _fail_a_job(client)
    facts = _renamed(live.output(f"group reject blocked {rejected}", "--server", node), {"SEQ": str(rejected)})
    for line in _COMMANDS.strip().splitlines():
        facts |= _renamed(live.output(_filled(line, ids), "--server", node), ids)
    for line in _REQUESTS.strip().splitlines():
        method, target, *body = line.split(" ", 2)
        name = f"route {method} {target}"
        sent = _filled(target, ids), _filled("".join(body), ids)
        facts[name], text = live.request(web, method, *sent, Authorization=f"Bearer {token}")
        if facts[name].endswith("json"):
            facts |= shape(f"{name} body", json.loads(text))
    return facts | _operations(node, rejected)


def _fail_a_job(client):
    """Gives the group ``blocked`` a job whose retry is due long after the tour, and returns its seq."""
    seq = client.publish("blocked", b"").seq
    with client.work("blocked", "blocked", mode="exclusive") as jobs:
        jobs.next_job(timeout=60).fail("later", delay=3_600)
    until(lambda: client.ask("group_info", group="blocked")["failed"], what="the failure is committed")
    return seq


def _operations(node, rejected):
    operations = {
        "rule_set": {"topics": "wire.>", "age_s": 86_400},
        "log_compact": {},
        "filter_match": {"filters": ["lifetimes.>"]},
        "group_reject": {"group": "blocked", "seq": rejected},
        "transaction_resolve": {"group": "blocked", "id": "ab" * 16, "number": 1, "seq": rejected},
    }
    facts = {}
    with wire.connected(node, facts) as (connection, _):
        for verb, arguments in operations.items():
            connection.ask(wire.ASK, {"verb": verb, "arguments": arguments}, case=f" {verb}")
        header = {"idempotency_key": b"k" * 16, "alias": b"a" * 32}
        connection.ask(wire.PUBLISH, header, wire._batch(b"wire"), case=" with alias")
        read = {"filters": ["lifetimes.a"], "start": {"seq": 1}, "credit_messages": 0, "credit_bytes": 0}
        connection.ask(wire.SUBSCRIBE, {**read, "accepted": 1}, request=2, case=" with accepted")
    return facts


def _filled(text, ids):
    for name, value in ids.items():
        text = text.replace(name, value)
    return text


def _renamed(facts, ids):
    """``facts`` with the names of ``ids`` in place of their values, which differ from tour to tour."""
    for name, value in ids.items():
        facts = {re.sub(rf" {value}\b", f" {name}", fact): found for fact, found in facts.items()}
    return facts
