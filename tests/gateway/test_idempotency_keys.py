"""A request that repeats an ``Idempotency-Key`` is a duplicate or an error, and an import can be completed."""

import json
from itertools import permutations

import pytest
from gateway.push_port import PUBLIC, bearer, push_port
from gateway.web_port import asked, request, served
from hypothesis import given, settings
from hypothesis import strategies as st
from support.memory_service import MemoryLogService

from lanyinglog.format.levels import ALIASES_SINCE
from lanyinglog.gateway.writes import idempotent
from lanyinglog.machine.commands import KIND_ACCESS
from lanyinglog.machine.tokens.access import encode_access

pytestmark = pytest.mark.trio
NAMES = ("Idempotency-Key", "X-Idempotency-Key")


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch):
    monkeypatch.setattr(idempotent, "BATCH_MESSAGES", 4)


async def upload(address, payloads):
    body = "".join(json.dumps({"topic": "a", "payload": str(payload)}) + "\n" for payload in payloads)
    headers = "Content-Type: application/x-ndjson", "Idempotency-Key: dump"
    return await asked(address, request("POST /v1/messages", body.encode(), *headers))


async def stored(address):
    return [int(one["payload"]) for one in (await asked(address, request("GET /v1/messages")))[1]["messages"]]


@pytest.mark.parametrize("first", NAMES)
@pytest.mark.parametrize("second", NAMES)
async def test_another_body_is_refused_under_either_name_of_the_header(first, second):
    async with served(MemoryLogService()) as address:
        await asked(address, request("POST /v1/topics/a", b"1", f"{first}: order-1"))
        assert (await asked(address, request("POST /v1/topics/a", b"1", f"{second}: order-1")))[1]["duplicate"]
        status, problem = await asked(address, request("POST /v1/topics/a", b"2", f"{second}: order-1"))
        assert (status, problem["error"], problem["outcome"]) == (422, "key_reused", "definite")
        assert problem["hint"] == "1:1" and await stored(address) == [1]


async def test_the_other_name_counts_only_without_the_real_header():
    async with served(MemoryLogService()) as address:
        for attempt in range(2):
            headers = "Idempotency-Key: order-1", f"X-Idempotency-Key: {attempt}", "X-Idempotency-Key: more"
            status, answer = await asked(address, request("POST /v1/topics/a", b"1", *headers))
            assert (status, answer["duplicate"]) == (200, bool(attempt))


async def test_the_other_name_is_ignored_where_no_key_is_taken():
    async with served(MemoryLogService()) as address:
        headers = "X-Idempotency-Key: a", "X-Idempotency-Key: b"
        status, _ = await asked(address, request("POST /v1/request/a?timeout=0.1", b"1", *headers))
        assert status == 504 and await stored(address) == [1]


@pytest.mark.parametrize(
    "headers",
    [
        ["Idempotency-Key: a", "Idempotency-Key: b"],
        ["X-Idempotency-Key: a", "X-Idempotency-Key: b"],
        ['Idempotency-Key: ""'],
        ["X-Idempotency-Key: " + "k" * 256],
        ["Idempotency-Key: %FF", "Lanyinglog-Key-Encoding: percent"],
        ["Idempotency-Key: a", "Lanyinglog-Key-Encoding: base64"],
    ],
)
async def test_an_invalid_or_ambiguous_key_is_refused(headers):
    async with served(MemoryLogService()) as address:
        status, _ = await asked(address, request("POST /v1/topics/a", b"1", *headers))
        assert status == 400 and await stored(address) == []


@pytest.mark.parametrize(
    ("text", "headers"),
    [
        ("order 1", ["Idempotency-Key: order 1"]),
        ("order 1", ['Idempotency-Key: "order 1"']),
        ('a"b\\', [r'Idempotency-Key: "a\"b\\"']),
        ('"a', ['Idempotency-Key: "a']),
        ("50%25", ["Idempotency-Key: 50%25"]),
        ("订单", ["Idempotency-Key: 订单"]),
        ('"订 1"', ['Idempotency-Key: "%E8%AE%A2%201"', "Lanyinglog-Key-Encoding: percent"]),
    ],
)
async def test_a_key_is_the_same_over_http_and_tcp(text, headers):
    async with push_port(is_open=True) as port:
        await asked(port.address, request("POST /v1/topics/a", b"1", *headers))
        assert (await port.client.publish_once(text, [("a", b"1")])).duplicate


