"""Without a token, the ports of a local node and edge serve only their own account, and no proxy."""

from __future__ import annotations

import os
import select
import socket
import struct
import tomllib
from contextlib import contextmanager

import pytest
from support.cli_process import run
from support.ports import free_port
from support.prerequisites import needs

from lanyinglog.net import accounts
from lanyinglog.net.websocket import SUBPROTOCOL
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.requests import Hello

NOBODY = 65_534
PROXY = "X-Forwarded-For: 192.0.2.1\r\n"


def socket_of(uid):
    """A socket belongs to the account that creates it."""
    own = os.geteuid()
    os.seteuid(uid)
    try:
        return socket.socket()
    finally:
        os.seteuid(own)


def exchange(link, sent):
    link.sendall(sent)
    return link.recv(4_096)


def over_tcp(link, token, _headers):
    return b"without a token" not in exchange(link, to_frame(Hello(token=token), 0))


def over_http(link, token, headers):
    headers += f"Authorization: Bearer {token}\r\n" if token else ""
    status = exchange(link, f"GET /v1/rights HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode()).split()[1]
    return {b"200": True, b"401": False}[status]


def through_websocket(link, path, subprotocol, headers, sent):
    headers += "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    headers += f"Sec-WebSocket-Key: {'A' * 22}==\r\nSec-WebSocket-Protocol: {subprotocol}\r\n"
    assert b" 101 " in exchange(link, f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode())
    length = bytes([0x80 | len(sent)]) if len(sent) < 126 else b"\xfe" + len(sent).to_bytes(2)
    return exchange(link, b"\x82" + length + bytes(4) + sent)


def over_websocket(link, token, headers):
    answer = through_websocket(link, "/ws", SUBPROTOCOL, headers, to_frame(Hello(token=token), 0))
    return b"bad_token" not in answer


def mqtt_connect(token):
    texts = [b"device", *([b"anna", token.encode()] if token else [])]
    body = b"\0\4MQTT\4" + (b"\xc2" if token else b"\2") + b"\0\0" + b"".join(len(t).to_bytes(2) + t for t in texts)
    return b"\x10" + (bytes([len(body)]) if len(body) < 128 else bytes([0x80 | len(body) % 128, len(body) >> 7])) + body


def over_mqtt(link, token, _headers):
    return exchange(link, mqtt_connect(token))[3] == 0


def over_mqtt_websocket(link, token, headers):
    return through_websocket(link, "/mqtt", "mqtt", headers, mqtt_connect(token))[5] == 0


WAYS = {
    over_tcp: "client_listen",
    over_http: "web_listen",
    over_websocket: "web_listen",
    over_mqtt: "mqtt_listen",
    over_mqtt_websocket: "web_listen",
}
at_both = pytest.mark.parametrize("settings", ["n1/node.toml", "e1/edge.toml"])


@contextmanager
def local_cluster(directory):
    port = str(free_port(nodes=1, edges=1))
    start = ("cluster", "start", "--dir", str(directory), "--port", port, "--nodes=1", "--edges=1", "--no-pusher")
    try:
        assert run(*start).code == 0
        yield directory
    finally:
        run("cluster", "stop", "--dir", str(directory))


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    with local_cluster(tmp_path_factory.mktemp("open")) as started:
        yield started


@pytest.fixture(scope="module")
def token(directory):
    file = str(directory / "web.pem")
    assert run("key", "add", "web", "--file", file, "--subscribe", "news", "--dir", str(directory)).code == 0
    return run("token", file, "anna", "--dir", str(directory)).out.decode().strip()


def is_served(settings, way, uid, token=None, headers=""):
    host, port = tomllib.loads(settings.read_text())[WAYS[way]].split(":")
    with socket_of(uid) as link:
        link.settimeout(60)
        link.connect((host, int(port)))
        return way(link, token, headers)


@needs("root")
@at_both
@pytest.mark.parametrize("way", WAYS)
def test_another_account_needs_a_token(directory, token, settings, way):
    assert is_served(directory / settings, way, 0)
    assert not is_served(directory / settings, way, NOBODY)
    assert is_served(directory / settings, way, NOBODY, token)


@at_both
@pytest.mark.parametrize("way", [over_http, over_websocket, over_mqtt_websocket])
def test_a_forwarded_request_needs_a_token(directory, token, settings, way):
    assert not is_served(directory / settings, way, os.geteuid(), headers=PROXY)
    assert is_served(directory / settings, way, os.geteuid(), token, PROXY)


@needs("root")
def test_a_port_that_is_declared_open_serves_all_accounts_but_no_proxy(tmp_path):
    with local_cluster(tmp_path) as directory:
        run("cluster", "stop", "--dir", str(directory))
        settings = directory / "n1/node.toml"
        settings.write_text("i_accept_an_open_unencrypted_port = true\n" + settings.read_text())
        assert run("cluster", "start", "--dir", str(directory), "--no-pusher").code == 0
        assert [way for way in WAYS if not is_served(settings, way, NOBODY)] == []
        assert not is_served(settings, over_http, NOBODY, headers=PROXY)


@needs("root")
def test_a_client_that_has_closed_its_socket_does_not_count_as_root():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket_of(NOBODY) as link:
            link.connect(listener.getsockname())
        with listener.accept()[0] as accepted:
            assert accounts.why_stranger(accepted) == accounts.UNKNOWN_ACCOUNT


@pytest.mark.parametrize("ending", ["open", "closed", "reset"])
@pytest.mark.parametrize("kernel", ["6.6.87.2-microsoft-standard-WSL2", "6.1.0-amd64"])
def test_a_peer_without_a_socket_is_served_only_on_wsl_and_only_while_it_is_connected(monkeypatch, kernel, ending):
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as link:
        accepted = listener.accept()[0]

        def no_owner(*_):
            if ending == "reset":
                link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            if ending != "open":
                link.close()
                assert select.select([accepted], [], [], 60)[0]

        monkeypatch.setattr(accounts, "_names_owners", lambda: True)
        monkeypatch.setattr(accounts, "_owner", no_owner)
        monkeypatch.setattr(accounts.platform, "release", lambda: kernel)
        is_windows = "WSL" in kernel and ending == "open"
        with accepted:
            assert accounts.why_stranger(accepted) == ("" if is_windows else accounts.UNKNOWN_ACCOUNT)


def test_git_ignores_the_folder_of_a_cluster(directory):
    assert (directory / ".gitignore").read_text().splitlines()[-1] == "*"
