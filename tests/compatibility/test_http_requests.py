"""Today's node answers valid and invalid HTTP requests as the previous release does, and stores the same messages."""

import gzip
import random
import re
import socket
import subprocess
import sys
import zlib
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import pairwise, takewhile

import pytest
from releases import PREVIOUS, ROOT
from support.certificates import Authority
from support.ports import free_port
from support.prerequisites import HISTORY, needs

import lanyinglog.sync
from lanyinglog.access.tokens import new_key, sign
from lanyinglog.format.tables import table_topic
from lanyinglog.net.tls.context import Tls

pytestmark = needs(HISTORY)
PRIVATE, PUBLIC = new_key()
CONNECTIONS, WAIT_S = 100, 60
CALLS = (
    *[
        (f"POST /v1/topics/{one}", "x")
        for one in ("o.a", "o.b?key=k", "o.%E8%8C%B6", "o.a?if_last_seq=0", "other", "o..")
    ],
    *[(f"POST /v1/topics/o.a?{one}", "x") for one in ("key=1&key=2", "what=1", "timeout=0", "identified_by=key")],
    *[("POST /v1/topics/o.size", "x" * size) for size in (0, 5_000, 32_768, 32_769, 70_000)],
    ("POST /v1/messages", '{"topic": "o.c", "payload": {"茶": 1}, "headers": {"b": "1", "a": "2"}}'),
    ("POST /v1/messages", '[{"topic": "o.a", "payload": "1"}, {"table": "t", "key": "k", "value": "2"}]'),
    *[("POST /v1/messages", body) for body in ("[]", "{", '[{"topic": "o.a", "payload": "1"}, {"topic": "other"}]')],
    *[(f"POST /v1/messages?batch=main:{number}", '[{"topic": "o.n", "payload": "1"}]') for number in (1, 2, 9)],
    *[("POST /v1/push/notify", body) for body in ('{"user": "李雷", "title": "到了"}', '{"title": "x"}')],
    *[(f"PUT /v1/tables/{row}", "v") for row in ("t/k", "t/%E8%8C%B6", "u/k")],
    *[(f"{method} /v1/tables/t/k", "") for method in ("GET", "GET", "HEAD", "DELETE", "PATCH", "OPTIONS")],
    *[(f"GET {path}", "") for path in ("/v1/tables/t/%FF", "/v1/messages?filter=o.b", "/ws", "/no", "http://h/live")],
    ("GET /v1/tables/t/k", "unread"),
)
HEADERS = (
    *(f"Idempotency-Key: {key}" for key in ("1", "1", "2", "订单", "")),
    "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7169203331b7169-01\r\ntracestate: a=b",
    "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA",
    *(f"Connection: {option}" for option in ("keep-alive", "Close", "TE, close", "closed")),
    *("X-Forwarded-For: 192.0.2.1", "Origin: https://a.example", "Expect: 100-continue", "If-None-Match: *"),
    *(
        "Content-Type: application/x-ndjson",
        "X-Folded: a\r\n b",
        "X-Tight:a",
        "X-Loose:  a ",
        "X : a",
        "X: \0",
        "Host: b",
    ),
)
REWRITES = (
    ("\r\n", "\n"),
    ("^", "\r\n"),
    *(("HTTP/1.1", version) for version in ("HTTP/1.0", "HTTP/2.0")),
    *(("Host: h\r\n", host) for host in ("", "Host: a b\r\n", "HOST: [::1]:1\r\n")),
    *(("Bearer ", scheme) for scheme in ("", "Bearer x", "bearer  ")),
    *((r"Content-Length: (\d+)", one) for one in (r"\g<0>\r\n\g<0>", r"\g<0>, \1", r"\g<0>x", r"content-length: 0\1")),
)
LAST = b"GET /live HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
FACTS = re.compile(rb'HTTP/1.1 [2-5]\d\d|connection: close|"(?:error|outcome|acknowledged|duplicate)": [^,]+')


