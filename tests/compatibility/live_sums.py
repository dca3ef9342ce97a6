"""The steps that `live_services` adds for an increment's sum, and for jobs that go to free slots."""

from __future__ import annotations

import google_crc32c
import msgpack
from compatibility import live, wire
from compatibility.facts import Facts

REQUESTS = """
POST /v1/tables/numbers/orders?increment=2
POST /v1/tables/numbers/orders?increment=-9&min=0
GET /v1/messages?filter=services&from=first&count=1&min_seq=1
GET /v1/topics?min_seq=1
"""
"""Method, target and body. Each is a name in the record, so none may change."""
_WORKER = {"group": "slots", "member": "cd" * 16, "era": None, "options": {"filters": ["services"]}}


def tour(node: str) -> Facts:
    facts = live.output("table increment numbers orders", "--server", node)
    with wire.connected(node, facts, features=["ask", "groups", "tables"]) as (connection, _):
        keys = msgpack.packb(["orders"])
        get = {"table": "numbers", "min_seq": 0, "put_seq": 1, "crc": google_crc32c.value(keys)}
        connection.ask(wire.ROWS_GET, get, keys, case=" with put_seq")
        checksum = {"verb": "state_checksum", "arguments": {"index": 1}}
        connection.ask(wire.ASK, checksum, case=" state_checksum")
        _ask_for_a_job(connection)
    return facts


def _ask_for_a_job(connection: wire.Connection) -> None:
    work = {**_WORKER, "start": {"first": True}, "credit_messages": 1, "credit_bytes": 1 << 20, "wants": True}
    connection.ask(wire.WORK, work, request=10, case=" with wants")
    connection.send(wire.WANT, {"at_once": 1, "in_all": 1}, request=10)
    connection.receive(f"frame {wire.WANT}", 10, kind=wire.HAND)
