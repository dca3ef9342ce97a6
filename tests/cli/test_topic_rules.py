"""``log set --topics`` and what ``log info`` and the dashboard show of the rules, on a real cluster."""

from __future__ import annotations

import os
import time

import pytest
from support.browser import Browser
from support.cli_process import RUN_S_MAX, Cluster, run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until
from support.web.push_cluster import origin_of

from lanyinglog import sync
from lanyinglog.cli.commands import doctor
from lanyinglog.errors import BadRequest, Trimmed
from lanyinglog.net.address import parse_address


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = Cluster(tmp_path_factory.mktemp("rules") / "cluster", free_port())
    try:
        assert made.start().code == 0
        yield made
    finally:
        made.stop()


@pytest.fixture
def client(cluster):
    with sync.connect(cluster.server, timeout=RUN_S_MAX) as connected:
        yield connected


@pytest.fixture
def log_set(cluster):
    return lambda *options: run("log", "set", *options, "--server", cluster.server)


def rule(client, topics):
    return next((rule for rule in client.log_info()["rules"] if rule["topics"] == topics), None)


def texts(client, filters, **options):
    with client.subscribe(filters, until="last", **options) as messages:
        return [message.text for message in messages]


def test_orders_outlive_their_chat_also_after_a_restart_and_without_the_rule(cluster, client, log_set):
    with client.batch() as batch:
        batch.add("chat.anna", "hello")
        batch.add("orders.anna", "tea")
    chat, _ = batch.acks
    until(lambda: time.time_ns() > chat.timestamp + 2 * 10**9)
    unconfirmed = log_set("--topics=chat.>", "--max-age=1s")
    assert (unconfirmed.code, "Permanently hide the messages of chat.>" in unconfirmed.err) == (2, True)
    assert rule(client, "chat.>") is None
    assert log_set("--topics=chat.>", "--max-age=1s", "--yes").code == 0
    until(lambda: rule(client, "chat.>")["first_seq"] > chat.seq)
    assert log_set("--topics=chat.>", "--remove-rule").code == 0
    assert cluster.stop().code == 0 and cluster.start().code == 0

    assert rule(client, "chat.>") is None
    assert texts(client, "orders.>", start=chat.seq) == ["tea"]
    assert texts(client, "chat.>", start="first") == []
    with pytest.raises(Trimmed) as raised:
        texts(client, ["chat.>", "orders.>"], start=chat.seq)
    assert raised.value.hint is None
    assert texts(client, ["chat.>", "orders.>"], start=chat.seq, skip_expired=True) == ["tea"]


@pytest.mark.parametrize(
    ("options", "code", "words"),
    [
        (["--topics=a.>"], 2, "give one of"),
        (["--topics=a.>", "--max-age=1d", "--remove-rule"], 2, "give one of"),
        (["--topics=a.>", "--max-bytes=1GB"], 2, "only an age"),
        (["--remove-rule"], 2, "needs --topics"),
        (["--topics=*.b", "--max-age=1d"], 1, "neither contains the other"),
        (["--max-messages=1000000"], 1, "both a limit on messages and a rule"),
        (["--max-age=1d", "--yes"], 1, "longer than the log's own age"),
        (["--topics=quotes.eur", "--max-age=1d"], 1, "belong to the log quotes"),
    ],
)
def test_what_is_unclear_or_can_not_be_kept_is_refused(cluster, client, log_set, options, code, words):
    run("log", "create", "quotes", "--topics=quotes.>", "--server", cluster.server)
    client.set_retention(topics="a.*", age_s=7 * 86_400)
    refused = log_set(*options)
    assert (refused.code, words in refused.err) == (code, True), refused.err


@pytest.mark.parametrize("given", [{"topics": "a"}, {"topics": "a", "bytes": 1 << 30}, {"remove": True}])
def test_a_program_must_say_what_the_rule_is(client, given):
    with pytest.raises(BadRequest, match="rule"):
        client.set_retention(**given)


def test_doctor_suggests_the_rule_that_a_log_lacks(cluster, client, monkeypatch):
    def advice():
        found = doctor.check_log([parse_address("server", cluster.server)], ["main"], RUN_S_MAX)
        return [finding.advice for finding in found if "bookkeeping" in finding.found]

    client.publish("_reply.a", os.urandom(100_000))
    client.set_retention(topics="_reply.>", remove=True)
    assert advice() == []
    monkeypatch.setattr(doctor, "DEFAULT_AGE_S", 0)
    assert until(advice) == ["if you don't need it, run: lanyinglog log set --topics '_reply.>' --max-age 28d"]


@pytest.fixture
def held_rule(client):
    with client.work("refunder", "refunds"):
        pass
    client.publish("refunds", "4711")
    client.set_retention(topics="refunds", age_s=1)
    client.set_retention(topics="ticks.>", age_s=36 * 3_600)
    until(lambda: rule(client, "refunds")["held_by"] == "refunder")


@pytest.mark.usefixtures("held_rule")
def test_log_info_names_the_group_that_holds_a_rule_back(cluster):
    shown = run("log", "info", "--format=table", "--server", cluster.server)
    rows = [line.split() for line in shown.out.decode().splitlines()]
    assert ["ticks.>", "36h"] in [row[:2] for row in rows]
    assert ["$push.>", "4w", "(default)"] in [row[:3] for row in rows]
    assert "refunds is kept beyond its age, because the group refunder has unfinished jobs" in shown.err


@needs("Chromium")
@pytest.mark.usefixtures("held_rule")
def test_the_dashboard_lists_the_rules_and_leads_to_the_group(cluster, tmp_path):
    with Browser(tmp_path, f"{origin_of(cluster)}/") as browser:
        browser.wait(
            "/refunds.*refunder.*ticks.>\\s+36 h.*28 d .default/s.test(document.querySelector('#rules')?.innerText)"
        )
        browser.value("document.querySelector('#rules a').click()")
        browser.wait("location.hash.includes('group=refunder') && groups.innerText.includes('refunder')")
