"""Rows, rooms, inboxes and push outlive their messages, also under a rule for every topic of a few seconds."""

from __future__ import annotations

import json
import time
import urllib.request
from contextlib import chdir

import pytest
from support.cli_process import RUN_S_MAX, Cluster, run
from support.ports import free_port

import lanyinglog.sync
from lanyinglog.errors import Trimmed
from lanyinglog.format.default_rules import DEFAULT_TOPICS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("short-rule") / "cluster", free_port(), with_pusher=True)
    try:
        assert cluster.start().code == 0
        with lanyinglog.sync.connect(cluster.server) as client:
            client.ask("rule_set", topics=">", age_s=2)
            for topics in DEFAULT_TOPICS:
                client.set_retention(topics=topics, remove=True)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def token(cluster):
    """Anna's, who may read her rooms and her inbox."""
    with chdir(cluster.directory):
        added = run("key", "add", "chat", "--subscribe", "room.{room}.>", "--push", "--dir", ".")
        assert added.code == 0, added.err
        signed = run("token", "chat.pem", "anna", "--dir", ".")
        assert signed.code == 0, signed.err
        return signed.out.decode().strip()


@pytest.fixture
def client(cluster):
    with lanyinglog.sync.connect(cluster.server) as client:
        yield client


def open_stream(cluster, path, token):
    headers = {"Authorization": f"Bearer {token}", "Accept": "text/event-stream"}
    request = urllib.request.Request(f"http://127.0.0.1:{cluster.port + 200}/v1/{path}", headers=headers)
    return urllib.request.urlopen(request, timeout=RUN_S_MAX)


def events_of(stream):
    return (json.loads(line.removeprefix(b"data: ")) for line in stream if line.startswith(b"data: "))


def wait_until_expired(client, filter):
    deadline = time.monotonic() + RUN_S_MAX
    while client.count(filter):
        assert time.monotonic() < deadline, f"{filter} does not expire"
        time.sleep(0.1)


def test_rows_outlive_their_history_and_a_watch_goes_on(client):
    table = client.table("stock")
    table.put("tea", b"1")
    with table.watch() as early:
        assert early.next_row(RUN_S_MAX).key == "tea"
        table.put("rice", b"2")
        assert early.next_row(RUN_S_MAX).key == "rice"
        wait_until_expired(client, "$table.stock")
        with pytest.raises(Trimmed), client.subscribe("$table.stock", start=1):
            pass
        assert [row.key for row in table.scan()] == ["rice", "tea"]
        with table.watch() as late:
            assert [row.key for row in late.current()] == ["rice", "tea"]
            table.put("salt", b"3")
            assert early.next_row(RUN_S_MAX).key == late.next_row(RUN_S_MAX).key == "salt"


def test_a_member_keeps_a_room_until_it_is_removed(cluster, client, token):
    client.rooms.add("7b", "anna")
    wait_until_expired(client, "$table.push.rooms")
    with open_stream(cluster, "stream?filter=room.7b.chat", token) as stream:
        events = events_of(stream)
        client.publish("room.7b.chat", b"hello")
        assert next(events)["payload"] == "hello"
        wait_until_expired(client, "room.>")
        client.rooms.remove("7b", "anna")
        client.publish("room.7b.chat", b"secret")
        assert [list(event) for event in events] == [["message"]], "only the reason for the end follows"


def test_an_inbox_keeps_its_notifications_and_gets_new_ones(cluster, client, token):
    with open_stream(cluster, "push/inbox", token) as stream:
        entries = filter(None, events_of(stream))
        client.notify("anna", "first")
        assert next(entries)["title"] == "first"
        wait_until_expired(client, "$table.push.inbox")
        client.notify("anna", "second")
        assert next(entries)["title"] == "second"
    assert [entry.notification.title for entry in client.push.inbox("anna")] == ["first", "second"]
