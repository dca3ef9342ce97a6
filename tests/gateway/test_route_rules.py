"""Each route admits exactly the kinds of caller that its rule names."""

import json

import pytest
import trio
from gateway.push_port import PUBLIC, bearer, push_port
from support.gateway.openapi import BODIES, _request, _values

from lanyinglog.gateway.endpoints.groups import _name
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.server import ROUTES
from lanyinglog.machine.commands import KIND_ACCESS, KIND_GROUP
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.tokens.access import encode_access
from lanyinglog.wire.fetch import MARK_MIN

TABLES = dict.fromkeys(("table_read", "table_write"), (">", "push.rooms"))
MORE_KEYS = {
    "watch": {"watch": True},
    "names": {**TABLES, "publish": (">", "$push.notify"), "subscribe": (">",), "groups": (">",), "delete": (">",)},
}
TOKENS = {"nothing", "web", "campaigns", "admin", *MORE_KEYS}
STRANGERS = {
    "no token": "Accept: */*",
    "bad token": "Authorization: Bearer x",
    "bad secret": "Authorization: Device anna.x",
}
OPEN = "no token, with web_open"
ALLOWED = {
    Rule.PUBLIC: {*TOKENS, *STRANGERS, OPEN},
    Rule.ADMITTED: {*TOKENS, OPEN},
    Rule.BY_NAME: {"names", OPEN},
    Rule.WRITER: {"names", OPEN},
    Rule.WATCH: {"watch", "admin", OPEN},
    Rule.MONITOR: {"watch", "admin", OPEN},
    Rule.ADMIN: {"admin"},
    Rule.OPERATOR: {"admin", OPEN},
    Rule.CAMPAIGNS: {"campaigns", "admin", OPEN},
    Rule.CAMPAIGNS_OR_WATCH: {"campaigns", "watch", "admin", OPEN},
    Rule.CAMPAIGNS_WATCH_OR_PUSH: {"campaigns", "watch", "web", "admin", OPEN},
    Rule.PUSH: {"web"},
    Rule.PUSH_OR_DEVICE: {"web"},
}
OF_NAMED = {"/v1/do/{verb}": Rule.WATCH, "/v1/push/why/{id}": Rule.CAMPAIGNS}
"""The requests below name the operation log_info, and a user."""


async def _is_admitted(port, route, header):
    kind, schema = next(iter(route.takes.items()), ("", ""))
    parameters = {"parameters": [{"name": one.name, "in": one.location} for one in route.parameters]}
    values = _values(route.path) | {"timeout": "0.1", "wait": "0"} if route.gives else {}
    values.pop("after", None)  # its form differs between routes
    if route.path == "/v1/fate":
        values = {"seq": "1000000"}  # a filter would need a further right
    body = (BODIES | {"": b"", "Words": json.dumps({"ack": [_name("main", "g", 1, MARK_MIN)]}).encode()}).get(
        schema, b"{}"
    )
    sent = _request(route.path, route.method, parameters, values, kind, body)
    async with await trio.open_tcp_stream(*port.address) as stream:
        await stream.send_all(sent.replace(b"\r\n", f"\r\n{header}\r\n".encode(), 1))
        return (await stream.receive_some()).split()[1] not in (b"401", b"403")


@pytest.mark.trio
@pytest.mark.parametrize("caller", sorted(ALLOWED[Rule.PUBLIC]))
async def test_a_caller_is_admitted_where_the_rule_says_so(caller):
    header = bearer("anna", caller) if caller in TOKENS else STRANGERS.get(caller, STRANGERS["no token"])
    async with push_port(is_open=caller == OPEN) as port:
        port.service.leader_client = port.service.client  # presence needs the leader's relay
        for name, rights in MORE_KEYS.items():
            await port.service.commit(KIND_ACCESS, encode_access("set", name, {"public": PUBLIC, **rights}))
        await port.service.commit(KIND_GROUP, encode_change("create", "g", {"filters": ["a"]}, 1))
        admitted = {(one.method, one.path) for one in ROUTES if await _is_admitted(port, one, header)}
    assert admitted == {(one.method, one.path) for one in ROUTES if caller in ALLOWED[OF_NAMED.get(one.path, one.rule)]}


def test_no_route_of_the_api_is_public():
    assert not [one.path for one in ROUTES if one.rule is Rule.PUBLIC and (one.path.startswith("/v1") or one.takes)]
