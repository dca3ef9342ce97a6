"""Bodies in gzip are stored as what they stand for, and none can cost a node more than it could send as it is."""

from __future__ import annotations

import json
import random
from gzip import compress

import pytest
from gateway.web_port import asked, request, served
from support.memory_service import MemoryLogService

from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.gateway.http.gunzip import FREE_BYTES, PIECE_BYTES, Gunzip

GZIP = "Content-Encoding: gzip"
NDJSON = "Content-Type: application/x-ndjson"


def _line(payload: str) -> bytes:
    return json.dumps({"topic": "a", "payload": payload}).encode() + b"\n"


@pytest.mark.trio
@pytest.mark.parametrize(
    ("sent", "payloads"),
    [
        pytest.param(request("POST /v1/topics/a", compress(b"x"), GZIP), ["x"], id="payload"),
        pytest.param(request("POST /v1/topics/a", compress(b"x") + compress(b"y"), GZIP), ["xy"], id="joined"),
        pytest.param(request("POST /v1/topics/a", b"", GZIP), [""], id="empty"),
        pytest.param(request("POST /v1/topics/a", b"x", "Content-Encoding: identity"), ["x"], id="identity"),
        pytest.param(request("POST /v1/messages", compress(_line("x")), "Content-Encoding: X-GZip"), ["x"], id="json"),
        pytest.param(
            request("POST /v1/messages", compress(_line("x") * 2 + _line("y")), GZIP, NDJSON),
            ["x", "x", "y"],
            id="lines",
        ),
    ],
)
async def test_what_comes_out_is_stored(sent: bytes, payloads: list[str]) -> None:
    async with served(MemoryLogService()) as address:
        assert (await asked(address, sent))[0] == 200
        page = (await asked(address, request("GET /v1/messages")))[1]
    assert [row["payload"] for row in page["messages"]] == payloads


@pytest.mark.trio
@pytest.mark.parametrize(
    ("sent", "status", "expected_text"),
    [
        pytest.param(
            request("POST /v1/topics/a", b"x", "Content-Encoding: br"), 415, "must be gzip or absent", id="br"
        ),
        pytest.param(request("POST /v1/do/log_info", b"x", "Content-Encoding: br"), 415, "not br", id="operation"),
        pytest.param(request("POST /v1/topics/a", b"plain", GZIP), 400, "is not valid gzip", id="plain"),
        pytest.param(request("POST /v1/topics/a", compress(b"x")[:-1], GZIP), 400, "is truncated", id="cut-off"),
        pytest.param(
            request("POST /v1/topics/a", compress(bytes(MESSAGE_BYTES_MAX + 1)), GZIP), 413, "at most", id="too-large"
        ),
        pytest.param(
            request("POST /v1/messages", compress(b"\n" * 4 * FREE_BYTES), GZIP, NDJSON), 413, "200 times", id="bomb"
        ),
    ],
)
async def test_what_can_not_be_unfolded_changes_nothing(sent: bytes, status: int, expected_text: str) -> None:
    service = MemoryLogService()
    async with served(service) as address:
        found, document = await asked(address, sent)
    assert (found, document["outcome"], service.last_seq) == (status, "definite", 0)
    assert expected_text in document["detail"]


def test_it_comes_in_small_pieces_however_it_is_cut() -> None:
    rng = random.Random(7)
    whole = b"".join(bytes([rng.randrange(256)]) * rng.randrange(1, 200_000) for _ in range(40))
    sent = compress(whole[:1_000_000]) + compress(b"") + compress(whole[1_000_000:])
    gunzip, found = Gunzip(), b""
    while sent:
        size = rng.choice((1, 10, 5_000))
        gunzip.feed(sent[:size])
        sent = sent[size:]
        while not gunzip.is_hungry:
            piece = gunzip.piece()
            assert len(piece) <= PIECE_BYTES
            found += piece
    gunzip.end()
    assert found == whole
