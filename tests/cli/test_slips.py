"""What is probably a mistake is said, whichever way it comes in. Each table also has the call that is meant."""

from __future__ import annotations

import json
import logging
import secrets
import shlex
import urllib.error
import urllib.request
from datetime import UTC, datetime, timedelta

import anyio
import pytest
from support.cli_process import RUN_S_MAX, run
from web.node import needs_node, start

import lanyinglog
from lanyinglog.client import warning_sink
from lanyinglog.client.tables.table import Table
from lanyinglog.push.names import SETUP_TABLE, STRICTNESS_KEYS

JS = pytest.param("js", marks=needs_node)


class Ways:
    """Each method makes a call, and returns all that its caller is told: nothing, warnings, or ``refused: ...``."""

    def __init__(self, cluster, client, caplog):
        self.cluster, self.client, self._caplog = cluster, client, caplog
        self.name = f"n{secrets.token_hex(4)}"
        self._web = f"127.0.0.1:{cluster.port + 200}"

    def call(self, way, calls, **values):
        call = calls[way]
        for name, value in {"NAME": self.name, "WEB": self._web, **values}.items():
            call = call.replace(name, value)
        return getattr(self, way)(call)

    def cli(self, line):
        done = run(*shlex.split(line), "--server", self.cluster.server, "--format", "json")
        told = [json.loads(line) for line in done.err.splitlines() if line.startswith("{")]
        return " ".join(row.get("warning") or f"refused: {row['message']}" for row in told)

    def python(self, expression):
        self._caplog.clear()
        try:
            eval(expression, {"client": self.client, "datetime": datetime, "lanyinglog": lanyinglog})
        except lanyinglog.BadRequest as error:
            return f"refused: {error.message}"
        return " ".join(record.getMessage() for record in self._caplog.records if record.levelno >= logging.WARNING)

    def http(self, line):
        """``METHOD PATH [BODY [HEADER]]``, quoted as for a shell."""
        method, path, *more = shlex.split(line)
        body, headers = more[0].encode() if more else None, dict(header.split(":") for header in more[1:])
        request = urllib.request.Request(f"http://{self._web}/v1/{path}", body, headers, method=method)
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=RUN_S_MAX) as reply:
                self.reply = json.load(reply)
        except urllib.error.HTTPError as error:
            with error:
                return f"refused: {json.load(error)['detail']}"
        return " ".join(self.reply.get("warnings", ()))

    def js(self, expression):
        with start("evaluate.mjs", f"ws://{self._web}", expression) as process:
            told, _ = process.communicate(timeout=RUN_S_MAX)
        assert process.returncode == 0
        return told.strip()

    def count(self, topic):
        self.client.table("any").page(linearizable=True)  # later reads include the writes of other clients
        return self.client.count(topic)


@pytest.fixture
def ways(cluster, caplog):
    warning_sink._log_once.cache_clear()
    with lanyinglog.sync.connect(cluster.server) as client:
        client.audiences.add("shoppers", ["anna", "bob"])
        client.push.set_category("offers")
        client.push.set_strict_categories(False)
        yield Ways(cluster, client, caplog)


# ------------------------------------------------------------------------------------------------------------- consent
NOTIFY = {
    "cli": "notify anna Sale --category KIND",
    "python": "client.notify('anna', 'Sale', category='KIND')",
    "http": """POST push/notify '{"user": "anna", "title": "Sale", "category": "KIND"}'""",
}
BROADCAST = {
    "cli": "broadcast send shoppers Sale --category KIND",
    "python": "client.broadcasts.send('shoppers', 'Sale', category='KIND')",
    "http": """POST push/broadcasts '{"audience": "shoppers", "title": "Sale", "category": "KIND"}'""",
    "js": "client.broadcasts.send('shoppers', 'Sale', { category: 'KIND' })",
}


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize(
    ("way", "calls"),
    [(way, calls) for calls in (NOTIFY, BROADCAST) for way in NOTIFY]
    + [pytest.param("js", BROADCAST, marks=needs_node)],
)
def test_a_category_that_is_not_set_is_warned_of_or_refused(ways, way, calls, is_strict):
    ways.client.push.set_strict_categories(is_strict)
    try:
        assert ways.call(way, calls, KIND="offers") == ""
        told = ways.call(way, calls, KIND="offer")
    finally:
        ways.client.push.set_strict_categories(False)
    assert told.count("offer was never set") == 1 and ("nobody gets it" in told) == is_strict
    assert told.startswith("refused") == (is_strict and (way, calls) != ("python", NOTIFY))


