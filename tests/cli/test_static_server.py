"""``dev --pages`` serves a directory to browsers on this machine, and to no other site."""

from __future__ import annotations

import http.client
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.ports import free_port

from lanyinglog.cli.local.directory import ProcessError
from lanyinglog.cli.local.static_server import serve_pages


def test_pages_are_for_this_machine(tmp_path: Path) -> None:
    (tmp_path / "a.html").write_text("hello")
    port = free_port(nodes=1)

    def get(path: str, **headers: str) -> tuple[int, bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
        connection.request("GET", path, headers={name.replace("_", "-"): value for name, value in headers.items()})
        answer = connection.getresponse()
        return answer.status, answer.read()

    with ExitStack() as stack:
        assert f"http://127.0.0.1:{port}" in serve_pages(tmp_path, port, stack)
        assert get("/a.html") == (200, b"hello")
        assert b"connect" in get("/lanyinglog.js")[1]
        assert get("/a.html", host="evil.example")[0] == 403, "a name that leads here"
        assert get("/a.html", sec_fetch_site="cross-site")[0] == 403
        assert get("/a.html", x_forwarded_for="192.0.2.1")[0] == 403
        for private in ("/.env", "/%2Eenv", "/.git/config", "/prod/ca.key", "/prod/CA.KEY?a.html", "/web.pem"):
            assert get(private)[0] == 403, private
        assert get("/.well-known/assetlinks.json")[0] == 404
        with pytest.raises(ProcessError, match=str(port)):
            serve_pages(tmp_path, port, stack)
    with pytest.raises(ConnectionRefusedError):
        get("/a.html")
