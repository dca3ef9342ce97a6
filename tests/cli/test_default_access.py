"""What each kind of caller can see or change in a cluster from ``init``, with default options, at a node and an edge.

Each key and rule has only what `BASE` and its row of `CALLERS` give. Tokens use HTTP, and certificates TCP.
"""

from __future__ import annotations

import http.client
import json
import secrets
import ssl
from types import SimpleNamespace
from urllib.parse import quote

import pytest
from support.cli_process import run
from support.ports import free_port
from support.prerequisites import needs
from support.waiting import until

import lanyinglog
from lanyinglog.format.reply_topics import new_reply_filters
from lanyinglog.net.address import WEB_PORT_OFFSET

pytestmark = needs("Linux")  # for 127.0.0.2

BASE = ("--publish", "orders", "--subscribe", "orders", "--subscribe", "channel.{room}")
EVENTS = "text/event-stream"
REPLY, SECRET = new_reply_filters()
CODE = "123456"
COLUMNS = [
    "publish", "read", "own_reply", "others_reply", "all_replies", "names", "members", "others_key", "login_code",
    "keys", "secrets",
]  # fmt: skip
CALLERS = {  # "-" marks what a way of connecting has no call for
    "no token":                   "no    no    no    no    no    no    no    no    no    no    no",
    "token":                      "yes   yes   yes   no    no    no    no    no    no    no    no",
    "token --push":               "yes   yes   yes   no    no    no    no    no    no    no    no",
    "token --campaigns":          "yes   yes   yes   no    no    no    no    no    no    no    no",
    "token --backend":            "yes   yes   yes   no    no    yes   yes   yes   no    no    no",
    "token --admin":              "yes   yes   yes   no    no    yes   yes   yes   yes   yes   no",
    "certificate without a rule": "no    no    no    no    no    no    no    no    -     no    no",
    "certificate with a rule":    "yes   yes   yes   no    no    yes   no    yes   -     no    no",
    "certificate revoked":        "no    no    no    no    no    no    no    no    -     no    no",
    "certificate --full":         "yes   yes   yes   yes   yes   yes   yes   yes   -     yes   yes",
    "certificate admin":          "yes   yes   yes   yes   yes   yes   yes   yes   -     yes   yes",
    "certificate pusher.invalid": "yes   yes   yes   yes   yes   yes   yes   yes   -     yes   yes",
}  # fmt: skip


