"""What a user's token may read over TCP, WebSocket, HTTP and MQTT, at a real node and an edge."""

from __future__ import annotations

import socket
import time
from contextlib import closing
from urllib.parse import urlencode

import jwt
import pytest
import trio
import wsproto
from support.cli_process import run
from support.edge_client import WAIT_S, FrameClient, http
from support.mqtt_client import PacketClient
from support.ports import free_port
from support.waiting import until
from wsproto.events import BytesMessage, Request

from lanyinglog import sync
from lanyinglog.access import tokens
from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.cli.local.edges import set_edge_count
from lanyinglog.format.reply_topics import new_reply_filters
from lanyinglog.format.rooms import ROOMS_OF_USER_MAX, ROOMS_TABLE, room_prefix
from lanyinglog.mqtt.protocol.packets import ReasonCode
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Hello, Origin, Start, Subscribe
from lanyinglog.wire.tables import RowsScan

KEYS = {
    "wide": {"subscribe": [">", "_reply.*", "_reply.>"]},
    "own": {"subscribe": ["_reply.{sub}", "orders.{sub}", "room.{room}"]},
    "chat": {"subscribe": ["room.{room}"], "publish": ["room.{room}"]},
    "named": {"subscribe": ["room.{room}"], "presence": ["room.{room}"]},
}
TOPIC, SECRET = new_reply_filters()
_, OTHER_SECRET = new_reply_filters()
READS = {  # key, user, claims and filters, and the result over TCP, WebSocket, HTTP and MQTT, which has no secrets
    "a reply by its name":          ("wide", "anna", {}, [TOPIC],                        "no  no  no  no"),
    "a reply with its secret":      ("chat", "anna", {}, [TOPIC, SECRET],                "yes yes yes no"),
    "a reply with another secret":  ("wide", "anna", {}, [TOPIC, OTHER_SECRET],          "no  no  no  no"),
    "a reply of an older client":   ("wide", "anna", {}, ["_reply.5f0c9a1d7be2"],        "no  no  no  no"),
    "her own replies":              ("own",  "anna", {}, ["_reply.anna"],                "yes yes yes yes"),
    "another user's replies":       ("own",  "anna", {}, ["_reply.ben"],                 "no  no  no  no"),
    "a claim with a list":          ("wide", "anna", {"subscribe": ["team"]}, ["team"],  "yes yes yes yes"),
    "an empty claim":               ("wide", "anna", {"subscribe": []}, ["team"],        "no  no  no  no"),
    "a null claim":                 ("wide", "anna", {"subscribe": None}, ["team"],      "401 401 401 401"),
    "too many rooms, and orders":   ("own",  "shop", {}, ["orders.shop"],                "yes yes yes yes"),
    "too many rooms, an old one":   ("own",  "shop", {}, ["room.r9999"],                 "yes yes yes yes"),
    "too many rooms, the newest":   ("own",  "shop", {}, ["room.one-more"],              "no  no  no  no"),
}  # fmt: skip
RESULT_BY_CODE = {"forbidden": "no", "bad_token": "401"}
RESULT_BY_STATUS = {200: "yes", 403: "no", 401: "401"}


