"""The steps that `live_services` adds for keys for campaigns, strict categories and numbered batches."""

from __future__ import annotations

import json

from compatibility import live
from compatibility.facts import Facts, shape

_COMMANDS = """
key add campaigns --campaigns
key list --timeout 61
category set login --ignore-quiet
category strict on
category strict on --yes
category strict
notify anna title --category misspelt
category strict off
group info services
"""
"""Each is a name in the record, so none may change."""
REQUESTS = """
GET /v1/push/findings
POST /v1/topics/web?at=2001-01-01T00:00Z text
"""
_NAMED_BATCHES = ("/v1/messages?batch=main:1", "/v1/messages?identified_by=key")


def tour(node: str, web: str, token: str) -> Facts:
    facts: Facts = {}
    for target in _NAMED_BATCHES:
        name, headers = f"route POST {target}", {"Authorization": f"Bearer {token}", "Idempotency_Key": target}
        facts[name], text = live.request(web, "POST", target, '[{"topic": "web", "payload": "text"}]', **headers)
        facts |= shape(f"{name} body", json.loads(text))
    for line in _COMMANDS.strip().splitlines():
        facts |= live.output(line, "--server", node)
    return facts
