"""A subscription gets every message that retention rules have left, or `Trimmed`. So does the JavaScript client's."""

import json
from datetime import UTC, datetime

import pytest
from support.cli_process import run
from web.node import needs_node, start

import lanyinglog.sync
from lanyinglog.errors import Trimmed

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


def expire(cluster, topics, watermark):
    for service in (cluster.log, *cluster.nodes):
        cluster.do(service.expire, topics, watermark)


@pytest.fixture
def client(cluster):
    """The odd seqs up to 7 are orders, and the even ones ticks. The ticks up to seq 4 have expired."""
    with lanyinglog.sync.connect(cluster.servers) as client:
        for topic in [*["shop.order", "shop.tick"] * 3, "shop.order"]:
            client.publish(topic, b"x")
        expire(cluster, "shop.tick", 4)
        yield client


def seqs_of(client, filter, **options):
    with client.subscribe(filter, until="last", **options) as messages:
        return [message.seq for message in messages]


REMAINING = {
    "other topics": ("shop.order", {"start": 1}, [1, 3, 5, 7]),
    "first": ("shop.*", {}, [1, 3, 5, 6, 7]),
    "first of the expired topic": ("shop.tick", {}, [6]),
    "the last": ("shop.*", {"start": -4}, [3, 5, 6, 7]),
    "more than the last": ("shop.tick", {"start": -4}, [6]),
    "at the ceiling": ("shop.*", {"start": 5}, [5, 6, 7]),
    "skip_expired": ("shop.*", {"start": 2, "skip_expired": True}, [3, 5, 6, 7]),
    "skip_expired below the floor": ("shop.tick", {"start": LONG_AGO, "skip_expired": True}, [6]),
}


@pytest.mark.parametrize(("filter", "options", "seqs"), REMAINING.values(), ids=REMAINING)
def test_a_subscription_gets_what_remains(client, filter, options, seqs):
    assert seqs_of(client, filter, **options) == seqs


@pytest.mark.parametrize("start", [2, LONG_AGO], ids=["a seq", "a time"])
@pytest.mark.parametrize(("filter", "hint"), [("shop.tick", "5"), ("shop.*", None)])
def test_a_hint_skips_no_message_that_remains(client, start, filter, hint):
    with pytest.raises(Trimmed) as raised:
        seqs_of(client, filter, start=start)
    assert raised.value.hint == hint


def test_skip_expired_does_not_hide_the_logs_own_limits(cluster, client):
    for service in (cluster.log, *cluster.nodes):
        cluster.do(service.trim, 3)
    with pytest.raises(Trimmed) as raised:
        seqs_of(client, "shop.*", start=1, skip_expired=True)
    assert raised.value.hint == "3"


@pytest.mark.parametrize("start", ["first", -5])
def test_a_subscription_to_what_remains_resumes_below_the_ceiling(cluster, client, start):
    [node] = cluster.nodes
    node.damaged = 2
    with client.subscribe("shop.*", start=start, until="last") as messages:
        assert next(messages).seq == 1
        cluster.do(cluster.proxies[0].cut)
        node.damaged = None
        assert [message.seq for message in messages] == [3, 5, 6, 7]


def test_a_subscription_from_first_is_told_if_messages_expire_that_came_after_its_start(cluster, client):
    [node] = cluster.nodes
    node.damaged = 2
    with client.subscribe("shop.*") as messages:
        assert next(messages).seq == 1
        client.publish("shop.tick", b"x")
        expire(cluster, "shop.tick", 8)
        node.damaged = None
        with pytest.raises(Trimmed) as raised:
            next(messages)
        assert raised.value.hint is None
        assert seqs_of(client, "shop.*", start=messages.next_seq, skip_expired=True) == [3, 5, 7]


@pytest.mark.parametrize("reconnects", [False, True])
def test_a_subscription_from_first_is_told_if_all_its_topics_expire_beyond_it(cluster, client, reconnects):
    [node] = cluster.nodes
    node.damaged = 2
    with client.subscribe("shop.order") as messages:
        assert next(messages).seq == 1
        expire(cluster, "shop.order", 5)
        if reconnects:
            cluster.do(cluster.proxies[0].cut)
        node.damaged = None
        with pytest.raises(Trimmed) as raised:
            next(messages)
        assert raised.value.hint == "6"


def test_the_command_advises_no_jump(cluster, client):
    command = "subscribe", "shop.*", "--from", "2", "--until", "last", "--server", cluster.servers[0]
    refused = run(*command, "--format", "json")
    assert json.loads(refused.err)["advice"] == "to get those that remain, add --skip-expired"
    assert [row["seq"] for row in run(*command, "--skip-expired").rows] == [3, 5, 6, 7]


@needs_node
def test_the_javascript_client_gets_what_remains_and_reports_a_loss_once(cluster, client):
    [node] = cluster.nodes
    node.damaged = 2
    with start("expiry.mjs", cluster.servers[0]) as program:
        try:
            assert program.stdout.readline() == "first 1\n"
            cluster.do(cluster.proxies[0].cut)
            node.damaged = None
            output, _ = program.communicate()
        finally:
            program.kill()
    assert output.splitlines() == [
        "resumed 3 5 6 7",
        "orders 1 3 5 7",
        "skipping 3 5 6 7",
        "ticks trimmed:5 6",
        "both trimmed:null 3 5 6 7",
    ]
