"""The steps that `live_services` adds for an audit trail, rows that expire and a continuous archive."""

from __future__ import annotations

import asyncio
from pathlib import Path

from compatibility import live, program, stored_operations, wire
from compatibility.declared import members
from compatibility.facts import Facts
from support.waiting import until

import lanyinglog

_COMMANDS = """
table load loaded rows.json
table set loaded --max-age 7d --yes
table list --timeout 60
room add 8a carl --replace --dry-run
room add 8a carl --replace --yes
key add lobby --subscribe lobby.> --presence lobby.a
key list --timeout 60
key free lobby --user nobody --shared delete --yes
device import devices.csv --keep-first
audit
audit --since -1h --limit 1 --log main
"""
_OFFLINE = """
archive info archive
archive extract archive extracted
archive extract archive too-early --until 2001-01-01T00:00Z
restore extracted --drill --data undone --id n1 --cluster undone --peers n1=127.0.0.1:1 --no-retention
"""
"""Each is a name in the record, so none may change."""
REQUESTS = """
POST /v1/rooms/9c/leave
GET /v1/push/inbox/unread?tag=old&wait=1
POST /v1/do/table_set {"table": "web", "max_age_s": 86400}
POST /v1/do/audit {}
GET /lanyinglog-mini.js
GET /lanyinglog-push.js
GET /lanyinglog-sw.js
"""


def tour(node: str, metrics: str) -> Facts:
    facts = asyncio.run(_async_objects(node)) | wire.operation_frames(node)
    Path("rows.json").write_text(program.run("table", "list", "prices", "--format", "json", "--server", node).out)
    for line in _COMMANDS.strip().splitlines():
        facts |= live.output(line, "--server", node)
    stored_operations.archive(node)
    for line in _OFFLINE.strip().splitlines():
        facts |= live.output(line)

    def archive_metrics() -> Facts:
        return {name: kind for name, kind in live.metrics(metrics).items() if "lanyinglog_archive" in name}

    until(archive_metrics, what="the node has the archiver's report")
    return facts | archive_metrics()


async def _async_objects(server: str) -> Facts:
    async with lanyinglog.connect(server) as client:
        return members("RosterChange", await client.rooms.replace("7b", ["ben"]))