def test_doctor_names_a_category_until_it_is_set(ways):
    ways.client.publish_batch([lanyinglog.notification("anna", "Sale", category=ways.name), ("$push.notify", b"?")])
    assert ways.name.encode() in run("doctor", "--server", ways.cluster.server).out
    ways.client.push.set_category(ways.name)
    assert ways.name.encode() not in run("doctor", "--server", ways.cluster.server).out


@pytest.mark.parametrize("choice", ["consent={'KIND': False}", "off=['KIND']"])
def test_a_choice_for_a_category_that_is_not_set_is_warned_of(ways, choice):
    calls = {"python": f"client.push.prefer('anna', wait=0, {choice})"}
    assert ways.call("python", calls, KIND="offers") == ""
    assert "offer was never set" in ways.call("python", calls, KIND="offer")


SET_CAP = {
    "cli": "category set NAME --cap 3/day",
    "python": "client.push.set_category('NAME', cap='3/day')",
    "http": """PUT push/categories/NAME '{"cap": "3/day"}'""",
    "js": "client.categories.set('NAME', { cap: '3/day' })",
}
CLEAR_RULES = {
    "cli": "category set NAME --quiet '' --no-opt-in --vendor vivo.category=",
    "python": "client.push.set_category('NAME', quiet=None, opt_in=False, vendor=None)",
    "http": """PUT push/categories/NAME '{"quiet": null, "opt_in": false, "vendor": {"vivo": null}}'""",
    "js": "client.categories.set('NAME', { quiet: null, optIn: false, vendor: { vivo: { category: null } } })",
}


@pytest.mark.parametrize("way", ["cli", "python", "http", JS])
def test_a_category_keeps_each_rule_until_a_call_clears_it(ways, way):
    def stored():
        return next(category.to_json() for category in ways.client.push.categories() if category.name == ways.name)

    rules = {"quiet": ["22:00", "08:00"], "zone": "Asia/Tokyo", "opt_in": True, "vendor": {"vivo": {"category": "IM"}}}
    ways.client.push.set_category(ways.name, **rules)
    assert ways.call(way, SET_CAP) == ""
    assert stored() == {"name": ways.name, "cap": "3/day", **rules}
    assert ways.call(way, CLEAR_RULES) == ""
    assert stored() == {"name": ways.name, "cap": "3/day", "quiet": None, "zone": "Asia/Tokyo", "opt_in": False}


def test_null_does_not_end_an_opt_in(ways):
    told = ways.http(f"""PUT push/categories/{ways.name} '{{"cap": "3/day", "opt_in": null}}'""")
    assert told.startswith("refused: opt_in must be true or false")


def forget_strictness(client):
    for key in STRICTNESS_KEYS:
        client.table(SETUP_TABLE).delete(key)


@pytest.mark.parametrize("way", ["cli", "python", "http", JS])
def test_a_new_opt_in_is_refused_until_the_cluster_has_chosen(ways, way):
    calls = {
        "cli": "category set NAME --opt-in",
        "python": "client.push.set_category('NAME', opt_in=True)",
        "http": """PUT push/categories/NAME '{"opt_in": true}'""",
        "js": "client.categories.set('NAME', { optIn: true })",
    }
    forget_strictness(ways.client)
    told = ways.call(way, calls)
    assert told.startswith("refused") and "lanyinglog category strict off" in told and not is_set(ways)
    ways.cli("category strict off")
    assert ways.call(way, calls) == "" and is_set(ways)
    assert not ways.client.push.has_strict_categories()


