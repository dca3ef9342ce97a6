"""Concurrent gets of the JavaScript client share requests."""

import json

import pytest
from client.loopback import loopback
from support.client.get_requests import requests  # noqa: F401
from web.node import needs_node, start

import lanyinglog.sync
from lanyinglog.format.tables import RowPage
from lanyinglog.session import tables

pytestmark = needs_node


@pytest.fixture
def get(requests):  # noqa: F811
    """Makes concurrent reads of a table with the rows a, b and c. Returns their results, and the requests' sizes."""

    def get(*reads):
        requests.clear()
        output, _ = start("merged_gets.mjs", cluster.servers[0], *reads).communicate(timeout=120)
        assert all(request.linearizable for request in requests)
        return json.loads(output), sorted((len(request.keys) for request in requests), reverse=True)

    with loopback() as cluster, lanyinglog.sync.connect(cluster.servers) as client:
        for key in "abc":
            client.table("t").put(key, "1")
        yield get


def test_gets_share_requests_and_a_forbidden_or_invalid_key_fails_alone(get):
    assert get(*"ax" * 65) == (["1", None] * 65, [128, 2])
    assert get("a", "secret", "", "x") == (["1", "forbidden", "bad_request", None], [3, 1, 1, 1])


def test_get_many_shares_requests_and_is_never_split(get):
    assert get("b,x,a", "a", "c,b") == ([["a", "b"], "1", ["b", "c"]], [6])
    assert get(*["a,b,x"] * 43) == ([["a", "b"]] * 43, [126, 3])
    assert get("a", ",".join(map(str, range(200))), "b") == (["1", [], "1"], [200, 1, 1])
    assert get("a,b", "c,secret") == ([["a", "b"], "forbidden"], [4, 2, 2])


def test_a_get_many_that_a_shared_reply_covers_in_part_is_read_again_whole(get, monkeypatch):
    read_now = tables.read_now

    def with_room_for_two_rows(*arguments):
        page = read_now(*arguments)
        if len(page.rows) <= 2:
            return page
        return RowPage(page.rows[:2], page.seq, page.rows[1].key)

    monkeypatch.setattr(tables, "read_now", with_room_for_two_rows)
    assert get("a,b", "a,c") == ([["a", "b"], ["a", "c"]], [4, 2])
