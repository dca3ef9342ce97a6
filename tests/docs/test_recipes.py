"""The functions of docs/examples/recipes.py do what they say, on a real node with a pusher."""

import runpy
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.cli_process import run
from support.ports import free_port
from support.waiting import until

import lanyinglog.sync

recipes = SimpleNamespace(**runpy.run_path(str(Path(__file__).parents[2] / "docs" / "examples" / "recipes.py")))


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    directory, port = f"--dir={tmp_path_factory.mktemp('recipes')}", free_port(nodes=1)
    try:
        assert run("cluster", "start", directory, "--nodes=1", f"--port={port}", "--timeout=90").code == 0
        with lanyinglog.sync.connect(f"127.0.0.1:{port}", timeout=60) as connected:
            yield connected
    finally:
        assert run("cluster", "stop", directory).code == 0


def test_a_held_seat_is_sold_only_to_its_holder_or_becomes_free(client):
    recipes.set_up_holds(client)
    assert recipes.hold_seat(client, "A1", "anna") and recipes.hold_seat(client, "A2", "anna")
    assert not recipes.hold_seat(client, "A1", "ben") and not recipes.buy_seat(client, "A1", "ben")
    assert recipes.buy_seat(client, "A1", "anna") and recipes.buy_seat(client, "A1", "anna")
    recipes.set_up_holds(client, 1)
    until(lambda: recipes.hold_seat(client, "A2", "ben"))
    assert not recipes.buy_seat(client, "A2", "anna") and not recipes.hold_seat(client, "A1", "ben")


def test_unread_counts_skip_own_messages_and_follow_another_device(client):
    for author in ("ben", "a%2Eb", "ben"):
        client.publish(f"room.8a.chat.{author}", "hello")
    with closing(recipes.unread_counts(client, "8a", "a.b")) as counts:
        assert next(counts) == 2
        recipes.mark_read(client, "8a", "a.b", client.newest_seq())
        recipes.mark_read(client, "8a", "a.b", 1)
        assert next(counts) == 0
        seq = client.publish("room.8a.chat.ben", "again").seq
        assert next(counts) == 1
        client.delete_message("room.8a.chat.ben", seq)
        assert next(counts) == 0


def test_only_an_unread_notification_is_mailed(client):
    read, _ = (recipes.notify_or_mail(client, "dora", "dora@shop.example", one, 0.1) for one in ("Paid", "已发货"))
    client.push.report("dora", read, "opened")
    until(lambda: [entry.read for entry in client.push.inbox("dora")] == [True, False])
    mails = []
    with client.work("mailer", "reminders") as jobs:
        for _ in range(2):
            recipes.mail_if_unread(client, jobs.next_job(60), mails.append)
    assert [(mail["To"], mail["Subject"]) for mail in mails] == [("dora@shop.example", "已发货")]