def test_turning_strict_categories_on_needs_a_yes(ways):
    told = ways.cli("category strict on")
    assert told.endswith("Confirm with --yes") and "offers" in told and not ways.client.push.has_strict_categories()
    assert ways.cli("category strict on --yes") == "" and ways.client.push.has_strict_categories()
    assert ways.cli("category strict on") == ways.cli("category strict off") == ""


def test_removing_a_category_needs_a_yes_while_categories_are_strict(ways):
    ways.client.push.set_category(ways.name)
    assert ways.cli(f"category remove {ways.name}") == "" and not is_set(ways)
    ways.client.push.set_category(ways.name)
    ways.client.push.set_strict_categories(True)
    assert "will reach nobody" in ways.cli(f"category remove {ways.name}") and is_set(ways)
    assert ways.call("cli", REMOVE) == "" and not is_set(ways)


def test_doctor_reports_an_opt_in_until_the_cluster_has_chosen(ways):
    ways.client.push.set_category(ways.name, opt_in=True)
    forget_strictness(ways.client)
    assert b"a misspelling bypasses the consent" in run("doctor", "--server", ways.cluster.server).out
    ways.cli("category strict off")
    assert b"a misspelling bypasses the consent" not in run("doctor", "--server", ways.cluster.server).out


REMOVE = {
    "cli": "category remove NAME --yes",
    "python": "client.push.remove_category('NAME')",
    "http": "DELETE push/categories/NAME",
    "js": "client.categories.remove('NAME')",
}


def is_set(ways):
    return ways.name in [category.name for category in ways.client.push.categories()]


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize("way", ["python", "http", JS])
def test_removing_a_category_does_not_end_its_opt_in(ways, way, is_strict):
    ways.client.push.set_category(ways.name, opt_in=True)
    ways.client.push.set_strict_categories(is_strict)
    try:
        told = ways.call(way, REMOVE)
    finally:
        ways.client.push.set_strict_categories(False)
    assert told.startswith("refused") and "never consented" in told and is_set(ways)
    ways.client.push.set_category(ways.name, opt_in=False)
    assert ways.call(way, REMOVE) == "" and not is_set(ways)


def test_removing_a_category_notices_an_opt_in_that_comes_in_between(ways, monkeypatch):
    ways.client.push.set_category(ways.name)
    announce = Table._announce

    async def after_an_opt_in(table, action, *more):
        if action == "category_remove":
            await anyio.to_thread.run_sync(ways.cli, f"category set {ways.name} --opt-in")
        await announce(table, action, *more)

    monkeypatch.setattr(Table, "_announce", after_an_opt_in)
    assert "never consented" in ways.call("python", REMOVE) and is_set(ways)


def test_removing_a_category_with_opt_in_needs_a_yes(ways):
    ways.client.push.set_category(ways.name, opt_in=True)
    assert ways.cli(f"category remove {ways.name}").endswith("Confirm with --yes") and is_set(ways)
    assert ways.call("cli", REMOVE) == "" and not is_set(ways)


@pytest.mark.parametrize("way", ["cli", "python", "http", JS])
def test_a_category_can_ignore_quiet_hours(ways, way):
    calls = {
        "cli": "category set NAME --ignore-quiet",
        "python": "client.push.set_category('NAME', ignore_quiet=True)",
        "http": """PUT push/categories/NAME '{"ignore_quiet": true}'""",
        "js": "client.categories.set('NAME', { ignoreQuiet: true })",
    }
    assert ways.call(way, calls) == ways.cli(f"category set {ways.name} --cap 9/day") == ""
    assert [category.ignore_quiet for category in ways.client.push.categories() if category.name == ways.name] == [True]


# --------------------------------------------------------------------------------------------------------------- times
@pytest.mark.parametrize("way", ["cli", "python", "http", JS])
def test_quiet_hours_without_a_zone_are_refused(ways, way):
    calls = {
        "cli": "category set NAME --quiet 22:00-08:00",
        "python": "client.push.set_category('NAME', quiet='22:00-08:00')",
        "http": """PUT push/categories/NAME '{"quiet": "22:00-08:00"}'""",
        "js": "client.categories.set('NAME', { quiet: '22:00-08:00' })",
    }
    assert ways.call(way, calls).startswith(f"refused: the quiet hours of {ways.name} need a zone")
    assert ways.cli(f"category set {ways.name} --quiet 22:00-08:00 --zone UTC") == ""


