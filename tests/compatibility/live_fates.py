"""The steps that `live_services` adds for a message's fate, and for selections of dead letters."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from compatibility import live, wire
from compatibility.declared import members
from compatibility.facts import Facts, shape
from support.waiting import until

import lanyinglog

_COMMANDS = """
fate 1 --log main
fate --topic fates --limit 20
fate --topic fates --key kept
fate --topic fates --key absent
fate --key kept
group jobs fates
group jobs fates --after 1 --limit 1
group jobs absent
dlq reasons fates
dlq reasons fates --reason vat
dlq list fates --full --after 1 --limit 1
dlq list fates --reason vat --pattern 'order * lacks vat' --topic fates --key kept --since -1d --until 2200-01-01
dlq redrive fates --key redriven
dlq drop fates --key dropped
dlq drop fates --key absent
"""
"""Each is a name in the record, so none may change."""
REQUESTS = """
GET /v1/fate?seq=1&log=main
GET /v1/fate?filter=fates&key=kept&limit=1
GET /v1/fate?key=kept
GET /v1/groups/fates/jobs?after=1&limit=1
GET /v1/groups/absent/jobs
"""
"""Method and target. They ask about the group that `tour` leaves behind."""
_REJECTED_KEYS = ("redriven", "dropped", "redriven by seq", "dropped by seq")
_RETRYING_JOBS = 2


def tour(node: str, web: str, token: str) -> Facts:
    with lanyinglog.sync.connect(node, timeout=60) as client:
        main = client.log("main")
        facts = _fill(node, main)
        facts |= _objects(main)
        facts |= _operations(node, main)
    for line in _COMMANDS.strip().splitlines():
        facts |= live.output(line, "--server", node)
    return facts | _notifications(web, token)


def _fill(node: str, client: Any) -> Facts:
    """Gives the group ``fates`` dead letters, and jobs whose retry is due long after the tour."""
    facts: Facts = {}
    client.publish("fates", b"", key="kept")
    with wire.connected(node, facts) as (connection, _):
        wire.fail_then_reject(connection, "fates")
        _wait_for_counts(client, letters=1, failed=0)
    with client.work("fates") as jobs:
        for key in _REJECTED_KEYS:
            client.publish("fates", b"", key=key)
            jobs.next_job(timeout=60).reject("no stock")
        for _ in range(_RETRYING_JOBS):
            client.publish("fates", b"")
            jobs.next_job(timeout=60).fail("later", delay=3_600)
        _wait_for_counts(client, letters=1 + len(_REJECTED_KEYS), failed=_RETRYING_JOBS)
    return facts


def _wait_for_counts(client: Any, *, letters: int, failed: int) -> None:
    until(
        lambda: client.ask("group_info", group="fates"),
        lambda group: (group["letters"], group["failed"]) == (letters, failed),
        what="the outcomes are committed",
    )


def _objects(client: Any) -> Facts:
    """A job runs meanwhile, so that the fields about its worker have values."""
    seq = client.publish("running", b"", key="k").seq
    with client.work("running", "running") as jobs, jobs.next_job(timeout=60):
        page = until(lambda: client.group_jobs("running"), lambda page: page.jobs, what="the job is listed")
        fate = client.fate(seq)
        workers = client.ask("group_info", group="running")["workers"]
    objects = {
        "Fate": fate,
        "Fates": client.fates("running"),
        "JobPage": page,
        "JobStatus": page.jobs[0],
        "ClientState": client.state,
        "NodeFailure": lanyinglog.NodeFailure("node:1", lanyinglog.FailureKind.CLOSED, "text"),
    }
    facts = shape("python Fate.as_dict()", fate.as_dict()) | shape("python workers of group_info", workers)
    for name, value in objects.items():
        facts |= members(name, value)
    return facts


def _operations(node: str, client: Any) -> Facts:
    with client.subscribe("$dead.fates", start="first", until="last") as subscription:
        letters = {letter.key.decode(): letter for letter in subscription}
    headers = dict(letters["kept"].headers)
    facts = shape("python headers of a dead letter", headers)
    group = {"group": "fates"}
    selection = {"reason": "vat", "pattern": "order * lacks vat", "topic": "fates", "key": "kept"}
    operations: Mapping[str, Mapping[str, Any]] = {
        "group_jobs": {**group, "after": 1},
        "message_fate": {"seq": int(headers["dead-seq"]), "after": "a"},
        "message_search": {"filter": "fates", "key_hex": b"kept".hex(), "limit": 1},
        "letters_pending": group,
        "letters_search": {**group, **selection, "after": 1, "since": "-1d", "until": "2200-01-01T00:00Z"},
        "letters_redrive_seqs": {**group, "seqs": [letters["redriven by seq"].seq]},
        "letters_drop_seqs": {**group, "seqs": [letters["dropped by seq"].seq]},
    }
    with wire.connected(node, facts, features=["ask", "groups", "small_requests"]) as (connection, welcome):
        facts |= {f"frame feature {name}": "" for name in welcome.header["features"]}
        for verb, arguments in operations.items():
            connection.ask(wire.ASK, {"verb": verb, "arguments": arguments}, case=f" {verb}")
    return facts


def _notifications(web: str, token: str) -> Facts:
    Path("lanyinglog-push.js").write_text(live.request(web, "GET", "/lanyinglog-push.js")[1])
    return live.javascript(web, "notifications.mjs", f"ws://{web}", token)