class Site:
    def __init__(self, directory, port):
        self.directory, self.port = directory, port

    def run(self, *arguments):
        done = run(*arguments, "--dir", str(self.directory))
        assert done.code == 0
        return done

    def token(self, user, *options):
        name = secrets.token_hex(4)
        file = str(self.directory / f"{name}.pem")
        self.run("key", "add", name, "--file", file, *BASE, *options, "--yes")
        return self.run("token", file, user).out.decode().strip()

    def certificate(self, kind):
        name = secrets.token_hex(4)
        if kind == "admin":
            return kind
        self.run("cert", "issue", name, *(("--host", kind) if kind == "pusher.invalid" else ()))
        if kind in ("with a rule", "revoked"):
            self.run("key", "add", f"cert:{name}", *BASE)
        if kind == "revoked":
            self.run("key", "revoke", f"cert:{name}")
        if kind == "--full":
            self.run("key", "add", f"cert:{name}", "--full")
        return name

    def connect(self, host, name):
        tls = ssl.create_default_context(cafile=self.directory / "ca.pem")
        tls.load_cert_chain(self.directory / f"{name}.pem", self.directory / f"{name}.key")
        return lanyinglog.sync.connect(f"{host}:{self.port}", tls=tls, timeout=60)

    def request(self, host, token, method, path, body=None, **headers):
        """The body of the response, or its first event, or "" for a refusal."""
        if token:
            headers["Authorization"] = f"Bearer {token}"
        web = http.client.HTTPConnection(host, self.port + WEB_PORT_OFFSET, timeout=60)
        try:
            web.request(method, path, body, headers)
            response = web.getresponse()
            if response.headers.get_content_type() == EVENTS:
                text = next(line for line in response if line.startswith(b"data:")).decode()
            else:
                text = response.read().decode()
        finally:
            web.close()
        assert response.status in (200, 401, 403), text
        return text if response.status == 200 else ""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Ben is subscribed to the orders, and has got a login code. Somebody has got a reply. Anna and Ben are in a
    room that they only read.
    """
    site = Site(tmp_path_factory.mktemp("access"), free_port(nodes=2))
    site.run("init", "--hosts", "127.0.0.1", "--edges", "127.0.0.2", "--port", str(site.port))
    settings = site.directory / "n1" / "node.toml"
    settings.write_text("election_timeout_s = 2.5\n" + settings.read_text())  # or a stall cuts the edge off
    stream = http.client.HTTPConnection("127.0.0.1", site.port + WEB_PORT_OFFSET, timeout=60)
    try:
        site.run("cluster", "start")
        with site.connect("127.0.0.1", "admin") as admin:
            admin.publish(REPLY, "an answer")
            admin.rooms.add("news", ["anna", "ben"])
            admin.notify("ben", f"Your code is {CODE}")
            until(lambda: admin.push.inbox("ben"))
        stream.request("GET", "/v1/stream?filter=orders", headers={"Authorization": f"Bearer {site.token('ben')}"})
        with stream.getresponse() as subscribed:
            assert subscribed.status == 200, subscribed.read()
            yield site
    finally:
        stream.close()
        site.run("cluster", "stop")


def with_token(site, host, options):
    token = None if options is None else site.token("anna", *options)

    def get(path):
        return site.request(host, token, "GET", path)

    def publish(token, **headers):
        return site.request(host, token, "POST", "/v1/topics/orders", b"an order", **headers)

    def shares_key():
        key = {"Idempotency-Key": secrets.token_hex(8)}
        first, second = publish(site.token("shop", "--backend"), **key), publish(token, **key)
        return second and json.loads(first)["first_seq"] == json.loads(second)["first_seq"]

    return SimpleNamespace(
        publish=lambda: publish(token),
        read=lambda: get("/v1/messages?filter=orders"),
        own_reply=lambda: "an answer" in get(f"/v1/messages?filter={REPLY}&filter={SECRET}"),
        others_reply=lambda: "an answer" in get(f"/v1/messages?filter={REPLY}"),
        members=lambda: "ben" in get("/v1/rooms/news/members"),
        all_replies=lambda: REPLY in get(f"/v1/messages?filter={quote('_reply.>')}") + get("/v1/topics"),
        names=lambda: "ben" in site.request(host, token, "GET", "/v1/present?filter=orders", Accept=EVENTS),
        others_key=shares_key,
        login_code=lambda: CODE in get("/v1/push/user?user=ben"),
        keys=lambda: site.request(host, token, "POST", "/v1/do/keys", b"{}", **{"Content-Type": "application/json"}),
        secrets=lambda: get("/v1/tables/push.secrets"),
    )


def with_certificate(site, client):
    def sees_names():
        with client.presence("orders") as changes:
            return "ben" in changes.users

    def shares_key():
        key = secrets.token_hex(8)
        with site.connect("127.0.0.1", "admin") as admin:
            first, second = (caller.publish_once(key, [("orders", "one")]) for caller in (admin, client))
        return first.first_seq == second.first_seq

    return SimpleNamespace(
        publish=lambda: client.publish("orders", "an order"),
        read=lambda: client.history("orders") is not None,
        own_reply=lambda: client.history([REPLY, SECRET]).messages,
        others_reply=lambda: client.history(REPLY).messages,
        members=lambda: "ben" in client.rooms.members("news"),
        all_replies=lambda: client.history("_reply.>").messages,
        names=sees_names,
        others_key=shares_key,
        keys=lambda: client.ask("keys"),
        secrets=lambda: client.table("push.secrets").page() is not None,
    )


def tried(calls):
    """The row of `CALLERS` that ``calls`` give."""
    row = {}
    for column in COLUMNS:
        try:
            row[column] = "-" if not hasattr(calls, column) else "yes" if getattr(calls, column)() else "no"
        except lanyinglog.Forbidden:
            row[column] = "no"
    return row


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2"], ids=["node", "edge"])
@pytest.mark.parametrize("caller", CALLERS)
def test_a_caller_can_do_only_what_it_was_given(site, caller, host):
    expected = dict(zip(COLUMNS, CALLERS[caller].split(), strict=True))
    credential, _, kind = caller.partition(" ")
    if credential == "certificate":
        name = site.certificate(kind)
        with site.connect("127.0.0.1", "admin") as admin, site.connect(host, "admin") as there:
            # An edge that has this message has the rule too.
            last = admin.publish("marker", "").seq
            until(lambda: [message for message in there.history("marker").messages if message.seq == last])
        with site.connect(host, name) as client:
            assert tried(with_certificate(site, client)) == expected
    else:
        assert tried(with_token(site, host, kind.split() if credential == "token" else None)) == expected
