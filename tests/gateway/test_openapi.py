"""The description of the web port is valid, each request is answered as it says, and the page for users agrees."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from gateway.web_port import Address, asked, request, served
from openapi_spec_validator import validate
from support.gateway.openapi import BODIES, DOCUMENT, _check, _request, _values
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog.access import authenticator
from lanyinglog.access.rights import ALL
from lanyinglog.gateway.http.responses import PROBLEM
from lanyinglog.gateway.server import ROUTES

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "http-api.md").read_text()
BODIES["Value"] = b"\xff"
BODIES |= dict.fromkeys(("RoomAddition", "RoomRemoval"), b'{"users": ["anna"]}')
"""A body for each schema."""
OPERATIONS = [
    pytest.param(path, method, operation, id=f"{method} {path}")
    for path, methods in DOCUMENT["paths"].items()
    for method, operation in methods.items()
]


def test_the_description_is_valid() -> None:
    validate(DOCUMENT)


def test_every_operation_has_an_id_of_its_own_that_can_name_a_method() -> None:
    paths = DOCUMENT["paths"]
    described = {f"{method.upper()} {path}": paths[path][method] for path in paths for method in paths[path]}
    assert described.keys() == {f"{route.method} {route.path}" for route in ROUTES if route.operation_id}
    ids = [operation["operationId"] for operation in described.values()]
    assert len({one.lower() for one in ids}) == len(ids)
    assert [one for one in ids if not re.fullmatch("[a-z]+([A-Z][a-z]+)*", one)] == []


def _objects(value: Any, pointer: str = "#") -> Iterator[tuple[str, dict[str, Any]]]:
    """Every JSON object in ``value``, at any depth, with the way to it."""
    if isinstance(value, dict):
        yield pointer, value
    if isinstance(value, dict | list):
        for key, child in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _objects(child, f"{pointer}/{key}")


def test_every_array_says_what_its_items_are() -> None:
    """JSON Schema does not demand it, but generators drop such a schema, and all that refer to it."""
    arrays = {
        pointer: schema
        for pointer, schema in _objects(DOCUMENT)
        if (kind := schema.get("type")) == "array" or (isinstance(kind, list) and "array" in kind)
    }
    assert "#/components/schemas/Cluster/properties/nodes" in arrays
    assert [pointer for pointer, schema in arrays.items() if "items" not in schema] == []


def test_the_manual_renames_each_schema_that_is_named_like_the_constructor_of_another() -> None:
    """Generated Go has a function NewX for each type X, and would not compile."""
    schemas = DOCUMENT["components"]["schemas"]
    page = (Path(__file__).parents[2] / "docs" / "any-backend.md").read_text()
    assert sorted(name for name in schemas if f"New{name}" in schemas) == re.findall(r"New(\w+)=", page)


async def _begins(address: Address, sent: bytes, kind: str) -> None:
    """A stream is no JSON, so its first line and content type must do."""
    async with await trio.open_tcp_stream(*address) as stream:
        await stream.send_all(sent)
        head = await stream.receive_some(4_096)
    assert b" 200 " in head and f"content-type: {kind}".encode() in head.lower()


@pytest.mark.trio
@pytest.mark.parametrize(
    ("path", "method", "operation"), [one for one in OPERATIONS if not re.search("/v1/(push|request)/", one.id)]
)
async def test_each_request_is_answered_as_described(path: str, method: str, operation: Any, monkeypatch) -> None:
    """The routes of push need tokens and a pusher. `push_port` makes this check for them. A request needs
    a responder, which `test_everyday` has.
    """
    monkeypatch.setattr(authenticator, "OPEN", ALL)
    bodies = operation.get("requestBody", {"content": {"": None}})["content"]
    gives = operation["responses"]["200"]["content"]
    service = MemoryLogService()
    service.led = MemoryLease()
    async with served(service) as address:
        service.leader_client = service.client  # presence needs the leader's relay
        for _ in range(2):
            await asked(address, request("POST /v1/topics/a", b"x"))
        await asked(address, request("PUT /v1/tables/t/42", b"x"))
        fetched = (await asked(address, request("POST /v1/groups/g/fetch?filter=a&backoff=1s,1m")))[1]["messages"]
        expected_text = json.dumps({"ack": [one["delivery"] for one in fetched]}).encode()
        for taken, described in bodies.items():
            body = BODIES[described["schema"]["$ref"].rpartition("/")[2]] or expected_text if described else b""
            sent = _request(path, method, operation, _values(path), taken, body)
            if "text/event-stream" in gives:
                for kind in gives:
                    await _begins(address, sent.replace(b"\r\n", b"\r\nAccept: %s\r\n" % kind.encode(), 1), kind)
                continue
            status, answer = await asked(address, sent)
            assert status == 200, answer
            _check(answer, gives["application/json"])


@pytest.mark.trio
@pytest.mark.parametrize(("path", "method", "operation"), OPERATIONS)
async def test_values_that_the_description_excludes_are_refused(
    path: str, method: str, operation: Any, monkeypatch
) -> None:
    monkeypatch.setattr(authenticator, "OPEN", ALL)
    async with served(MemoryLogService()) as address:
        for parameter in operation.get("parameters", ()):
            schema = parameter["schema"].get("items", parameter["schema"])
            wrong = [str(schema[bound] + step) for bound, step in (("minimum", -1), ("maximum", 1)) if bound in schema]
            wrong += ["a..b"] * ("pattern" in schema) + ["a" * (schema.get("maxLength", 0) + 1)] * (
                "maxLength" in schema
            )
            for value in wrong:
                sent = _request(path, method, operation, _values(path) | {parameter["name"]: value})
                status, answer = await asked(address, sent)
                assert status == 400, (parameter["name"], value)
                _check(answer, operation["responses"]["400"]["content"][PROBLEM])


@pytest.mark.trio
async def test_an_address_that_is_too_long_is_refused_as_described() -> None:
    async with served(MemoryLogService()) as address:
        status, answer = await asked(address, request(f"GET /v1/messages?{'filter=a&' * 3_000}"))
    _check(answer, DOCUMENT["paths"]["/v1/messages"]["get"]["responses"][str(status)]["content"][PROBLEM])


def test_the_page_has_every_status() -> None:
    statuses = {status for one in OPERATIONS for status in one.values[2]["responses"]} - {"200"}  # type: ignore[index]
    assert statuses <= set(re.findall(r"\b[45]\d\d\b", PAGE[PAGE.index("| status |") :]))


def test_each_object_says_what_it_may_contain() -> None:
    """Otherwise openapi-typescript allows only an empty one. `web/in_build_tools.py` tries that tool itself."""
    schemas: list[dict[str, Any]] = []
    json.loads(json.dumps(DOCUMENT), object_hook=lambda one: schemas.append(one) or one)
    contents = {"properties", "additionalProperties", "patternProperties"}
    assert [one for one in schemas if one.get("type") == "object" and not contents & one.keys()] == []
