"""``log purge`` and the copies of its messages: dead letters, and retained MQTT messages."""

import io

from support.cli_process import run
from support.waiting import until

import lanyinglog.sync
from lanyinglog.cli.program import run as run_here
from lanyinglog.errors import LanyingError, Unavailable


def rejected(client, group, messages):
    """Publishes ``messages``, which become dead letters of ``group``."""
    with client.work(group, f"{group}.*") as jobs:
        for topic, text in messages:
            client.publish(f"{group}.{topic}", text)
            jobs.next_job(60).reject("no courier")
    until(lambda: client.ask("group_info", group=group)["letters"] == len(messages))


def pending(client, group):
    return client.ask("letters_search", group=group)["seqs"]


def test_it_drops_only_the_dead_letters_of_its_messages_and_none_is_run_again(cluster):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        rejected(client, "ship", [("anna", "redriven"), ("anna", "pending"), ("ben", "kept")])
        redriven, _, kept = pending(client, "ship")
        client.ask("letters_redrive_seqs", group="ship", seqs=[redriven])
        client.purge("ship.anna")
        assert pending(client, "ship") == [kept]
        client.ask("letters_redrive", group="ship")
        client.publish("ship.anna", "later")
        with client.work("ship", "ship.*") as jobs:
            texts = set()
            while not texts >= {"kept", "later"}:
                job = jobs.next_job(60)
                texts.add(job.text)
                job.ack()
        assert texts == {"kept", "later"}


def test_a_retry_leaves_later_dead_letters_and_retained_messages(cluster):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        client.ask("topic_purge", filter="retry.>", number=7)
        rejected(client, "retry", [("anna", "later")])
        client.table("mqtt.retained").put("retry.anna", "later")
        client.ask("topic_purge", filter="retry.>", number=7)
        assert len(pending(client, "retry")) == 1 and client.table("mqtt.retained").get("retry.anna")


def test_dead_letters_that_it_hides_are_no_longer_pending(cluster):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        rejected(client, "own", [("anna", "x")])
        client.purge("$dead.own")
        assert client.ask("group_info", group="own")["letters"] == 0


def test_it_deletes_retained_messages_in_any_log_and_a_new_log_keeps_them(cluster):
    def retained():
        return [row.key for row in table.scan("place.", linearizable=True)]

    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        table = client.table("mqtt.retained")
        with client.batch() as batch:
            for key in ("place.car.anna", "place.car.ben", "place.home.ben", *(f"place.{n}.anna" for n in range(600))):
                batch.put(table.name, key, "52.52N")
        client.publish("place.car.anna", "52.52N")
        created = run("log", "create", "cars", "--topics=place.car.>", "--purge", f"--dir={cluster.directory}")
        assert created.code == 0, created.err
        until(lambda: client.log("cars").log_info(), despite=(LanyingError, OSError))
        assert "--yes" in run("log", "purge", "place.*.anna", f"--dir={cluster.directory}").err
        assert len(retained()) == 603
        client.log("main").purge("place.*.anna")
        assert retained() == ["place.car.anna", "place.car.ben", "place.home.ben"]
        client.purge("place.car.anna")
        assert retained() == ["place.car.ben", "place.home.ben"]


def test_a_dead_letter_can_be_redriven_after_its_topic_has_got_a_log(cluster):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        rejected(client, "moved", [("eu", "an order")])
        created = run("log", "create", "eu", "--topics=moved.eu", "--purge", "--yes", f"--dir={cluster.directory}")
        assert created.code == 0, created.err
        main = client.log("main")
        main.ask("letters_redrive", group="moved")
        with main.work("moved") as jobs:
            assert jobs.next_job(60).text == "an order"


def test_a_listing_that_times_out_only_costs_the_question_its_numbers(cluster, monkeypatch, capsys):
    def time_out(*_, **__):
        raise Unavailable("no node has answered")

    words = ["log", "purge", "slow.*.anna", "--server", cluster.server]
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        client.publish("slow.7b.anna", "her address")
        until(lambda: "Permanently purge 1 message of 1 topic from main" in run(*words).err)
        monkeypatch.setattr(lanyinglog.sync.Client, "topics", time_out)
        monkeypatch.setattr("sys.stdin", io.StringIO())
        assert run_here(words) == 2
        assert "Permanently purge the messages of slow.*.anna from main" in capsys.readouterr().err
        assert run_here([*words, "--yes"]) == 0
        assert client.history("slow.>").messages == []
