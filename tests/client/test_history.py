"""Pages of history and counts, through the client and the command line."""

from __future__ import annotations

import json
import os
import re
import shlex
from pathlib import Path

import pytest

from lanyinglog import sync
from lanyinglog.cli.program import run
from lanyinglog.client.network.link_quality import Link
from lanyinglog.errors import BadRequest, BadTopic, Rewound
from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.format.history import COUNT_MAX
from lanyinglog.format.lineage import Era


@pytest.fixture
def client(cluster):
    with sync.connect(cluster.servers, timeout=60) as connected:
        yield connected


def all_pages(client, pattern, limit):
    pages = [client.history(pattern, limit=limit)]
    while pages[0].more:
        pages.insert(0, client.history(pattern, limit=limit, before=pages[0].before))
    return pages


def payloads(pages):
    return [message.payload for page in pages for message in page.messages]


@pytest.mark.parametrize("compression", [None, "zstd", "lz4"])
def test_pages_have_each_message_once_wherever_they_cut_a_batch(client, compression):
    sent = [b"line %d " % number * 9 for number in range(100)]
    with client.publisher(compression=compression) as publisher:
        publisher.send_many("room.a", sent[:60])
        publisher.send_batch((topic, one) for one in sent[60:] for topic in ("room.b", "other"))
    pages = all_pages(client, "room.*", 25)
    assert payloads(pages) == sent
    assert [(len(page.messages), page.more, page.trimmed) for page in pages] == [(25, False, False)] + 3 * [
        (25, True, False)
    ]
    with client.subscribe("room.*", until="last") as subscription:
        assert [one for page in pages for one in page.messages] == list(subscription)
    with client.subscribe("room.*", start=pages[0].next, until="last") as subscription:
        assert [one.payload for one in subscription] == sent[25:]
    assert client.count_many({"room.a": 17, "room.*": 17, "other": 140}, limit=50) == {
        "room.a": 43,
        "room.*": 50,
        "other": 0,
    }


def test_a_page_has_about_a_mebibyte_but_at_least_one_message(client):
    sent = [os.urandom(size) for size in (10, MESSAGE_BYTES_MAX - 1, 10, 400_000, 400_000, 400_000)]
    for one in sent:
        client.publish("a", one)
    with client.publisher(compression="zstd", linger=10) as publisher:
        publisher.send_batch([("a", bytes(100_000))] * 10)
        publisher.send_batch([("a", bytes(100_000))] * 10)
    pages = all_pages(client, "a", 50)
    assert payloads(pages) == sent + [bytes(100_000)] * 20
    assert all(0 < sum(map(len, payloads([page]))) <= 1 << 20 for page in pages)


def test_a_slow_link_gets_small_pages(client, monkeypatch):
    client.publish_many("a", [bytes(1_000)] * 30)
    monkeypatch.setattr(Link, "wants_small_frames", True)
    assert [len(page.messages) for page in all_pages(client, "a", 50)] == [6, 8, 8, 8]


def test_an_empty_page_leads_to_all_later_messages(client):
    pages = [client.history("a")]
    client.publish("b", b"other")
    pages.append(client.history("a"))
    client.publish("a", b"first")
    for page in pages:
        assert (page.messages, page.more, client.history("a", before=page.before).messages) == ([], False, [])
        with client.subscribe("a", start=page.next, until="last") as subscription:
            assert [one.payload for one in subscription] == [b"first"]


def test_a_page_tells_when_retention_has_removed_older_messages(cluster, client):
    for topic in "aaaa":
        client.publish(topic, b"x")
    cluster.do(cluster.log.trim, 3)
    page = client.history(">")
    assert ([one.seq for one in page.messages], page.more, page.trimmed) == ([3, 4], False, True)
    assert not client.history(">", limit=1).trimmed
    assert (client.history(">", before=2).trimmed, client.count(">")) == (True, 2)


