"""A URL is decoded once, and one whose text shows a user's lost escapes is refused with the right spelling."""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import quote, quote_plus

import pytest
from gateway.web_port import Address, asked, request, served
from support.memory_service import MemoryLease, MemoryLogService

from lanyinglog import topic_token
from lanyinglog.access.tokens import new_key, sign
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access

pytestmark = pytest.mark.trio
USERS = [
    "anna.b",
    "anna@shop.example",
    "a.b+c@shop.example",
    "a b",
    "a*",
]
PRIVATE, PUBLIC = new_key()


async def _service(**filters: list[str]) -> MemoryLogService:
    service = MemoryLogService()
    service.led = MemoryLease()
    if filters:
        await service.commit(KIND_ACCESS, encode_access("set", "web", {"public": PUBLIC, **filters}))
    return service


def _bearer(user: str) -> str:
    return f"Authorization: Bearer {sign(PRIVATE, key='web', cluster='twin', user=user, life_s=60)}"


async def _corrected(address: Address, line: str, written: str, body: bytes = b"", *headers: str) -> tuple[int, Any]:
    """Sends ``written``, which must be refused, and then the spelling that the error gives."""
    status, document = await asked(address, request(line.format(written), body, *headers))
    assert status == 400, (line, document)
    right = re.search(r"write (\S+)", document["detail"])
    assert right is not None, document
    return await asked(address, request(line.format(right[1]), body, *headers))


async def _topics(service: MemoryLogService) -> list[str]:
    return [row["topic"] for row in (await service.topics())["rows"]]


@pytest.mark.parametrize("user", USERS)
async def test_a_pasted_topic_token_is_refused_with_a_spelling_that_works(user: str) -> None:
    service = await _service(subscribe=["user.{sub}.>"], groups=["jobs-{sub}"])
    token, own = topic_token(user), _bearer(user)
    topic, everything = f"user.{token}.inbox", f"user.{token}.%3E"
    async with served(service) as address:
        assert (await _corrected(address, "POST /v1/topics/{}", topic, b"hello"))[0] == 200
        assert await _topics(service) == [topic]
        for path in ("/v1/messages", "/v1/latest"):
            _, page = await _corrected(address, f"GET {path}?filter={{}}", everything, b"", own)
            assert [one["topic"] for one in page["messages"]] == [topic]
        service.leader_client = service.client  # presence needs the leader's relay
        assert (await _corrected(address, "GET /v1/present?filter={}", topic, b"", own))[0] == 200
        assert (await asked(address, request(f"GET /v1/stream?filter={everything}", b"", own)))[0] == 400
        assert (await asked(address, request(f"GET /v1/topics?after={quote(topic)}")))[1]["rows"] == []
        _, from_prefix = await asked(address, request("GET /v1/topics?after=user.%24%F4%8F%BF%BF"))
        assert [row["topic"] for row in from_prefix["rows"]] == [topic]
        group = f"/v1/groups/jobs-{quote(token)}"
        assert (await asked(address, request(f"POST {group}/fetch?filter={topic}", b"", own)))[0] == 400
        (job,) = (await asked(address, request(f"POST {group}/fetch?filter={quote(topic)}", b"", own)))[1]["messages"]
        assert job["topic"] == topic


@pytest.mark.parametrize("user", ["anna.b", "anna@shop.example", "a b", "*", ">"])
async def test_a_name_with_a_dot_or_an_invalid_character_is_noticed_without_any_key(user: str) -> None:
    service, topic = await _service(), f"user.{topic_token(user)}.inbox"
    async with served(service) as address:
        await _corrected(address, "POST /v1/topics/{}", topic)
    assert await _topics(service) == [topic]


@pytest.mark.parametrize(
    "written",
    [
        pytest.param("user.anna.b%40shop.example.inbox", id="as-requests-sends-it"),
        pytest.param("user.anna%40shop.example.inbox", id="as-quote-writes-the-name"),
    ],
)
async def test_a_publish_to_an_e_mail_address_whose_dots_are_not_escaped_is_refused(written: str) -> None:
    service = await _service()
    async with served(service) as address:
        status, document = await asked(address, request(f"POST /v1/topics/{written}"))
    assert status == 400 and "a%252Eb%2540shop%252Eexample" in document["detail"]
    assert await _topics(service) == []


@pytest.mark.parametrize(
    ("written", "topic"),
    [
        ("menu.caf%C3%A9", "menu.café"),
        ("mail.anna@shop.example", "mail.anna@shop.example"),
        ("orders%2Eeu", "orders.eu"),
        ("user%2Eanna%252Eb%2Einbox", "user.anna%2Eb.inbox"),
        ("user.anna.caf%C3%A9", "user.anna.café"),
        ("user.anna.a+b/c", "user.anna.a+b/c"),
        ("user.caf%C3%A9.inbox", "user.café.inbox"),
    ],
)
async def test_a_correct_url_keeps_its_meaning(written: str, topic: str) -> None:
    service = await _service(subscribe=["user.{sub}.>"])
    async with served(service) as address:
        assert (await asked(address, request(f"POST /v1/topics/{written}?key=a%2Eb.c%252E")))[0] == 200
        _, page = await asked(address, request(f"GET /v1/messages?filter={quote_plus(topic)}"))
    assert [(one["topic"], one["key"]) for one in page["messages"]] == [(topic, "a.b.c%2E")]


async def test_a_plus_in_a_query_is_named_as_the_cause_of_the_space() -> None:
    async with served(await _service()) as address:
        status, document = await asked(address, request("GET /v1/messages?filter=a+b"))
    assert status == 400 and "write %2B" in document["detail"]


async def test_a_topic_that_only_its_escapes_make_too_long_says_so() -> None:
    async with served(await _service()) as address:
        status, refusal = await asked(address, request(f"POST /v1/topics/{quote(topic_token('级' * 30))}", b"hello"))
        assert status == 400 and "90 without the escapes" in refusal["detail"]
