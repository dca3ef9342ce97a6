"""No refusal is silent: each is logged and listed with a remedy, within limits that one client can't use up."""

from __future__ import annotations

import shlex

import pytest
import trio
from mqtt.server.mqtt_node import CLUSTER, running_node
from structlog.testing import capture_logs

from lanyinglog.access import tokens
from lanyinglog.diagnostics.mqtt_checks import REFUSALS_SHOWN, merge_refusals, refusal_findings
from lanyinglog.errors import Busy, StorageFull
from lanyinglog.format.mqtt_sessions import SessionUpdate
from lanyinglog.mqtt.protocol.packets import (
    V5,
    V311,
    ConnectPacket,
    DisconnectPacket,
    PacketError,
    Property,
    PublishPacket,
    ReasonCode,
)
from lanyinglog.mqtt.refusals import recent as recent_refusals
from lanyinglog.mqtt.refusals.recent import RecentRefusals, RefusedClient

pytestmark = pytest.mark.trio
PRIVATE, PUBLIC = tokens.new_key()
OPTIONS = {"--publish": "publish", "--subscribe": "subscribe", "--group": "groups"}


def token(user, **narrower):
    return tokens.sign(PRIVATE, key="app", cluster=CLUSTER, user=user, life_s=3_600, **narrower)


async def add_key(node):
    node.is_open = False
    await node.keys.key_set("app", public=PUBLIC, publish=["user.{sub}.>", "it's"], subscribe=["news"])


async def run_remedy(node, remedy):
    *options, key = shlex.split(remedy.partition("lanyinglog key set ")[2])
    rights = {}
    for option, right in zip(options[::2], options[1::2], strict=True):
        rights.setdefault(OPTIONS[option], []).append(right)
    return await node.keys.key_set(key, **rights)


@pytest.mark.parametrize("version", [V311, V5])
@pytest.mark.parametrize("qos", [0, 1])
@pytest.mark.parametrize("topic", ["$dead/x", "full"])
async def test_a_refused_message_is_reported_once_although_its_client_has_left(
    node, monkeypatch, version, qos, topic, autojump_clock
):
    client, submit = await node.connect("lamp", version), node.service.mqtt.submit

    def refuse(update, done=None):
        if isinstance(update, SessionUpdate):
            raise StorageFull("the disk is full")
        submit(update, done)

    monkeypatch.setattr(node.service.mqtt, "submit", refuse)
    with capture_logs() as lines:
        await client.send(PublishPacket(topic, b"", qos, qos), DisconnectPacket())
        await trio.sleep(1)
    (row,), (line,) = await node.refusals(), lines
    assert (row["client_id"], row["action"], row["topic"], row["count"]) == ("lamp", "publish", topic, 1)
    assert ("add disk space" if topic == "full" else "change the topic") in row["remedy"]
    assert (line["event"], line["topic"], line["why"], line["remedy"]) == (
        "mqtt_refused",
        topic,
        row["why"],
        row["remedy"],
    )


async def test_a_refused_connect_is_reported_once_although_its_client_has_left(node, monkeypatch, autojump_clock):
    results = []
    monkeypatch.setattr(node.service.mqtt, "submit", lambda update, done: results.append(done))
    client = node.dial()
    await client.send(ConnectPacket("impatient"))
    await trio.sleep(1)
    await client.stream.aclose()
    await trio.sleep(1)
    results.pop()(Busy("too many sessions"))
    assert [(row["client_id"], row["why"], row["count"]) for row in await node.refusals()] == [
        ("impatient", "too many sessions", 1)
    ]


async def test_a_remedy_adds_the_missing_right_and_keeps_the_others(node, autojump_clock):
    await add_key(node)

    async def publish():
        return await (await node.connect(token=token("anna"))).publish("tele/anna/$(x)")

    async def subscribe():
        return (await (await node.connect(token=token("anna"))).subscribe("$share/g/jobs/#", qos=0))[0]

    async def will():
        return (await node.connect(token=token("anna"), will=PublishPacket("gone"))).connack.reason

    for attempt in (publish, subscribe, will):
        assert await attempt() == ReasonCode.NOT_AUTHORIZED
        (row,) = [row for row in await node.refusals() if row["action"] == attempt.__name__]
        key = await run_remedy(node, row["remedy"])
        assert await attempt() == 0
    assert key["publish"] == ["user.{sub}.>", "it's", "tele.{sub}.$(x)", "gone"]
    assert (key["subscribe"], key["groups"]) == (["news", "jobs.>"], ["g"])


