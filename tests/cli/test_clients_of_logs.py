"""The Python clients, the commands and the pusher with several logs, on the processes of one node."""

from __future__ import annotations

import os
import pickle
import signal
from contextlib import contextmanager
from itertools import islice

import anyio
import pytest
from support.cli_process import run
from support.ports import free_port
from support.webhook_receiver import receiving

import lanyinglog
import lanyinglog.sync
from lanyinglog.errors import BadRequest, NotSent, Rewound, UnknownLog, WrongLog

WAIT_S = 60


class Site:
    def __init__(self, directory, port):
        self.directory, self.server = directory, f"127.0.0.1:{port}"

    def cli(self, *words, stdin=b""):
        return run(*words, "--dir", str(self.directory), stdin=stdin)

    def create(self, name, topics, *more):
        assert self.cli("log", "create", name, "--topics", topics, *more, "--timeout", str(WAIT_S)).code == 0

    def connect(self):
        return lanyinglog.sync.connect(self.server, timeout=WAIT_S)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    port = free_port(nodes=1, logs=5)
    made = Site(tmp_path_factory.mktemp("cluster"), port)
    assert made.cli("cluster", "start", "--nodes", "1", "--port", str(port)).code == 0
    try:
        with made.connect() as made.early:  # it stays connected, and knows only main
            made.early.publish("early.a", b"")
            made.create("quotes", "quotes.>")
            made.create("inbox", "user.*.>", "--parts", "2")
            yield made
    finally:
        assert made.cli("cluster", "stop").code == 0


@pytest.fixture
def client(site):
    with site.connect() as connected:
        yield connected


