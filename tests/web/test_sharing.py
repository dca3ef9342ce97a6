"""The JavaScript client's shared connections, its text and JSON, and request and reply."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest
from client.loopback import loopback
from support.client.scripted_nodes import error, says
from web.node import needs_node, start

from lanyinglog.format.content import encode_payload

pytestmark = needs_node


def result_of(name: str, servers: Any, *arguments: str) -> Any:
    program = start("sharing.mjs", name, ",".join(servers), *arguments)
    try:
        return json.loads(program.communicate(timeout=200)[0])
    finally:
        program.kill()


def test_more_subscriptions_than_a_node_has_connections_get_their_messages() -> None:
    with loopback() as cluster:
        assert result_of("many", cluster.servers, "1500") == "done"
        assert cluster.proxies[0].connections < 500  # some 35, and more only if the machine stalls


def test_subscriptions_that_share_a_connection_miss_and_repeat_nothing_when_it_breaks() -> None:
    with loopback(3) as cluster:
        for proxy in cluster.proxies:
            proxy.bytes_max = lambda: random.randrange(10_000, 30_000)
        assert result_of("many", cluster.servers, "150") == "done"


@pytest.mark.parametrize("case", ["slow", "reused"])
def test_a_subscription_that_stalls_fails_or_ends_leaves_the_connection_to_the_others(case: str) -> None:
    with loopback() as cluster:
        assert result_of(case, cluster.servers) == "done"
        assert cluster.proxies[0].connections < 10


def test_a_small_batch_does_not_wait_behind_large_ones() -> None:
    with loopback() as cluster:
        cluster.proxies[0].bytes_per_s = 20_000
        assert result_of("large", cluster.servers) == 0


def test_text_and_objects_are_stored_as_python_stores_them() -> None:
    given: list[Any] = [{"id": "é"}, [1], "text", b"\1"]
    stored = [*(encode_payload(value, {}) for value in given), encode_payload("a,b", {"Content-Type": "text/csv"})]
    with loopback() as cluster:
        assert result_of("content", cluster.servers) == [[payload.decode(), headers] for payload, headers in stored]


def test_each_request_gets_its_own_reply() -> None:
    with loopback() as cluster:
        assert result_of("request", cluster.servers) == "done"


def test_every_call_fails_with_the_reason_if_a_fixed_token_is_refused() -> None:
    with loopback() as cluster:
        refuses = cluster.serve(says(error("bad_token"), then_close=True))
        assert result_of("refused", [refuses], "a.b.c") == "done"
