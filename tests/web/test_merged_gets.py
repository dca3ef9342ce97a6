"""Concurrent gets of the JavaScript client share requests."""

import json

from client.loopback import loopback
from support.client.get_requests import requests  # noqa: F401
from web.node import needs_node, start

import lanyinglog.sync


@needs_node
def test_gets_share_requests_and_a_forbidden_or_invalid_key_fails_alone(requests):  # noqa: F811
    def get(*keys):
        requests.clear()
        output, _ = start("merged_gets.mjs", cluster.servers[0], *keys).communicate(timeout=120)
        return json.loads(output), [len(request.keys) for request in requests]

    with loopback() as cluster, lanyinglog.sync.connect(cluster.servers) as client:
        client.table("t").put("a", "1")
        assert get(*"ax" * 65) == (["1", None] * 65, [128, 2])
        assert get("a", "secret", "", "x") == (["1", "forbidden", "bad_request", None], [3, 1, 1, 1])