def test_positions_notice_a_restore(cluster, client):
    def enter(*eras):
        for log in (cluster.log, *cluster.nodes):
            log.lineage = log.announced_eras = eras

    cluster.do(enter, Era(1, 1))
    client.publish_many("a", [b"x"] * 10)
    late, early = client.history("a", limit=2), client.history("a", limit=7)
    cluster.do(enter, Era(1, 1), Era(2, 6))
    with sync.connect(cluster.servers, timeout=60) as restored:
        with pytest.raises(Rewound) as raised:
            restored.history("a", before=late.before)
        assert (raised.value.seen, raised.value.shared) == (8, 5)
        assert [one.seq for one in restored.history("a", before=early.before).messages] == [1, 2, 3]
        with pytest.raises(Rewound), restored.subscribe("a", start=late.next):
            pass


def test_a_node_without_a_leader_leaves_the_newest_page_to_another(three):
    with sync.connect(three.servers[0], timeout=60) as writer:
        writer.publish("a", b"1")
        three.cut_off(1)
        writer.publish("a", b"2")
    with sync.connect([three.servers[1]], timeout=60) as reader:
        assert (len(reader.history("a").messages), reader.count("a")) == (2, 2)


def test_a_count_is_exact_or_raises_unless_it_has_a_limit(client):
    client.publish_many("a", [b"x"] * COUNT_MAX)
    assert client.count("a", after=1) == COUNT_MAX - 1
    assert [client.count("a", limit=limit) for limit in (100, COUNT_MAX)] == [100, COUNT_MAX]
    with pytest.raises(BadRequest, match=r"^a has 100,000 messages or more"):
        client.count_many({"none": 0, "a": 0})


@pytest.mark.parametrize(("options", "count", "stopped"), [("", 250, False), ("--limit 100", 100, True)])
def test_the_command_says_in_json_whether_a_count_has_stopped(cluster, client, capfd, options, count, stopped):
    client.publish_many("a", [b"x"] * 250)
    assert run(["count", "a", *options.split(), "--server", cluster.servers[0], "--format", "json"]) == 0
    assert json.loads(capfd.readouterr().out) == {"filter": "a", "after": 0, "count": count, "stopped": stopped}


def test_a_user_in_many_rooms_is_counted_in_several_requests(client):
    client.publish_batch((f"room.{room}", b"x") for room in range(250) for _ in range(2))
    counts = client.count_many({f"room.{room}": 2 * room + room % 3 for room in range(250)})
    assert list(counts.values()) == [2 - room % 3 for room in range(250)]
    assert client.count_many({}) == {}


@pytest.mark.parametrize(
    ("call", "error", "words"),
    [
        (lambda client: client.history("a", limit=0), BadRequest, "limit must be from 1 to 1000"),
        (lambda client: client.history("a", before=0), BadRequest, "not a position"),
        (lambda client: client.history("a", before="quotes:7"), BadRequest, "in the log main"),
        (lambda client: client.history("a..b"), BadTopic, "empty"),
        (lambda client: client.count("a", after="7"), BadRequest, "after must be a seq"),
        (lambda client: client.count("a", limit=10**6), BadRequest, "from 1 to 100000"),
        (lambda client: client.count_many(["a"]), TypeError, "a seq for each filter"),
    ],
)
def test_a_mistake_is_named(client, call, error, words):
    with pytest.raises(error, match=words):
        call(client)


def test_the_commands_in_the_docs_work(cluster, client, capfd):
    client.publish_many("room.7b.chat.anna", [b"x"] * 120)
    page, printed = (Path(__file__).parents[2] / "docs" / "history.md").read_text(), []
    for line in re.findall(r"^lanyinglog (.*)", page, re.M):
        assert run([*shlex.split(line), "--server", cluster.servers[0], "--format", "json"]) == 0
        printed.append([json.loads(one) for one in capfd.readouterr().out.splitlines()])
    newest, older, counts = printed
    assert [one["seq"] for one in older + newest] == list(range(81, 121))
    assert [(one["after"], one["count"]) for one in counts] == [(100, 20), (0, 0)]