@pytest.mark.parametrize("way", ["cli", "python"])
def test_a_users_quiet_hours_without_a_zone_are_refused(ways, way):
    calls = {"cli": "user prefer NAME --quiet 23:00-07:00", "python": "client.push.prefer('NAME', quiet='23:00-07:00')"}
    assert ways.call(way, calls).startswith("refused: the user's quiet hours need a zone")


@pytest.mark.parametrize(
    ("way", "call"),
    [
        ("http", "POST topics/NAME?at=TIME text"),
        ("python", "client.broadcasts.send('shoppers', 'Sale', at=datetime.fromisoformat('TIME'))"),
        ("http", """POST push/broadcasts '{"audience": "shoppers", "title": "Sale", "at": "TIME"}'"""),
        pytest.param("js", "client.broadcasts.send('shoppers', 'Sale', { at: 'TIME' })", marks=needs_node),
    ],
)
def test_a_time_to_send_at_without_a_zone_is_refused(ways, way, call):
    time = f"{datetime.now(UTC) + timedelta(days=3):%Y-%m-%dT20:00}"
    assert ways.call(way, {way: call}, TIME=f"{time}Z") == ""
    told = ways.call(way, {way: call}, TIME=time)
    assert told.startswith("refused") and "has no zone" in told


def test_a_time_on_the_command_line_is_local(ways):
    day = f"{datetime.now(UTC) + timedelta(days=200):%Y-%m-%d}"
    line = f"broadcast send shoppers Sale --at {day}T08:00 --server {ways.cluster.server}"
    assert run(*line.split(), environment={"TZ": "CST-8"}).code == 0
    assert ways.client.broadcasts.list()[0].at == datetime.fromisoformat(f"{day}T00:00Z").timestamp()


@pytest.mark.parametrize("way", ["cli", "python", "http", JS])
def test_a_delayed_message_whose_time_is_long_past_is_warned_of(ways, way):
    calls = {
        "cli": "publish NAME text --at TIME",
        "python": "client.publish_later('NAME', 'text', at=datetime.fromisoformat('TIME'))",
        "http": "POST topics/NAME?at=TIME text",
        "js": "client.publishLater('NAME', 'text', { at: new Date('TIME') })",
    }
    for hours in (1, -7):
        time = f"{datetime.now(UTC) + timedelta(hours=hours):%Y-%m-%dT%H:%M:%SZ}"
        assert ("in the past" in ways.call(way, calls, TIME=time)) == (hours < 0)


# --------------------------------------------------------------------------------------------------------- repetitions
def test_a_repeated_request_does_not_add_a_member_again_who_was_removed_since(ways):
    ways.client.rooms.add(ways.name, "anna", role="teacher")
    request = f"""POST rooms/{ways.name}/members '{{"users": ["anna", "ben"]}}' Idempotency-Key:{ways.name}"""
    assert ways.http(request) == ""
    first_seq = ways.reply["first_seq"]
    for removed in ((), ("anna", "ben")):
        ways.client.rooms.remove(ways.name, removed)
        assert ways.http(request) == ""
        assert (ways.reply["duplicate"], ways.reply["first_seq"]) == (True, first_seq)
    assert ways.client.rooms.members(ways.name) == {}


@pytest.mark.parametrize("way", ["python", "http"])
def test_a_named_delayed_message_that_was_cancelled_is_refused(ways, way):
    calls = {
        "python": "client.publish_batch_later([('NAME', 'text')], delay=600, name='NAME')",
        "http": "POST topics/NAME?delay=600 text Idempotency-Key:NAME",
    }
    assert ways.call(way, calls) == ways.call(way, calls) == ""
    (pending,) = ways.client.delayed(ways.name)
    ways.client.cancel_delayed(pending)
    assert "refused: a delayed message with this idempotency key is already stored" in ways.call(way, calls)


