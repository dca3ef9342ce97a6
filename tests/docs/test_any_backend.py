"""The programs of docs/any-backend.md bill each order once, although a node is down and responses are lost."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from support.cli_process import RUN_S_MAX, run
from support.java_build import built_library
from support.ports import dead_address, free_port
from support.prerequisites import needs

import lanyinglog.sync

PROGRAMS = Path(__file__).parents[2] / "docs" / "examples" / "any_backend"
WEB_PORT_OFFSET = 200
GO_BUILD_S_MAX = 900
"""With an empty cache Go compiles its standard library: 35 s of CPU time, on cores that other tests keep busy."""


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    """The client port of a new cluster of one node."""
    directory, port = str(tmp_path / "cluster"), free_port(nodes=1)
    assert run("cluster", "start", "--dir", directory, "--nodes", "1", "--port", str(port), "--no-pusher").code == 0
    yield port
    assert run("cluster", "stop", "--dir", directory).code == 0


@pytest.fixture
def lossy_url(port: int) -> Iterator[str]:
    """A proxy that forwards every request, and loses the first response to each write."""
    seen = set()

    class Proxy(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            node = HTTPConnection("127.0.0.1", port + WEB_PORT_OFFSET, timeout=RUN_S_MAX)
            node.request("POST", self.path, body, {name: text for name, text in self.headers.items() if name != "Host"})
            response = node.getresponse()
            answer = response.read()
            node.close()
            if "/fetch" not in self.path and body not in seen:
                seen.add(body)
                return
            with suppress(ConnectionError):  # the test has ended the worker
                self.send_response_only(response.status)
                self.send_header("Content-Length", str(len(answer)))
                self.send_header("Connection", "close")
                self.end_headers()
                self.wfile.write(answer)

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{proxy.server_port}"
        proxy.shutdown()


def build_java(directory: Path) -> list[str]:
    return built_library(directory).compile(PROGRAMS / "Orders.java", directory)


def build_go(directory: Path) -> list[str]:
    command = ["go", "build", "-gcflags=all=-N -l -dwarf=false", "-o", directory / "orders", PROGRAMS / "orders.go"]
    variables = {"GOCACHE": str(directory / "cache"), "CGO_ENABLED": "0", "GOGC": "400"}
    subprocess.run(command, check=True, timeout=GO_BUILD_S_MAX, env=os.environ | variables)
    return [str(directory / "orders")]


@pytest.mark.parametrize(
    "build",
    [
        pytest.param(build_java, marks=needs("Java", "Maven"), id="java"),
        pytest.param(build_go, marks=needs("Go"), id="go"),
    ],
)
def test_each_order_is_stored_billed_and_notified_once(build, port: int, lossy_url: str, tmp_path: Path) -> None:
    program = build(tmp_path)
    variables = {**os.environ, "NODES": f"http://{dead_address()},{lossy_url}", "TOKEN": ""}

    def place(*arguments: str) -> list[str]:
        command = [*program, "place", *arguments]
        return subprocess.check_output(command, env=variables, text=True, timeout=RUN_S_MAX).splitlines()

    with lanyinglog.sync.connect(f"127.0.0.1:{port}") as client:

        def stored(topic: str) -> list[lanyinglog.Message]:
            with client.subscribe(topic, start="first", until="last") as messages:
                return list(messages)

        bad = [b"\xff", b"{", b"null", b'{"id": 7}', b'{"id": 8, "user": "%s"}' % (b"x" * 5_000)]
        client.publish_batch([("orders", payload) for payload in bad])
        first = place("anna", "1", "2")
        assert place("anna", "2", "3")[0] == first[1] == "order 2 has seq 7, duplicate: true"
        client.publish("orders", {"id": 4, "user": 'Jörg "J"'})

        with subprocess.Popen([*program, "work"], env=variables) as worker:
            try:
                with client.subscribe("invoices", start="first") as invoices:
                    while {"order": 4} not in [one.json() for one in invoices.next_batch(RUN_S_MAX)]:
                        pass
                assert worker.poll() is None
            finally:
                worker.kill()

        assert [one.json()["id"] for one in stored("orders")[len(bad) :]] == [1, 2, 3, 4]
        assert [one.json() for one in stored("invoices")] == [{"order": number} for number in (1, 2, 3, 4)]
        notified = [(one.key.decode(), one.json()["title"]) for one in stored("$push.notify")]
        users = ["anna", "anna", "anna", lanyinglog.topic_token('Jörg "J"')]
        assert notified == [(user, f"Your invoice for order {number}") for number, user in enumerate(users, start=1)]
        assert [one.payload for one in stored("$dead.billing")] == bad
