"""The command ``delete``."""

import time
from datetime import datetime

import pytest
from support.cli_process import run

import lanyinglog.sync
from lanyinglog.cli.erasure_time import PURGE_S


@pytest.fixture(scope="module")
def client(cluster):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as connected:
        yield connected


def texts(client, topic):
    return [message.text for message in client.history(topic).messages]


def test_it_asks_deletes_only_the_named_messages_and_says_when_they_are_erased(cluster, client):
    first, _, third = (ack.seq for ack in client.publish_batch([("chat.7", text) for text in "abc"]))
    words = ("delete", "chat.7", str(third), str(first), "--server", cluster.server)
    asked = run(*words)
    assert asked.code == 2 and "Permanently delete 2 messages of chat.7" in asked.err
    assert texts(client, "chat.7") == ["a", "b", "c"]
    (row,) = run(*words, "--yes").rows
    assert (row["topic"], row["seqs"], texts(client, "chat.7")) == ("chat.7", [first, third], ["b"])
    assert PURGE_S < datetime.fromisoformat(row["erased_by"]).timestamp() - time.time() < 2 * PURGE_S
    assert run(*words, "--yes").code == 0


def test_a_seq_of_another_topic_fails_the_whole_command(cluster, client):
    own, other = (ack.seq for ack in client.publish_batch([("chat.8", "a"), ("trades", "b")]))
    assert run("delete", "chat.8", str(own), str(other), "--yes", "--server", cluster.server).code != 0
    assert (texts(client, "chat.8"), texts(client, "trades")) == (["a"], ["b"])


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("chat.*", "1"), "wildcard"),
        (("$table.carts", "1"), "delete the row"),
        (("chat.7", "0"), "from 1"),
        (("chat.7", *map(str, range(1, 1_026))), "at most 1,024"),
    ],
)
def test_what_can_not_be_deleted_is_refused_before_the_question(cluster, arguments, words):
    refused = run("delete", *arguments, "--server", cluster.server)
    assert refused.code != 0 and words in refused.err