@pytest.mark.parametrize("way", ["python", "http", JS])
def test_an_order_can_be_known_by_its_id_alone(ways, way):
    calls = {
        "python": "client.publish_once('NAME', [('NAME', 'TIME')], identified_by=[])",
        "http": "POST topics/NAME?identified_by=key TIME Idempotency-Key:NAME",
        "js": "client.publishOnce('NAME', [['NAME', 'TIME']], { identifiedBy: [] })",
    }
    assert ways.call(way, calls, TIME="1") == ways.call(way, calls, TIME="2") == ""
    if way == "js":  # the keys of HTTP are private to it
        ways.call("python", calls, TIME="3")
    assert ways.count(ways.name) == 1


def test_a_repetition_with_more_messages_gets_the_seqs_of_the_first(ways):
    for count in (1, 3):
        body = json.dumps([{"topic": ways.name, "payload": "order"}] * count)
        assert ways.http(f"POST messages?identified_by=key '{body}' Idempotency-Key:{ways.name}") == ""
        assert ways.reply["acknowledged"] == 1 and ways.reply["first_seq"] == ways.reply["last_seq"]


def guarded_post(**position):
    body = {"messages": [{"topic": "a", "payload": "b"}], "conditions": [{"filter": "orders.#", **position}]}
    return f"POST messages '{json.dumps(body)}'"


JS_GUARD = "{ conditions: [{ filter: 'orders.#', seq: 0 }] }"


@pytest.mark.parametrize("way", ["cli", "python", "http", JS])
def test_a_topic_that_looks_like_a_filter_of_mqtt_can_have_its_own_condition(ways, way):
    calls = {
        "cli": "publish NAME.# tea --if-last-seq 0",
        "python": "client.publish('NAME.#', 'tea', if_last_seq=0)",
        "http": "POST topics/NAME.%23?if_last_seq=0 tea",
        "js": "client.publish('NAME.#', 'tea', { ifLastSeq: 0 })",
    }
    assert ways.call(way, calls) == ""
    assert ways.count(f"{ways.name}.*") == 1


def test_a_url_with_a_wildcard_of_mqtt_gets_no_advice_to_escape_it(ways):
    told = ways.http("GET messages?filter=orders.%23")
    assert "a.*.>" in told and "%2523" not in told


@pytest.mark.parametrize(
    ("way", "call", "words"),
    [
        ("http", "POST topics/NAME?identified_by=key text", "refused: identified_by=key needs the header"),
        ("python", "client.subscribe('orders.#')", "a.*.>"),
        ("python", "client.presence('orders.#')", "a.*.>"),
        ("python", "client.delayed('orders.#')", "a.*.>"),
        ("python", "client.fates('orders.#')", "a.*.>"),
        ("python", "lanyinglog.Condition.last_seq('orders.#', 0)", "a.*.>"),
        ("http", guarded_post(last_seq=0), "a.*.>"),
        ("http", guarded_post(after="0"), "a.*.>"),
        pytest.param("js", f"client.publishBatch([['a', 'b']], {JS_GUARD})", "a.*.>", marks=needs_node),
        ("http", "POST groups/NAME/fetch?filter=orders.%2B.paid", "a.*.>"),
        *(
            pytest.param("js", f"client.{call}", "a.*.>", marks=needs_node)
            for call in ("subscribe('orders/#')", "work('NAME', 'a.+.b')", "count('#')", "delayed('a.#')")
        ),
        ("cli", "history orders.#", "a.*.>"),
        ("python", "client.count('#')", "a.*.>"),
        ("python", "client.work('NAME', ['a', 'orders/+'])", "a.*.>"),
        ("cli", "webhook add NAME http://WEB/hook --filter orders.#", "a.*.>"),
        ("cli", "table set NAME --max-age 1d --yes", "has no rows"),
    ],
)
def test_a_call_that_would_not_do_what_it_seems_to_is_warned_of(ways, way, call, words):
    assert words in ways.call(way, {way: call})


# ------------------------------------------------------------------------------------------------------------ deleting
def test_a_broadcast_to_all_whose_title_is_an_audience_needs_a_yes(ways):
    before = len(ways.client.broadcasts.list())
    assert ways.cli("broadcast send shoppers --all").endswith("Send it to all users? Confirm with --yes")
    assert len(ways.client.broadcasts.list()) == before
    assert "no users yet" in ways.cli("broadcast send shoppers --all --yes")  # there is no pusher, which would add them


