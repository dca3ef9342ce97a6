"""The fate of messages on real nodes: in Python, by command, over HTTP and on the dashboard."""

from __future__ import annotations

import json
import re
from http.client import HTTPConnection

import pytest
from support.browser import Browser
from support.cli_process import run
from support.manual import blocks
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

import lanyinglog.sync
from lanyinglog import BadRequest, JobStatus, UnknownGroup
from lanyinglog.access import tokens
from lanyinglog.cli import program
from lanyinglog.cli.local.temporary import temporary_cluster
from lanyinglog.client.push.webhooks import Webhooks
from lanyinglog.errors import Forbidden

WAIT_S = 60


@pytest.fixture(scope="module")
def node():
    with temporary_cluster() as running:
        yield running


@pytest.fixture
def client(node):
    with lanyinglog.sync.connect(node.servers, timeout=WAIT_S) as connected:
        yield connected


def cli(node, line: str):
    return run(*line.split(), "--server", node.servers, "--timeout", "1m")


def http(node, line: str, body: str = "", token: str = ""):
    connection = HTTPConnection(node.web.removeprefix("http://"), timeout=WAIT_S)
    headers = {}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    try:
        connection.request(*line.split(), body, headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def status_of(client, seq: int) -> JobStatus:
    [status] = client.fate(seq).groups
    return status


def bury(client, name: str, reason: str = "no vat") -> int:
    """Publishes to the topic ``name``, and has the group of that name reject the message."""
    with client.work(name, name) as jobs:
        seq = client.publish(name, b"x", key="4711").seq
        jobs.next_job(WAIT_S).reject(reason)
    return seq


def test_it_follows_a_message_through_a_retry_and_two_redrives(client):
    with client.work("life", "life") as jobs:
        seq = client.publish("life", b"x").seq
        job = jobs.next_job(WAIT_S)
        until(lambda: status_of(client, seq).started_at)
        job.fail("first", delay=3_600)
        jobs.flush()
        retrying = status_of(client, seq)
        assert (retrying.state, retrying.failures, retrying.reason) == ("retrying", 1, "first")
        assert client.group_jobs("life").jobs == [retrying]
        client.ask("group_retry", group="life")
        for redrives, reason in enumerate(["second", "third"]):
            jobs.next_job(WAIT_S).reject(reason)
            jobs.flush()
            dead = status_of(client, seq)
            assert (dead.why, dead.reason, dead.redrives) == ("dead_letter", reason, redrives)
            assert status_of(client, dead.letter) == dead
            client.ask("letters_redrive", group="life")
        job = jobs.next_job(WAIT_S)
        assert status_of(client, seq).seq == job.seq
        job.ack()
    finished = status_of(client, seq)
    assert (finished.why, finished.redrives) == ("acknowledged", 2)


def test_a_skipped_message_is_not_called_acknowledged(client):
    with client.work("skip", "skip") as jobs:
        acknowledged = client.publish("skip", b"x").seq
        jobs.next_job(WAIT_S).ack()
    assert status_of(client, acknowledged).why == "acknowledged"
    seq = client.publish("skip", b"x").seq
    assert status_of(client, seq).why == "no_members"
    client.ask("group_pause", group="skip", paused=True)
    assert status_of(client, seq).why == "paused"
    client.seek_group("skip", "new")
    assert status_of(client, seq).why == "acknowledged_or_skipped"


def test_a_dead_letter_outlasts_its_groups_filter_but_not_a_purge(client):
    seq = bury(client, "gone")
    client.set_group("gone", filter="other")
    assert status_of(client, seq).why == "dead_letter"
    client.purge("gone")
    fate = client.fate(seq)
    assert (fate.retained, fate.key, fate.groups[0].why) == (False, None, "dropped")


def test_a_restarted_node_finds_letters_in_the_log_but_not_those_of_a_removed_group():
    with temporary_cluster() as node, lanyinglog.sync.connect(node.servers, timeout=WAIT_S) as client:
        of_namesake = bury(client, "old")
        client.ask("group_remove", group="old")
        node.handle("old", "old", lambda job: None)
        dropped = bury(client, "old")
        client.ask("letters_drop", group="old")
        pending = bury(client, "old")
        assert status_of(client, dropped).why == "dropped"
        copied = status_of(client, bury(client, "first")).letter
        node.handle("triage", "$dead.first", lambda job: job.reject())
        assert run("cluster", "stop", "--dir", str(node.directory)).code == 0
        node.start()
        assert status_of(client, pending).reason == "no vat"
        assert status_of(client, dropped).why == "redriven_or_dropped"
        assert status_of(client, of_namesake).state == "finished"
        assert [status.why for status in client.fate(copied).groups] == ["dead_letter", "ambiguous_letter"]


def test_the_reason_of_a_purged_retry_is_not_shown(client):
    client.publish("erased", b"x")
    with client.work("erased", "erased") as jobs:
        jobs.next_job(WAIT_S).fail("anna owes 12", delay=3_600)
    client.purge("erased")
    # The leader soon settles a purged job, and then lists none.
    assert [job.reason for job in client.group_jobs("erased").jobs] in ([None], [])


def test_the_command_finds_a_key_and_escapes_its_reason(node, client):
    seq = bury(client, "keys", "no \x1b[2Jvat")
    client.publish_many("keys", [b"x"] * 3_000)
    newer = client.publish("keys", b"x", key="4711").seq
    assert [row["seq"] for row in cli(node, "fate --topic keys --key 4711").rows] == [newer, seq]
    assert [row["seq"] for row in cli(node, "fate --topic keys --limit 2").rows] == [newer, newer - 1]
    assert "no match among the 3,002" in cli(node, "fate --topic keys --key 471").err
    assert rb"reason: no \x1b[2Jvat" in cli(node, f"fate {seq} --format table").out
    assert [cli(node, f"fate {words}").code for words in ("", "1 --key k", "1 --topic t", "999999")] == [2, 2, 2, 1]


def test_without_a_match_it_names_the_searches_of_dead_letters_and_delayed_messages(node, client):
    client.publish_later("outlasted", b"x", delay=3_600)
    advised = re.findall(r": lanyinglog (\w+ list .*)", cli(node, "fate --topic outlasted --key 4711").err)
    bury(client, "outlasted")
    found = [run(*line.replace("GROUP", "outlasted").split()).rows for line in advised]
    assert [len(rows) for rows in found] == [1, 1]


@pytest.fixture(scope="module")
def awaits_webhook(node):
    """The seq of a message whose webhook is paused."""
    with lanyinglog.sync.connect(node.servers, timeout=WAIT_S) as client:
        client.webhooks.add("crm", f"http://127.0.0.1:{free_port()}/", filter="hooked")
        client.webhooks.pause("crm")
        return client.publish("hooked", b"x", key="4711").seq


def test_the_command_gives_the_state_of_a_webhook_that_has_yet_to_deliver(node, client, awaits_webhook):
    words = client.webhooks.info("crm").words
    assert f"    webhook: {words}\n" in cli(node, f"fate {awaits_webhook} --format table").out.decode()
    [message] = cli(node, f"fate {awaits_webhook} --log main").rows
    assert message["groups"][0]["webhook"] == {"why": "paused", "words": words}


def test_without_the_right_to_see_webhooks_the_command_says_so_and_answers(node, awaits_webhook, monkeypatch, capsys):
    def refuse(_):
        raise Forbidden("no right")

    monkeypatch.setattr(Webhooks, "_endpoints", refuse)
    assert program.run(["fate", str(awaits_webhook), "--server", node.servers]) == 0
    shown = capsys.readouterr()
    assert "webhook" not in json.loads(shown.out)["groups"][0]
    assert "the state of the webhooks is not shown: no right" in shown.err


@needs("Chromium")
def test_the_dashboard_gives_the_state_of_a_webhook(node, awaits_webhook, tmp_path):
    with Browser(tmp_path, f"{node.web}/#/messages?filter=hooked&text=4711") as browser:
        browser.wait("!!document.querySelector('#messages summary')")
        browser.value("document.querySelector('#messages summary').click()")
        browser.wait("document.querySelector('.fate')?.textContent.includes('webhook: it is paused')")


def test_jobs_come_in_pages(node, client):
    first = client.publish_many("pages", [b"x"] * 300).first_seq
    with client.work("pages", "pages") as jobs:
        for _ in range(300):
            jobs.next_job(WAIT_S).fail("later", delay=3_600)
    page = cli(node, "group jobs pages --limit 280")
    assert [row["seq"] for row in page.rows] == list(range(first, first + 280))
    assert f"--after {first + 279}" in page.err
    _, rest = http(node, f"GET /v1/groups/pages/jobs?after={first + 279}&limit=20")
    assert (len(rest["jobs"]), rest["more"]) == (20, False)
    with pytest.raises(UnknownGroup):
        client.group_jobs("nobody")


@pytest.mark.parametrize(("name", "readable"), [("none", "other"), ("topic", "topic"), ("letters", "$dead.letters")])
def test_reasons_and_keys_need_their_own_rights(node, client, name, readable):
    with client.work(name, name) as jobs:
        seq = client.publish(name, b"x", key="secret key").seq
        jobs.next_job(WAIT_S).fail("secret reason", delay=3_600)
    private, public = tokens.new_key()
    cluster = client.ask("key_set", key=name, public=public, watch=True, subscribe=[readable])["cluster"]
    token = tokens.sign(private, key=name, cluster=cluster, user="anna", life_s=600)
    fates = [
        http(node, f"GET /v1/fate?seq={seq}", token=token),
        http(node, "POST /v1/do/message_fate", json.dumps({"seq": seq}), token),
    ]
    listings = [
        http(node, f"GET /v1/groups/{name}/jobs", token=token),
        http(node, "POST /v1/do/group_jobs", json.dumps({"group": name}), token),
    ]
    searches = [
        http(node, f"GET /v1/fate?filter={name}&key=guess", token=token),
        http(node, "POST /v1/do/message_search", json.dumps({"filter": name, "limit": 1}), token),
    ]
    for _, answer in fates + listings:
        assert "retrying" in str(answer)
        assert ("secret reason" in str(answer)) == (name == "letters")
    for _, answer in fates:
        assert ("secret key" in str(answer)) == (name == "topic")
    for status, _ in searches:
        assert status == {"topic": 200}.get(name, 403)


def test_a_search_spans_parts_and_a_seq_needs_its_log():
    with temporary_cluster() as node, lanyinglog.sync.connect(node.servers, timeout=WAIT_S) as client:
        client.ask("log_create", name="shop", filters=["shop.*"], parts=2)
        for topic in ("shop.a", "shop.b", "shop.c", "shop.d"):
            bury(client, topic)
        found = client.fates("shop.*", key="4711").messages
        assert [fate.groups[0].group for fate in found] == ["shop.d", "shop.c", "shop.b", "shop.a"]
        assert len({fate.log for fate in found}) == 2
        newest = found[0]
        assert cli(node, f"fate {newest.seq} --log {newest.log}").rows == [newest.as_dict()]
        assert http(node, f"GET /v1/fate?seq={newest.seq}&log={newest.log}")[1]["messages"] == [newest.as_dict()]
        assert "--log" in cli(node, "fate 1").err
        with pytest.raises(BadRequest, match="their own seqs"):
            client.fate(1)


@needs("Chromium")
def test_the_dashboard_shows_the_fate_of_an_opened_message(node, client, tmp_path):
    bury(client, "page", "<b>no vat</b>")
    with Browser(tmp_path, f"{node.web}/#/messages?filter=page&text=4711") as browser:
        browser.wait("!!document.querySelector('#messages summary')")
        browser.value("document.querySelector('#messages summary').click()")
        browser.wait("document.querySelector('.fate pre')?.textContent === '<b>no vat</b>'")


def test_the_commands_of_the_guide_work(node, client):
    client.publish("orders.new", b"x", key="4711")
    node.handle("billing", "orders.>", lambda job: None)
    [script] = blocks("message-fate.md", "sh")
    assert node.spawn(["sh", "-ec", script]).wait(WAIT_S) == 0
