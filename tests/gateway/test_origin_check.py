"""Web sites can send requests to loopback through a visitor's browser. None of them gets in."""

from __future__ import annotations

import pytest

from lanyinglog.gateway.http.origin_check import cors_headers, origins_of, why_refused


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param({"host": "127.0.0.1:7620"}, id="curl"),
        pytest.param({"host": "LocalHost"}, id="name"),
        pytest.param({"host": "[::1]:7620"}, id="v6"),
        pytest.param(
            {"host": "localhost:1", "origin": "http://localhost:1", "sec-fetch-site": "same-origin"}, id="own"
        ),
        pytest.param({"host": "localhost:1", "sec-fetch-site": "none"}, id="address-bar"),
        pytest.param({"host": "localhost:1", "sec-fetch-site": "same-site", "sec-fetch-mode": "navigate"}, id="link"),
    ],
)
def test_programs_and_the_nodes_own_pages_come_in(headers: dict[str, str]) -> None:
    assert why_refused(headers) is None


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param({}, id="no-host"),
        pytest.param({"host": "evil.example:7620"}, id="dns-rebinding"),
        pytest.param({"host": "127.0.0.1.evil.example"}, id="looks-like-loopback"),
        pytest.param({"host": "localhost:1", "origin": "http://evil.example"}, id="foreign-page"),
        pytest.param({"host": "localhost:1", "origin": "http://localhost:3000"}, id="another-local-page"),
        pytest.param({"host": "localhost:1", "origin": "null"}, id="sandboxed-page"),
        pytest.param({"host": "localhost:1", "origin": "http://a.example", "sec-fetch-mode": "navigate"}, id="form"),
        pytest.param({"host": "localhost:1", "sec-fetch-site": "cross-site"}, id="foreign-image"),
        pytest.param({"host": "localhost:1", "sec-fetch-site": "same-site"}, id="image-of-a-local-page"),
    ],
)
def test_pages_of_others_are_refused(headers: dict[str, str]) -> None:
    assert why_refused(headers) is not None


def test_a_page_that_the_user_named_comes_in_and_may_read_the_answer() -> None:
    allowed = ("http://localhost:5173",)
    page = {"host": "localhost:1", "origin": "http://localhost:5173", "sec-fetch-site": "same-site"}
    assert why_refused(page, allowed) is None
    assert ("access-control-allow-origin", "http://localhost:5173") in cors_headers(page, allowed)
    other = {**page, "origin": "http://localhost:51730"}
    assert "web_origins" in str(why_refused(other, allowed))
    assert cors_headers(other, allowed) == []
    assert why_refused({**page, "host": "evil.example"}, allowed) is not None


@pytest.mark.parametrize("name", ["authorization", "content-encoding", "idempotency-key"])
def test_a_welcome_page_may_send_all_headers_that_a_node_knows(name: str) -> None:
    """Browsers ask before they send any of these."""
    origin = "http://localhost:5173"
    headers = dict(cors_headers({"origin": origin}, [origin], is_preflight=True))
    assert name in headers["access-control-allow-headers"].split(", ")


MEMBERS = origins_of(("127.0.0.1:7620", "127.0.0.1:7621", "10.0.0.3:7622"))


@pytest.mark.parametrize("origin", ["http://127.0.0.1:7621", "http://localhost:7621"])
def test_pages_of_other_members_on_this_machine_come_in(origin: str) -> None:
    assert why_refused({"host": "127.0.0.1:7620", "origin": origin, "sec-fetch-site": "same-site"}, MEMBERS) is None


@pytest.mark.parametrize(
    ("origin", "host"),
    [
        pytest.param("http://127.0.0.1:7621", "evil.example:7620", id="dns-rebinding"),
        pytest.param("http://evil.example:7621", "evil.example:7621", id="dns-rebinding-of-both"),
        pytest.param("http://evil.example:7621", "127.0.0.1:7620", id="the-port-of-a-member"),
        pytest.param("http://127.0.0.1.evil.example:7621", "127.0.0.1:7620", id="looks-like-a-member"),
        pytest.param("http://127.0.0.1:7623", "127.0.0.1:7620", id="another-program-on-this-machine"),
        pytest.param("http://127.0.0.1:76210", "127.0.0.1:7620", id="begins-like-a-member"),
        pytest.param("https://127.0.0.1:7621", "127.0.0.1:7620", id="another-scheme"),
        pytest.param("http://127.0.0.1", "127.0.0.1:7620", id="no-port"),
        pytest.param("http://10.0.0.3:7622", "127.0.0.1:7620", id="a-member-over-the-network"),
        pytest.param("http://127.0.0.1:7622", "127.0.0.1:7620", id="the-port-of-a-member-elsewhere"),
        pytest.param("null", "127.0.0.1:7620", id="sandboxed-page"),
    ],
)
def test_nobody_else_comes_in_because_of_them(origin: str, host: str) -> None:
    page = {"host": host, "origin": origin}
    assert why_refused(page, MEMBERS) is not None
    if host == "127.0.0.1:7620":
        assert cors_headers(page, MEMBERS) == []
