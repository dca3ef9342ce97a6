"""What a session does for a client on a slow link: small pushes, and batches that arrive in parts."""

from __future__ import annotations

import random

import pytest
from session.harness import PLENTY, Client, batch, fill, open_sessions
from support.encoded_runs import OutgoingMessage, encode_run
from support.memory_service import MemoryLogService

from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import Message, decode_run, encode_batch
from lanyinglog.format.compression import CODEC_LZ4, CODEC_NONE, CODEC_ZSTD
from lanyinglog.session import uploads
from lanyinglog.session.uploads import Uploads
from lanyinglog.wire.parts import PartReceived, PublishPart
from lanyinglog.wire.replies import Acked, Push, Subscribed
from lanyinglog.wire.requests import Origin, Start, Subscribe

pytestmark = pytest.mark.trio
SMALL = 4_096


async def pushes_until(client: Client, seq: int, *, start: int = 1) -> list[Push]:
    await client.ask(Subscribe((">",), Start(Origin.SEQ, start), PLENTY, PLENTY, push_bytes=SMALL), 7, Subscribed)
    pushes = [await client.expect(Push, 7)]
    while pushes[-1].through < seq:
        pushes.append(await client.expect(Push, 7))
        assert pushes[-1].prev == pushes[-2].through
    return pushes


def messages_in(pushes: list[Push]) -> list[Message]:
    items = (item for push in pushes for item in push.items)
    return [one for item in items for one in decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp)]


@pytest.mark.parametrize("compression", [CODEC_NONE, CODEC_ZSTD, CODEC_LZ4])
async def test_a_large_run_comes_in_small_pushes_from_the_seq_that_was_asked_for(compression: int) -> None:
    rng = random.Random(1)
    sent = [OutgoingMessage(rng.randbytes(100) * 2, b"k%d" % n, {"n": str(n)} if n % 2 else {}) for n in range(2_000)]
    service = MemoryLogService()
    fill(service, [encode_batch(bytes(16), 1, [encode_run("t", sent, compression=compression)])])
    async with open_sessions(service) as at:
        pushes = await pushes_until(await at.client(), 2_000, start=501)
    got, carried = messages_in(pushes), 0
    assert [(one.payload, one.key, one.headers) for one in got] == [(m.payload, m.key, m.headers) for m in sent[500:]]
    assert [one.seq for one in got] == list(range(501, 2_001))
    assert len({one.timestamp - one.seq for one in got}) == 1
    for push in pushes:
        assert push.body_bytes <= 2 * max(SMALL, carried // 8)
        carried += push.body_bytes


async def test_pushes_grow_to_whole_runs_and_a_large_message_comes_alone() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, size=50_000), *(batch(n, size=1_000, count=500) for n in range(2, 14))])
    async with open_sessions(service) as at:
        pushes = await pushes_until(await at.client(), service.last_seq)
    assert [push.messages for push in (pushes[0], pushes[-1])] == [1, 500]
    assert pushes[1].messages < 10 and len(messages_in(pushes)) == service.last_seq


async def test_a_batch_in_parts_continues_on_the_next_connection_and_is_stored_once() -> None:
    encoded = batch(1, size=1_000, count=10)

    def part(start: int, stop: int) -> PublishPart:
        return PublishPart("mine", start, len(encoded), encoded[start:stop])

    async with open_sessions() as at:
        first, second = await at.client(), await at.client()
        assert await first.ask(part(0, 4_000), 1, PartReceived) == PartReceived(4_000)
        await first.stream.aclose()
        for request, misplaced in enumerate((part(0, 0), part(0, 4_000), part(5_000, 6_000)), 1):
            assert await second.ask(misplaced, request, PartReceived) == PartReceived(4_000)
        acked = await second.ask(part(4_000, len(encoded)), 4, Acked)
        assert (acked.count, acked.duplicate) == (10, False)
        assert (await second.ask(part(0, len(encoded)), 5, Acked)).duplicate
        await second.send(PublishPart("damaged", 0, 5, b"wrong"), 6)
        await second.expect_error("bad_batch", 6)


async def test_the_owner_who_holds_most_loses_an_upload() -> None:
    held = Uploads()
    assert held.add("anna", PublishPart("one", 0, 9, b"abc"), 0.0) == 3
    for number in range(2 * uploads.UPLOADS_MAX):
        held.add("bob", PublishPart(str(number), 0, 9, b"x"), 1.0)
    assert held.add("bob", PublishPart("0", 0, 9), 1.0) == 0
    assert held.add("bob", PublishPart("one", 3, 9, b"forged"), 1.0) == 0
    assert held.add("anna", PublishPart("one", 3, 9, b"defghi"), 2.0) == b"abcdefghi"


async def test_an_idle_upload_is_dropped_and_no_part_ends_beyond_its_batch() -> None:
    held = Uploads()
    held.add("anna", PublishPart("one", 0, 9, b"abc"), 0.0)
    assert held.add("anna", PublishPart("one", 0, 9), uploads.IDLE_S_MAX + 1) == 0
    with pytest.raises(BadRequest, match="exceeds its batch"):
        held.add("anna", PublishPart("one", 0, 2, b"abc"), 0.0)
