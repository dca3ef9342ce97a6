"""The steps that `live_services` adds for increments, and for nodes that compare their histories."""

from __future__ import annotations

import json

from compatibility import live, wire
from compatibility.facts import Facts, shape

_COMMANDS = ("table increment stock tea --by 2", "table increment stock tea --by -9 --min 0")
"""Each is a name in the record, so none may change."""
_OPERATIONS = {"log_checksum": {"first": 1, "last": 2}, "delayed_notifications": {"user": "anna"}}


def tour(node: str, web: str, token: str) -> Facts:
    facts: Facts = {}
    for line in _COMMANDS:
        facts |= live.output(line, "--server", node)
    for by in (-1, -9):
        name = f"route POST /v1/messages with an increment of {by}"
        body = json.dumps([{"table": "stock", "key": "tea", "increment": by, "min": 0}])
        facts[name], text = live.request(web, "POST", "/v1/messages", body, Authorization=f"Bearer {token}")
        facts |= shape(f"{name} body", json.loads(text))
    with wire.connected(node, facts) as (connection, _):
        for verb, arguments in _OPERATIONS.items():
            connection.ask(wire.ASK, {"verb": verb, "arguments": arguments}, case=f" {verb}")
    return facts