async def test_no_command_is_offered_that_would_not_help_or_would_allow_more(node, autojump_clock):
    await add_key(node)
    narrow = await node.connect(token=token("anna", publish=["user.anna.a"]))
    await narrow.publish("user/anna/b")
    await narrow.publish("other/{sub}")
    await narrow.subscribe("$table/secret")
    narrowed, *others = [row["remedy"] for row in await node.refusals()]
    assert "without narrower filters" in narrowed
    assert [one.endswith("lanyinglog key list") for one in others] == [True, True]


async def test_clients_without_a_client_id_are_told_apart_and_strangers_blame_no_owner(node, autojump_clock):
    await add_key(node)
    for user in ("anna", "ben", "anna"):
        await (await node.connect("", token=token(user))).publish("other")
    stranger = node.dial()
    await stranger.send(ConnectPacket(user_name="anna", password=b"a-secret"))
    await trio.sleep(3)
    rows = await node.refusals()
    assert [(row["owner"], row["count"]) for row in rows] == [("token:app:anna", 2), ("token:app:ben", 1), (None, 1)]
    assert rows[2]["user_name"] == "anna" and "a-secret" not in str(rows)


async def test_only_repeated_takeovers_are_reported(node, autojump_clock):
    for _ in range(5):
        await node.connect("flaky")
        await trio.sleep(recent_refusals.TAKEOVER_GAP_S + 1)
    for _ in range(recent_refusals.TAKEOVERS_MIN + 1):
        await node.connect("twin")
    (row,) = await node.refusals()
    assert (row["client_id"], row["action"]) == ("twin", "takeover") and "client id of its own" in row["remedy"]


async def test_the_usual_ends_of_a_connection_are_no_refusals(node, autojump_clock):
    await node.connect("silent", keep_alive_s=1)
    await (await node.connect("polite")).disconnect()
    await node.dial().stream.aclose()  # a load balancer's check
    await node.connect("stopped")
    await trio.sleep(3)
    await node.server.stop()
    assert await node.refusals() == []


def forbidden(topic):
    return PacketError(ReasonCode.NOT_AUTHORIZED, "no", action="publish", topic=topic)


QUIET = RefusedClient("10.0.0.1:1", "5", "quiet", owner="token:app:anna")
NOISE = {
    "topics": lambda number: QUIET._replace(client_id="noisy"),
    "client ids": lambda number: QUIET._replace(address="10.0.0.2:1", client_id=f"c{number}"),
    "user names": lambda number: QUIET._replace(user_name=f"u{number}", owner=None),
    "addresses": lambda number: QUIET._replace(address=f"10.1.{number // 250}.{number % 250}:1", owner=None),
}


@pytest.mark.parametrize("varying", NOISE)
async def test_a_noisy_client_displaces_only_itself_and_fills_neither_memory_nor_the_log(varying, autojump_clock):
    recent = RecentRefusals("n1", dict)
    with capture_logs() as lines:
        recent.note(QUIET, forbidden("mine"))
        for number in range(600):
            recent.note(NOISE[varying](number), forbidden(f"t{number}"))
    assert len(recent) <= recent_refusals.ROWS_MAX and len(lines) <= recent_refusals.LINES_MAX
    assert (await recent.mqtt_refusals())["rows"][0]["topic"] == "mine"


async def test_repetitions_are_counted_in_the_next_line_and_forgotten_after_a_day(autojump_clock):
    recent = RecentRefusals("n1", dict)
    with capture_logs() as lines:
        for _ in range(61):
            recent.note(QUIET, forbidden("t"))
            await trio.sleep(1)
    assert [line["count"] for line in lines] == [1, 60]
    await trio.sleep(recent_refusals.KEPT_S)
    assert (await recent.mqtt_refusals())["rows"] == []