class Site:
    def __init__(self, cluster, servers):
        self.cluster, self.servers = cluster, servers
        self._private, self.public = tokens.new_key()

    def token(self, key, user, claims):
        now = int(time.time())
        required = {"iss": key, "aud": self.cluster.name, "sub": user, "iat": now, "exp": now + 600}
        return jwt.encode(required | claims, self._private, "ES256")

    def run(self, *arguments):
        return run(*arguments, f"--dir={self.cluster.directory}")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Anna and Ben are in the room news. The shop is in one room too many."""
    cluster = create_cluster(tmp_path_factory.mktemp("access"), nodes=1, port=free_port(nodes=1, edges=1))
    (node,) = cluster.members
    node.config_file.write_text("election_timeout_s = 2.5\n" + node.config_file.read_text())  # or a stall cuts off
    (edge,) = set_edge_count(cluster, 1)
    site = Site(cluster, {"node": node, "edge": edge})
    try:
        assert site.run("cluster", "start", "--no-pusher", "--timeout=90").code == 0
        with sync.connect(str(node.client), timeout=WAIT_S) as backend:
            for name, rights in KEYS.items():
                backend.ask("key_set", key=name, public=site.public, **rights)
            backend.rooms.add("news", ["anna", "ben"])
            backend.rooms.add_many([(f"r{number}", "shop", "") for number in range(ROOMS_OF_USER_MAX)])
            backend.rooms.add("one-more", "shop")
            backend.publish("marker", "")
        until(lambda: "marker" in http(edge.web, "/v1/messages?filter=marker")[1])
        yield site
    finally:
        assert site.run("cluster", "stop").code == 0


def result_of(reply):
    if isinstance(reply, Error):
        return RESULT_BY_CODE[reply.code]
    return "yes"


def over_tcp(server, token, asked):
    with FrameClient(server.client, token) as client:
        if isinstance(client.welcome, Error):
            return result_of(client.welcome)
        return result_of(client.ask(asked))


def over_websocket(server, token, asked):
    frames, wire = wsproto.WSConnection(wsproto.ConnectionType.CLIENT), Connection(ConnectionRole.CLIENT)

    def receive():
        arrived = stream.recv(1 << 16)
        assert arrived, "the connection has ended"
        frames.receive_data(arrived)
        return list(frames.events())

    def ask(message, request):
        stream.sendall(frames.send(BytesMessage(wire.send(message, request))))
        replies = []
        while not replies:
            replies += wire.receive(b"".join(event.data for event in receive() if isinstance(event, BytesMessage)))
        return replies[0].message

    with closing(socket.create_connection(server.web, timeout=WAIT_S)) as stream:
        stream.sendall(frames.send(Request(str(server.web), "/ws", subprotocols=["lanyinglog.v2"])))
        until(receive)
        welcome = ask(Hello(token=token), 0)
        if isinstance(welcome, Error):
            return result_of(welcome)
        return result_of(ask(asked, 1))


async def over_mqtt(server, token, filters):
    async with await trio.open_tcp_stream(*server.mqtt) as stream:
        device = await PacketClient(stream).connect(token=token)
        if device.connack.reason in (ReasonCode.NOT_AUTHORIZED, ReasonCode.BAD_USER_NAME_OR_PASSWORD):
            return "401"
        first, *_ = await device.subscribe(*(pattern.replace(".", "/") for pattern in filters))
        return {1: "yes", ReasonCode.NOT_AUTHORIZED: "no"}[first]


@pytest.mark.parametrize("where", ["node", "edge"])
@pytest.mark.parametrize("case", READS)
def test_a_user_reads_only_what_she_was_given(site, case, where):
    key, user, claims, filters, expected = READS[case]
    server, token = site.servers[where], site.token(key, user, claims)
    asked = Subscribe(tuple(filters), Start(Origin.NEW), 1_000, 1 << 20)
    status, _ = http(server.web, f"/v1/messages?{urlencode({'filter': filters}, doseq=True)}", token=token)
    results = [over_tcp(server, token, asked), over_websocket(server, token, asked), RESULT_BY_STATUS[status]]
    assert [*results, trio.run(over_mqtt, server, token, filters)] == expected.split()


@pytest.mark.parametrize("where", ["node", "edge"])
@pytest.mark.parametrize(("key", "expected"), [("own", "no"), ("chat", "yes"), ("named", "yes")])
def test_members_see_each_other_only_if_their_key_writes_in_rooms_or_says_so(site, key, expected, where):
    server, token = site.servers[where], site.token(key, "anna", {})
    asked = RowsScan(ROOMS_TABLE, room_prefix("news"), None, 9, 0)
    status, _ = http(server.web, "/v1/rooms/news/members", token=token)
    results = {over_tcp(server, token, asked), over_websocket(server, token, asked), RESULT_BY_STATUS[status]}
    assert results == {expected}
    assert ("ben" in http(server.web, f"/v1/tables/{ROOMS_TABLE}", token=token)[1]) == (expected == "yes")
    assert trio.run(over_mqtt, server, token, [f"$table.{ROOMS_TABLE}"]) == "no"


def test_doctor_and_key_test_tell_of_a_user_with_too_many_rooms(site):
    def why_not(room):
        return site.run("key", "test", "own", "subscribe", f"room.{room}", "--user=shop").rows[0]["why"]

    (finding,) = [row for row in site.run("doctor").rows if row["check"] == "rooms"]
    assert not finding["ok"] and finding["found"].startswith("shop is in more than 10,000 rooms")
    assert why_not("r9999") is None
    assert "more than 10,000 rooms" in why_not("one-more")


def test_a_freed_user_no_longer_owns_the_group_of_a_shared_subscription_that_others_use(site):
    async def join(user):
        async with await trio.open_tcp_stream(*site.servers["node"].mqtt) as stream:
            device = await PacketClient(stream).connect(user, keep=True, token=site.token("agents", user, {}))
            assert await device.subscribe("$share/desk/tickets") == (1,)

    with sync.connect(str(site.servers["node"].client), timeout=WAIT_S) as backend:
        backend.ask("key_set", key="agents", public=site.public, subscribe=["tickets"], groups=[">"])
    for user in ("carl", "dora"):
        trio.run(join, user)
    assert site.run("key", "free", "agents", "--user=carl", "--yes").rows[0]["shared_groups"] == 1
    assert not site.run("key", "usage", "agents", "--user=carl").rows
