"""An overloaded web port refuses definitely, lets health checks in, and works for no caller who has left."""

from threading import get_ident

import pytest
import trio
from gateway.web_port import asked, request, served
from support.memory_service import MemoryLogService
from support.virtual_time import all_idle

from lanyinglog.format import json_payloads
from lanyinglog.gateway.routing import overload
from lanyinglog.gateway.storing.batch_store import BatchStore
from lanyinglog.net.admission import OPERATORS, AdmissionQueue

pytestmark = pytest.mark.trio


@pytest.fixture
def overloaded(monkeypatch):
    monkeypatch.setattr(AdmissionQueue, "submit", lambda _, source, socket, decide: decide(source == OPERATORS))


async def connected(address):
    await all_idle()  # from then on, the kernel holds a connection back until it has data
    return await trio.open_tcp_stream(*address)


@pytest.mark.parametrize("body", [b"x", bytes(20_000), bytes(900_000)], ids=len)
@pytest.mark.parametrize("is_kept", [False, True])
async def test_a_refusal_is_definite_and_says_when_to_retry(overloaded, body, is_kept):
    service = MemoryLogService()
    async with served(service) as address, await connected(address) as stream:
        if is_kept:
            await stream.send_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
        await stream.send_all(request("POST /v1/topics/a", body))
        response = b"".join([part async for part in stream])
    assert response.startswith(b"HTTP/1.1 503") and b"\r\nretry-after: 1\r\n" in response
    assert b'"error": "busy", "outcome": "definite"' in response
    assert service.last_seq == 0


async def test_an_operator_gets_in_and_an_event_source_gets_no_status_that_would_stop_it(overloaded):
    async with served(MemoryLogService()) as address, await connected(address) as stream:
        await stream.send_all(request("GET /v1/stream?filter=a", b"", "Accept: text/event-stream"))
        assert await stream.receive_some() == b""
        assert (await asked(address, request("GET /v1/status")))[0] == 200


@pytest.mark.parametrize(("callers", "left_waiting"), [(2, 2), (5, 1)])
async def test_writes_that_pile_up_are_cancelled_if_their_callers_have_left(monkeypatch, callers, left_waiting):
    waiting = trio.lowlevel.ParkingLot()
    monkeypatch.setattr(overload, "IN_PROGRESS_MIN", 3)
    monkeypatch.setattr(BatchStore, "store", lambda *_: waiting.park())
    async with served(MemoryLogService()) as address:
        streams = [await trio.open_tcp_stream(*address) for _ in range(callers)]
        for stream in streams:
            await stream.send_all(request("POST /v1/topics/a", b"x"))
        await all_idle()
        await trio.sleep(2 * overload.CHECK_S)
        assert len(waiting) == callers
        for stream in streams[1:]:
            await stream.aclose()
        await trio.sleep(3 * overload.CHECK_S)
        assert len(waiting) == left_waiting
        await streams[0].aclose()


@pytest.mark.parametrize(
    ("head", "hops", "source"),
    [
        ("X-Forwarded-For: 203.0.113.7", 1, "203.0.113.7"),
        ("x-forwarded-for: 192.0.2.1, 203.0.113.7", 1, "203.0.113.7"),
        ("X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 203.0.113.7", 1, "203.0.113.7"),
        ("X-Forwarded-For: 192.0.2.1, 203.0.113.7, 10.0.0.1", 2, "203.0.113.7"),
        ("X-Forwarded-For: 2001:db8::5", 2, "2001:db8::/64"),
        (f"Authorization: Bearer {'x' * 12_000}\r\nX-Forwarded-For: 203.0.113.7", 1, "203.0.113.7"),
        ("X-Forwarded-For: 203.0.113.7", 0, "127.0.0.1"),
        ("X-Forwarded-For: operators", 1, "127.0.0.1"),
        ("Accept: */*", 1, "127.0.0.1"),
    ],
    ids=lambda value: str(value)[:50],
)
async def test_a_request_waits_in_the_queue_of_the_address_that_a_trusted_proxy_gives(monkeypatch, head, hops, source):
    sources = []
    monkeypatch.setattr(AdmissionQueue, "submit", lambda _, of, socket, decide: (sources.append(of), decide(False)))
    port = served(MemoryLogService(), is_open=False, proxy_hops=hops)
    async with port as address, await connected(address) as stream:
        await stream.send_all(request("POST /v1/topics/a", b"\r\nX-Forwarded-For: 192.0.2.9\r\n", head))
        await stream.receive_some()
    assert sources == [source]


@pytest.mark.parametrize(
    ("line", "head", "form"),
    [
        ("POST /v1/messages", "Accept: */*", b'{"topic": "a", "payload": [%s]}'),
        ("POST /v1/messages", "Content-Type: application/x-ndjson", b'{"topic": "a", "payload": [%s]}\n'),
        ("POST /v1/groups/g/settle", "Accept: */*", b'{"messages": [{"topic": "a", "payload": [%s]}]}'),
    ],
)
@pytest.mark.parametrize(("prices", "is_in_loop"), [(10, True), (10_000, False)])
async def test_large_json_is_parsed_outside_the_event_loop(monkeypatch, line, head, form, prices, is_in_loop):
    threads, encode = set(), json_payloads.encode
    monkeypatch.setattr(json_payloads, "encode", lambda *given: (threads.add(get_ident()), encode(*given))[1])
    async with served(MemoryLogService()) as address:
        await asked(address, request(line, form % b",".join([b"1.10"] * prices), head))
    assert [thread == get_ident() for thread in threads] == [is_in_loop]