def test_changing_members_by_mistyped_users_needs_a_yes(ways):
    ways.client.audiences.add(ways.name, ["anna", "bob"])
    replace = f"audience add {ways.name} anna,bob --replace"
    for line in (replace, f"audience add {ways.name} anna,bob", f"audience remove {ways.name} anna,bob"):
        assert ways.cli(line).startswith("refused: Take 'anna,bob' as one user?")
    assert ways.client.audiences.info(ways.name).members == 2
    ways.cli(f"{replace} --yes")
    assert ways.client.audiences.info(ways.name).members == 1


@pytest.mark.parametrize("way", ["http", JS])
def test_deleting_an_audience_is_refused_if_it_names_users(ways, way):
    calls = {
        "http": """DELETE push/audiences/shoppers '{"users": ["anna"]}'""",
        "js": "client.audiences.delete('shoppers', ['anna'])",
    }
    assert ways.call(way, calls).startswith("refused") and ways.client.audiences.info("shoppers").members == 2


@pytest.mark.parametrize("way", ["python", "http", JS])
def test_replacing_an_audience_by_nobody_is_refused(ways, way):
    calls = {
        "python": "client.audiences.add('shoppers', [], replace=True)",
        "http": """PUT push/audiences/shoppers '{"users": []}'""",
        "js": "client.audiences.add('shoppers', [], { replace: true })",
    }
    assert ways.call(way, calls).startswith("refused: an empty list would remove all members")
    assert ways.client.audiences.info("shoppers").members == 2


@pytest.mark.parametrize(("limit", "words"), [("--max-messages 30", "delete about 7"), ("--max-age 1s", "1 second")])
def test_a_limit_that_deletes_messages_needs_a_yes(ways, limit, words):
    ways.client.ask("log_create", name=ways.name, filters=[ways.name])
    log = ways.client.log(ways.name)
    stored = log.publish_many(ways.name, ["order"] * 100)
    if "age" in limit:  # returns when the messages are older than the limit
        log.publish_later(ways.name, "order", delay=1.1)
        with log.subscribe(ways.name, start=stored.last_seq + 1) as later:
            next(later)
    assert ways.cli(f"log set --log {ways.name} --max-age 30d") == ""
    told = ways.cli(f"log set {ways.name} {limit}")
    assert told.startswith("refused") and words in told and f"of the log {ways.name}" in told
    assert "give one of them" in ways.cli(f"log set {ways.name} --log main {limit} --yes")
    assert (log.log_info()["max_messages"], log.log_info()["max_age_s"]) == (None, 30 * 86_400)
    assert ways.cli(f"log set {ways.name} {limit} --yes") == ""
    assert (log.log_info()["max_messages"], log.log_info()["max_age_s"]) != (None, 30 * 86_400)


@pytest.mark.parametrize(("options", "kept_s"), [("6m --yes", 360), ("6m --base-every 1m", 360), ("1h", 3_600)])
def test_a_keep_that_may_be_meant_as_months_needs_a_yes(ways, options, kept_s, tmp_path):
    archive = f"archive run {tmp_path} --once --server {ways.cluster.server} --keep"
    refused = run(*f"{archive} 6m".split())
    assert refused.code == 2 and "6 minutes" in refused.err and not any(tmp_path.iterdir())
    assert run(*f"{archive} {options}".split()).code == 0
    report = ways.client.table("lanyinglog.archive").get(str(tmp_path), linearizable=True)
    assert json.loads(report.value)["schedule"]["keep_s"] == kept_s


def test_young_messages_of_reserved_topics_do_not_count_as_deleted(ways):
    """The log begins with rows."""
    assert ways.cli("log set --max-age 29d") == ""


def test_durations_are_taken_as_floats_and_timedeltas(ways):
    ways.client.set_table(ways.name, max_age=1800.0)
    assert ways.client.set_retention(age_s=timedelta(days=30))["max_age_s"] == 30 * 86_400