async def test_a_key_is_the_same_in_json_and_in_ndjson():
    async with served(MemoryLogService()) as address:
        body = json.dumps([{"topic": "a", "payload": str(payload)} for payload in range(3)]).encode()
        await asked(address, request("POST /v1/messages", body, "Idempotency-Key: dump"))
        assert (await upload(address, range(3)))[0] == 200
        assert (await upload(address, [7]))[0] == 422
        assert await stored(address) == [0, 1, 2]


async def test_backends_share_their_keys_and_each_end_user_has_their_own():
    async with push_port() as port:
        for key in ("shop-1", "shop-2", "app-1", "app-2"):
            rights = {"public": PUBLIC, "publish": ("$push.notify",), "backend": key.startswith("shop")}
            await port.service.commit(KIND_ACCESS, encode_access("set", key, rights))
        ids = []
        for user, key in [("a", "shop-1"), ("b", "shop-2"), ("anna", "app-1"), ("anna", "app-2"), ("ben", "app-1")]:
            answer = await port.ok("POST notify", {"user": "u", "title": "Hi"}, "Idempotency-Key: k", bearer(user, key))
            ids.append(answer["id"])
        assert [ids.index(id) for id in ids] == [0, 0, 2, 2, 4]


@pytest.mark.parametrize("first_level", [ALIASES_SINCE - 1, ALIASES_SINCE])
@pytest.mark.parametrize("second_level", [ALIASES_SINCE - 1, ALIASES_SINCE])
async def test_an_import_whose_large_line_was_shortened_stores_no_line_twice(monkeypatch, first_level, second_level):
    monkeypatch.setattr(idempotent, "BATCH_BYTES", 10)
    service = MemoryLogService()
    async with served(service) as address:
        service.level = first_level
        await upload(address, [1, 10**20, 3])
        service.level = second_level
        status, problem = await upload(address, [1, 2, 3])
        assert (status, problem["error"]) == (422, "key_reused")
        assert problem["detail"].startswith("an upload with this Idempotency-Key is already stored")
        assert await stored(address) == [1, 10**20, 3]


@pytest.mark.parametrize(("first_level", "second_level"), list(permutations([ALIASES_SINCE - 1, ALIASES_SINCE])))
async def test_an_import_is_completed_across_the_upgrade(first_level, second_level):
    """The lower level also stands for an old edge, which sends no alias."""
    service = MemoryLogService()
    async with served(service) as address:
        service.level = first_level
        await upload(address, range(5))
        service.level = second_level
        for _ in range(2):
            assert (await upload(address, range(11)))[0] == 200
        assert await stored(address) == list(range(11))


@settings(max_examples=25, deadline=None)
@given(cuts=st.lists(st.integers(1, 10), max_size=4))
async def test_an_import_that_was_cut_off_anywhere_completes_with_each_line_once(cuts):
    async with served(MemoryLogService()) as address:
        for cut in cuts:
            await upload(address, range(cut))
        for _ in range(2):
            status, answer = await upload(address, range(10))
            assert (status, answer["acknowledged"], answer["first_seq"], answer["last_seq"]) == (200, 10, 1, 10)
        assert await stored(address) == list(range(10))


@pytest.mark.parametrize(
    "changed", [[0, 99, 2, 3, 4, 5, 6], [0, 1, 2, 3, 4, 99, 6], [0, 1, 2, 3, 99, 4, 5], [0, 1, 2, 3, 5, 6, 7]]
)
async def test_an_import_with_a_changed_line_is_refused_and_can_still_be_completed(changed):
    async with served(MemoryLogService()) as address:
        await upload(address, range(6))
        status, problem = await upload(address, changed)
        assert (status, problem["error"]) == (422, "key_reused")
        assert await stored(address) == list(range(6))
        await upload(address, range(9))
        assert await stored(address) == list(range(9))