@contextmanager
def frozen(client, log):
    pid = client.log(log).status()[0]["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def take(subscription, number):
    messages = []
    while len(messages) < number:
        messages += subscription.next_batch(WAIT_S)
    return messages


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_each_kind_of_publish_finds_its_log_from_a_new_client(site, backend):
    topic = f"quotes.{backend}"

    async def fresh(call):
        async with lanyinglog.connect(site.server, timeout=WAIT_S) as client:
            return await call(client)

    async def read(client, start):
        async with client.subscribe(topic, start=start, until="last") as messages:
            return [one async for one in messages], messages.place

    async def main():
        ack = await fresh(lambda client: client.publish(topic, b"1"))
        once = await fresh(lambda client: client.publish_once(topic, [(topic, b"2")]))
        later = await fresh(lambda client: client.publish_later(topic, b"never", delay=3_600))
        assert (ack.log, once.log, later.log, len(ack)) == ("quotes", "quotes", "quotes", 3)
        assert [one.id for one in await fresh(lambda client: client.delayed())] == [later.text_id]
        assert await fresh(lambda client: client.cancel_delayed(later.text_id)) == "cancelled"
        messages, place = await fresh(lambda client: read(client, ack.seq))
        assert [(one.log, one.payload) for one in pickle.loads(pickle.dumps(messages))] == [
            ("quotes", b"1"),
            ("quotes", b"2"),
        ]
        assert place.startswith(f"quotes:{once.first_seq + 1}@")

    anyio.run(main, backend=backend)


def test_a_client_from_before_the_logs_moves_what_main_refuses(site, client):
    topics = ["quotes.moved", "stays.moved", "user.anna.moved"]
    with site.early.publisher(batch_messages=7) as publisher:
        for number in range(600):
            publisher.send(topics[number % 3], b"%d" % number)
    with client.subscribe(topics, until="last") as subscription:
        read = list(subscription)
    for first, topic in enumerate(topics):
        assert [int(one.payload) for one in read if one.topic == topic] == list(range(first, 600, 3))


def test_what_must_be_in_one_log_is_refused_with_both_names(site, client):
    both, batch = r"(?s)(?=.*main)(?=.*quotes)", [("refused.a", b""), ("quotes.refused", b"")]
    for call in (
        lambda one: one.publish_batch(batch),
        lambda one: one.publish_once("name", batch),
        lambda one: one.publish_batch_later(batch, delay=1),
        lambda one: one.work("both", ["refused.a", "quotes.refused"]).__enter__(),
        lambda one: one.subscribe(["refused.a", "quotes.refused"], start=1).__enter__(),
        lambda one: one.log("main").publish("quotes.refused", b""),
    ):
        with site.connect() as new:
            for _ in ("without routes", "with them"):
                with pytest.raises(BadRequest, match=both):
                    call(new)
    client.publish("quotes.job", b"")
    with client.work("pricing", "quotes.job") as jobs:
        job = jobs.next_job(WAIT_S)
        with pytest.raises(WrongLog, match=both), jobs.transaction(job) as result:
            result.publish("refused.a", b"")
    assert (job.log, client.topics("refused.a"), client.topics("quotes.refused")) == ("quotes", [], [])


def test_a_subscription_over_logs_resumes_after_any_message(client):
    topics = ["all.resumed", "quotes.resumed", *(f"user.{name}.resumed" for name in ("anna", "bob", "eve", "zoe"))]
    with client.publisher() as publisher:
        for number in range(18):
            publisher.send(topics[number % 6], b"%02d" % number)
    assert (set(publisher.seqs), publisher.last_seq) == ({"main", "quotes", "inbox.0", "inbox.1"}, None)
    read, place = [], "first"
    for _ in range(9):
        with client.subscribe(topics, start=place) as subscription:
            read += islice(subscription, 2)
        place = subscription.place
    assert sorted(one.payload for one in read) == [b"%02d" % number for number in range(18)]
    for log in publisher.seqs:
        payloads = [one.payload for one in read if one.log == log]
        assert payloads == sorted(payloads)
    with client.subscribe(topics, start=subscription.next_seqs, until="last") as rest:
        assert list(rest) == []


def test_a_backlog_in_one_log_does_not_keep_back_another(client):
    client.publish_many("fair.a", [b"x" * 100] * 100_000)
    client.publish("quotes.fair", b"")
    with client.subscribe(["fair.a", "quotes.fair"], until="last") as subscription:
        logs = []
        for batch in subscription.batches():
            logs.append(batch[0].log)
            while len(logs) == 1 and len(subscription._wrapped._ready) < 1 + (logs[0] == "main"):
                client.newest_seq()  # until both logs have a list ready
    assert "quotes" in logs[:3] and len(logs) > 6


def test_a_frozen_log_holds_up_no_other(site, client):
    filters = ["thawed.a", "quotes.frozen"]
    with client.subscribe(filters, start="new") as running, client.publisher() as publisher:
        place = running.place
        with frozen(client, "quotes"), site.connect() as new:
            stuck = publisher.send("quotes.frozen", b"late")
            publisher.send("thawed.a", b"1").wait(WAIT_S)
            new.logs()  # or the time may be over before it knows the topic's log
            with pytest.raises(NotSent, match="log quotes"):
                new.publish("quotes.frozen", b"never", timeout=0.2)
            with new.subscribe(filters, start=place) as resumed:
                assert take(resumed, 1) == take(running, 1)
            assert not stuck.done
        assert [one.payload for one in take(running, 1)] == [b"late"]


def test_a_log_is_created_removed_and_created_again_under_running_clients(site, client):
    client.publish("before.a", b"")
    with receiving() as receiver, client.subscribe(["before.a", "late.>"]) as subscription:
        client.webhooks.add("late", receiver.url, ["late.hook", "user.*.hook"])
        take(subscription, 1)
        saved = subscription.place
        site.create("late", "late.>")
        acks = client.publish_many("late.hook", [b"1", b"2"])
        assert [(one.log, one.seq) for one in take(subscription, 2)] == [("late", one.seq) for one in acks]
        with client.subscribe(["before.a", "late.>"], start=saved, until="last") as resumed:
            assert [one.payload for one in resumed] == [b"1", b"2"]
        client.publish_many("user.anna.hook", [b"3"])
        receiver.wait(lambda: {1, 2, 3} <= set(receiver.accepted()))
        assert {one.event["log"].partition(".")[0] for one in receiver.requests} == {"late", "inbox"}

        old = subscription.place
        assert site.cli("log", "remove", "late", "--yes").code == 0
        with pytest.raises(UnknownLog, match="late was removed"):
            subscription.next_batch(WAIT_S)
        site.create("late", "late.>")
        client.publish_many("late.hook", [b"4", b"5", b"6"])
        assert [one.payload for one in take(subscription, 3)] == [b"4", b"5", b"6"]
        receiver.wait(lambda: {4, 5, 6} <= set(receiver.accepted()))
    with pytest.raises(Rewound, match="log late") as rewound:
        client.subscribe(["before.a", "late.>"], start=old, until="last").__enter__()
    with client.subscribe(["before.a", "late.>"], start=rewound.value.hint, until="last") as resumed:
        assert [one.payload for one in resumed] == [b"4", b"5", b"6"]
    with pytest.raises(UnknownLog, match=r"lade is none of main, .* its name is wrong"):
        list(client.subscribe("late.>", start="lade:1", until="last").__enter__())
    with pytest.raises(WrongLog, match=r"before\.a is in the log main, not in late"):
        client.log("late").subscribe("before.a").__enter__()
    assert client.webhooks.info("late").logs == ["main", "inbox.0", "inbox.1", "late"]
    client.webhooks.remove("late")
    assert not [row for row in client.ask("groups")["rows"] if row["group"] == "webhook.late"]


def test_commands_find_topics_and_groups_in_their_logs(site, client):
    lines = b'{"topic": "cli.a", "payload": "1"}\n{"topic": "quotes.cli", "payload": "2"}\n'
    [summary] = site.cli("publish", "--json", "-", stdin=lines).rows
    start = ",".join(f"{log}:{seqs['first_seq']}" for log, seqs in summary["logs"].items())
    rows = site.cli("subscribe", "cli.a", "quotes.cli", "--from", start, "--until", "last").rows
    assert {(row.get("log"), row["payload"]) for row in rows} == {(None, "1"), ("quotes", "2")}

    with client.work("cli", "quotes.cli") as jobs:
        jobs.next_job(WAIT_S).reject("no")
    assert [row["reason"] for row in site.cli("dlq", "list", "cli").rows] == ["no"]
    assert site.cli("dlq", "redrive", "cli").rows[0]["log"] == "quotes"
    assert site.cli("subscribe", "--group", "cli", "--count", "1").rows[0]["log"] == "quotes"

    assert "inbox.0 and inbox.1" in site.cli("work", "mail", "user.*.>", "builtins:print").err
    for part in ("inbox.0", "inbox.1"):
        with client.log(part).work("mail", "user.*.>"):
            pass
    refusal = site.cli("group", "pause", "mail").err
    assert "inbox.0 and inbox.1" in refusal and "give --log NAME" in refusal and "client.log" not in refusal
    with pytest.raises(BadRequest, match=r"each have a group 'mail'; to choose one log, use client\.log\(NAME\)"):
        client.ask("group_info", group="mail")
    gone = site.cli("subscribe", "quotes.cli", "--from", "gone:1", "--until", "last").err
    assert "advice: to go on in the logs that have these topics now: --from " in gone
    assert "none of the logs" in site.cli("group", "pause", "nobody").err
    assert site.cli("group", "pause", "mail", "--log", "inbox.1").code == 0
    paused = {row["log"]: row["paused"] for row in site.cli("group", "list").rows if row["group"] == "mail"}
    assert paused == {"inbox.0": False, "inbox.1": True}

    client.publish("all.cli", b"")
    assert [(row["topic"], row.get("log")) for row in site.cli("topics", "*.cli").rows] == [
        ("all.cli", None),
        ("quotes.cli", "quotes"),
    ]
    assert site.cli("log", "purge", "*.cli", "--yes").code == 0
    assert client.topics("*.cli") == []
