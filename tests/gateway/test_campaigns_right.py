"""A key with ``--campaigns`` allows what the console does. Everywhere else it equals a key without any right."""

import re
import time
from pathlib import Path

import pytest
from gateway.push_port import PUBLIC, bearer, push_port
from gateway.web_port import asked, request
from support.gateway.openapi import BODIES, DOCUMENT, _request, _values

import lanyinglog
from lanyinglog.access.certificates import check_rule
from lanyinglog.access.rights import Rights, Token
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.machine.tokens.key import Key
from lanyinglog.wire.operations import OPERATIONS, Right

OF_THE_CONSOLE = {
    *(f"GET {path}" for path in ("categories", "templates", "templates/{template}", "providers", "findings", "user")),
    *(f"GET {path}" for path in ("audiences", "audiences/{audience}", "broadcasts", "broadcasts/{id}", "why/{id}")),
    *(f"POST broadcasts/{{id}}/{verb}" for verb in ("pause", "resume", "cancel")),
    "POST broadcasts",
    "POST test",
}


async def _status(port, sent, key):
    return (await asked(port.address, sent.replace(b"\r\n", b"\r\n%s\r\n" % bearer("anna", key).encode(), 1)))[0]


@pytest.mark.trio
async def test_it_opens_the_routes_of_the_console_and_no_other():
    opened = set()
    async with push_port() as port:
        for path, methods in DOCUMENT["paths"].items():
            for method, operation in methods.items():
                kind, content = next(iter(operation.get("requestBody", {"content": {"": None}})["content"].items()))
                body = BODIES.get(content["schema"]["$ref"].rpartition("/")[2], b"{}") if content else b""
                values = _values(path) | {"min_seq": "0"}  # The log is empty, so a read would wait for seq 1.
                sent = _request(path, method, operation, values, kind, body)
                without, given = [await _status(port, sent, key) for key in ("nothing", "campaigns")]
                if without != given:
                    assert (without, given in (200, 400, 404, 409)) == (403, True), (method, path, given)
                    opened.add(f"{method.upper()} {path.removeprefix('/v1/push/')}")
    assert opened == OF_THE_CONSOLE


@pytest.mark.trio
async def test_it_opens_no_operation():
    async with push_port() as port:
        for verb, operation in OPERATIONS.items():
            sent = request(f"POST /v1/do/{verb}", b"{}")
            without, given = [await _status(port, sent, key) for key in ("nothing", "campaigns")]
            assert without == given and (given == 403 or operation.right not in (Right.WATCH, Right.ADMIN)), verb


def test_nothing_outside_the_routes_of_push_asks_for_it():
    """So it means nothing to frames and MQTT, whose checks see the rights of a key without it."""
    token = Token("key", "anna", 0, 1)
    assert _fields(Rights.of(token, Key(PUBLIC, campaigns=True))) ^ _fields(Rights.of(token, Key(PUBLIC))) == {
        ("campaigns", "True"),
        ("campaigns", "False"),
    }
    package = Path(lanyinglog.__file__).parent
    readers = [file for file in package.rglob("*.py") if re.search(r"rights\.(check_)?campaigns", file.read_text())]
    outside = {file.relative_to(package).as_posix() for file in readers if file.parent != package / "gateway" / "push"}
    assert outside == {"gateway/routing/route_rules.py", "gateway/reads/sse.py", "cli/commands/key_test.py"}


def _fields(rights):
    return {(name, repr(getattr(rights, name))) for name in Rights.__dataclass_fields__}


@pytest.mark.trio
async def test_a_broadcast_is_sent_shown_with_its_content_and_cancelled():
    anna = bearer("anna", "campaigns")
    async with push_port() as port:
        await port.client.audiences.add("shoppers", ["bob"])
        id = (await port.ok("POST broadcasts", {"audience": "shoppers", "title": "Sale"}, anna))["id"]
        assert (await port.ok(f"GET broadcasts/{id}", None, anna))["content"][0]["title"] == "Sale"
        assert (await port.ok(f"POST broadcasts/{id}/cancel", None, anna))["state"] == "cancelled"
        assert all(not finding["ok"] for finding in (await port.ok("GET findings", None, anna))["findings"])


@pytest.mark.trio
async def test_its_token_is_not_read_only_so_it_is_refused_in_a_url():
    async with push_port() as port:
        await port.service.commit(
            KIND_ACCESS, encode_access("set", "both", {"public": PUBLIC, "campaigns": True, "subscribe": ("a",)})
        )
        token = bearer("anna", "both").rpartition(" ")[2]
        status, problem = await asked(port.address, request(f"GET /v1/stream?filter=a&token={token}"))
    assert status == 403 and "read-only" in problem["detail"]


@pytest.mark.parametrize("rule", ["anyone", "cert:till"])
def test_a_rule_cannot_have_it(rule):
    with pytest.raises(lanyinglog.BadRequest, match="give --campaigns to a signing key"):
        check_rule(rule, {"campaigns": True})


@pytest.mark.trio
async def test_the_content_of_a_personal_notification_needs_admin():
    content = {"title": "493817", "body": "493817", "url": "/493817", "data": {"code": 493817}, "collapse": "c493817"}
    personal, broadcast = (lanyinglog.notification_id(time.time_ns() + later) for later in (0, 1))
    async with push_port() as port:
        await port.client.table("push.members").put("shoppers.bob", {})
        await port.client.table("push.inbox").put(f"bob.{personal}", content | {"category": "login"})
        await port.client.table("push.inbox").put(f"@shoppers.{broadcast}", {"title": "Sale"})
        staff, admin = [await port.ok("GET user?user=bob", None, bearer("anna", key)) for key in ("campaigns", "admin")]
    hidden, shown = staff["notifications"]
    assert hidden.keys() == {"id", "created", "category", "read", "broadcast"} and shown["title"] == "Sale"
    assert admin["notifications"] == [hidden | content, shown]
