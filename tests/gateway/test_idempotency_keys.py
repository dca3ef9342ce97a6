"""A request that repeats an ``Idempotency-Key`` is a duplicate or an error, and an import can be completed."""

import json

import pytest
from gateway.web_port import asked, request, served
from hypothesis import given, settings
from hypothesis import strategies as st
from support.memory_service import MemoryLogService

from lanyinglog.gateway.writes import idempotent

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


async def test_two_different_keys_in_one_request_are_refused():
    async with served(MemoryLogService()) as address:
        status, _ = await asked(address, request("POST /v1/topics/a", b"1", *(f"{name}: {name}" for name in NAMES)))
        assert status == 400 and await stored(address) == []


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