def draw_request(rng, token):
    line, text = rng.choice(CALLS)
    headers, body = ["Host: h", f"Authorization: Bearer {token}", *rng.sample(HEADERS, rng.randrange(3))], text.encode()
    content = zlib.crc32(repr((line, text, any("ndjson" in one for one in headers))).encode())
    headers = [re.sub("^Idempotency-Key: .+", rf"\g<0>-{content}", one) for one in headers]  # a key takes one batch
    if "batch=" in line:
        headers.append("Idempotency-Key: 1")
    form = rng.choice(["plain"] * 12 + ["gzip", "chunked", "chunked with a length"]) if body else "plain"
    if form == "gzip":
        headers, body = [*headers, "Content-Encoding: gzip"], gzip.compress(body, mtime=0)
    if form.startswith("chunked"):
        headers, body = [*headers, "Transfer-Encoding: chunked"], b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
    if form != "chunked":
        headers.append(f"Content-Length: {len(body)}")
    if any("ndjson" in one for one in headers) and line.startswith("POST /v1/messages"):
        headers.append("Connection: close")  # after a bad line, it would depend on timing whether the body was all read
    head = "\r\n".join([f"{line} HTTP/1.1", *headers, "", ""])
    return (re.sub(*rng.choice(REWRITES), head) if rng.random() < 0.25 else head).encode() + body


@contextmanager
def node_of(source, directory):
    """Yields the web port of a node with TLS, and a client."""
    port, files = free_port(), Authority(directory / "tls").issue("n1", "127.0.0.1")
    (directory / "secret").touch(0o600)
    (directory / "secret").write_text("s" * 64)
    options = {"id": "n1", "cluster": "twin", "data": directory / "data", "secret-file": directory / "secret"}
    options |= {f"{name}-listen": f"127.0.0.1:{port + at}" for at, name in enumerate(("client", "peer", "web"))}
    options |= {"peers": f"n1={options['peer-listen']}", "mqtt-listen": "off"}
    options |= dict(zip(("tls-cert", "tls-key", "tls-ca"), files.paths, strict=True))
    command = [sys.executable, "-m", "lanyinglog", "node", *(f"--{name}={value}" for name, value in options.items())]
    with ExitStack() as stack:
        stack.callback(stack.enter_context(subprocess.Popen(command, cwd=source)).kill)  # it imports from there
        connect = lanyinglog.sync.connect(options["client-listen"], tls=Tls(files).client, timeout=WAIT_S)
        client = stack.enter_context(connect)
        client.table("t").put("first", b"waits for the feature level")
        rights = {"publish": ["o.>", "$push.notify"], "subscribe": ["o.>"], "table_read": ["t"], "table_write": ["t"]}
        client.ask("key_set", key="web", public=PUBLIC, **rights)
        yield port + 2, client


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    sources = PREVIOUS.extract(tmp_path_factory.mktemp("previous") / "release", "lanyinglog"), ROOT
    with ExitStack() as stack:
        yield [stack.enter_context(node_of(source, tmp_path_factory.mktemp("node"))) for source in sources]


def answers(port, pieces):
    probe = HTTPConnection("127.0.0.1", port, timeout=WAIT_S)
    with closing(probe), socket.create_connection(("127.0.0.1", port), WAIT_S) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for piece in pieces:
            connection.sendall(piece)
            probe.request("GET", "/live")  # meanwhile the node reads the piece
            probe.getresponse().read()
        return FACTS.findall(b"".join(iter(lambda: connection.recv(1 << 16), b"")))


def stored(client, start):
    end = client.publish("o.end", b"").seq
    with client.subscribe(["o.>", "$push.notify", table_topic("t")], start=start) as messages:
        return [(one.topic, one.payload, one.key, one.headers) for one in takewhile(lambda m: m.seq < end, messages)]


@pytest.mark.parametrize("seed", ["whole", "in pieces", "pipelined"])
def test_statuses_error_codes_and_stored_messages_agree(nodes, seed):
    rng, token = random.Random(seed), sign(PRIVATE, key="web", cluster="twin", user=f"李 {seed}", life_s=900)
    seen, starts = set(), [client.newest_seq() + 1 for _, client in nodes]
    for _ in range(CONNECTIONS):
        pieces = [*(draw_request(rng, token) for _ in range(3)), LAST]
        if seed != "whole":
            data = b"".join(pieces)
            cuts = [data.find(b"\r\n\r\n") + 4, *rng.sample(range(len(data)), 3)] if seed == "in pieces" else []
            pieces = [data[start:stop] for start, stop in pairwise(sorted({0, *cuts, len(data)}))]
        before, today = (answers(port, pieces) for port, _ in nodes)
        assert today == before, [piece[:900] for piece in pieces]
        seen.update(today)
    assert seen >= {b"HTTP/1.1 %d" % status for status in (200, 400, 401, 403, 404, 405)}
    before, today = (stored(client, start) for (_, client), start in zip(nodes, starts, strict=True))
    assert today == before and len(today) > 20