async def test_doctor_merges_the_nodes_takes_clients_in_turn_and_fails_only_for_fresh_ones(autojump_clock):
    nodes = [RecentRefusals(name, dict) for name in ("n1", "n2")]
    nodes[0].note(QUIET._replace(client_id="old"), forbidden("old"))
    await trio.sleep(600)
    for recent in nodes:
        recent.note(QUIET, forbidden("mine"))
        await trio.sleep(1)

    async def findings():
        return list(
            refusal_findings(merge_refusals([row for one in nodes for row in (await one.mqtt_refusals())["rows"]]))
        )

    nodes[0].note(RefusedClient("10.9.9.9:1"), PacketError(ReasonCode.MALFORMED_PACKET, "a scanner"))
    assert [(node, ok, "2 times" in text) for node, ok, text, _ in await findings()] == [
        ("n2", False, True),
        ("n1", True, False),
        ("n1", True, False),
    ]
    for number in range(30):
        nodes[0].note(NOISE["client ids"](number), forbidden("noise"))
    *shown, more = await findings()
    assert len(shown) == REFUSALS_SHOWN and any("'quiet'" in one[2] for one in shown) and "23 more" in more[2]


@pytest.mark.parametrize(
    ("user", "topic", "advice"),
    [
        ("plug.1", "user/plug.1/state", "is plug%2E1 for this user"),
        ("anna", "/user/anna/state", "may publish to user/anna/state"),
        ("anna", "User/anna/state", "may publish to user/anna/state"),
        ("anna", "user.anna.state", "may publish to user/anna/state"),
    ],
)
async def test_a_misspelt_topic_is_corrected_and_not_granted(node, user, topic, advice, autojump_clock):
    await add_key(node)
    client = await node.connect("lamp", V5, token=token(user))
    await client.send(PublishPacket(topic, b"", 1, 1))
    await trio.sleep(1)
    (row,) = await node.refusals()
    assert advice in row["remedy"] and "key set" not in row["remedy"]


async def findings_of(node):
    return list(refusal_findings(merge_refusals(await node.refusals())))


async def test_a_client_without_credentials_is_told_of_logins(node, autojump_clock):
    node.is_open = False
    assert "password of a login" in (await node.connect()).connack.properties[Property.REASON_STRING]


async def test_strangers_are_shown_with_their_remedies_but_fail_no_check(node, autojump_clock):
    await add_key(node)
    await node.keys.key_set("anyone", subscribe=["news"])
    await node.dial().send(ConnectPacket(user_name="admin", password=b"admin"))
    await (await node.connect()).subscribe("#")
    await trio.sleep(3)
    assert [(ok, bool(remedy)) for _, ok, _, remedy in await findings_of(node)] == [(True, True)] * 2
    await (await node.connect(token=token("anna"))).subscribe("#")
    assert [ok for _, ok, _, _ in await findings_of(node)] == [False, True, True]


async def test_a_known_client_that_finds_the_node_full_fails_the_check(autojump_clock):
    async with running_node(connections_max=1) as node:
        await add_key(node)
        for user in ("anna", "ben"):
            await node.connect(token=token(user))
        ((_, ok, text, remedy),) = await findings_of(node)
        assert not ok and "token:app:ben" in text and "connections_max" in remedy


async def test_the_devices_of_a_login_whose_password_has_changed_share_one_row(autojump_clock):
    nodes = [RecentRefusals(name, dict) for name in ("n1", "n2")]
    wrong = PacketError(ReasonCode.BAD_USER_NAME_OR_PASSWORD, "the password is wrong")
    with capture_logs() as lines:
        nodes[0].note(RefusedClient("10.1.0.0:1", "5", "lamp", "lamp"), wrong)
        for number in range(600):
            device = RefusedClient(f"10.1.{number // 250}.{number % 250}:1", "5", f"plug-{number}", "fleet")
            nodes[number % 2].note(device, wrong)
            await trio.sleep(0.01)
    assert (list(map(len, nodes)), len(lines)) == ([2, 1], 3)
    rows = merge_refusals([row for one in nodes for row in (await one.mqtt_refusals())["rows"]])
    fleet, lamp = [text for _, _, text, _ in refusal_findings(rows)]
    assert fleet.startswith("several clients with the user name 'fleet' were refused (600 times, last 'plug-59")
    assert lamp.startswith("the client 'lamp'")
