"""What `stored` adds for an audit trail, rows that expire and a continuous archive."""

from __future__ import annotations

import json
from typing import Any

from compatibility import program
from support.waiting import until

import lanyinglog


def write(server: str, public_key: str) -> None:
    with lanyinglog.sync.connect(server) as client:
        for table, max_age_s in (("expired", 1), ("carts", 86_400)):
            client.set_table(table, max_age=max_age_s)
            client.table(table).put("anna", b"1")
        client.log("quotes").set_retention(messages=600)  # for a record in its own audit trail
        client.rooms.replace("7b", {"anna": "teacher", "carl": "pupil"})
        client.ask("key_set", key="lobby", public=public_key, subscribe=["lobby.>"], presence=["lobby.a"])
        until(lambda: client.table("expired").get("anna") is None, what="the row has expired")
        assert list(client.table("push.steps").scan()), "no notification is old enough for a row of its own"


def audit_trails(client: Any) -> dict[str, list[Any]]:
    return {log: client.log(log).ask("audit")["rows"] for log in ("main", "quotes")}


def archive(server: str) -> None:
    """Brings the folder ``archive`` up to date. The first call stores a base, and later ones store entries."""
    folder = "/proc/self/cwd/archive"  # the archiver reports the whole path, and no record may name this machine
    done = program.run("archive", "run", folder, "--once", "--server", server, "--timeout", 60)
    assert done.code == 0, done.err


def listing() -> list[Any]:
    done = program.run("archive", "info", "archive", "--format", "json")
    assert done.code == 0, done.err
    return [json.loads(line) for line in done.out.splitlines()]
