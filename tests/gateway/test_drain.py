"""A process that stops answers every request that it has accepted, and lets streams and long polls resume elsewhere."""

import json
import socket

import pytest
import trio
from gateway.web_port import Stream, asked, request, served
from support.memory_service import MemoryLease, MemoryLogService
from support.virtual_time import all_idle

from lanyinglog.gateway.storing.batch_store import BatchStore
from lanyinglog.net import drain as limits
from lanyinglog.net.drain import Drain

pytestmark = pytest.mark.trio


@pytest.fixture
def service():
    found = MemoryLogService()
    found.led = MemoryLease()
    return found


async def stopped_during(service, sent):
    """The status and text of the response to ``sent``, whether that is whole, and how long the stop took."""
    drain = Drain()
    async with served(service, drain=drain) as address, await trio.open_tcp_stream(*address) as connection:
        await asked(address, request("POST /v1/topics/a", b"first"))
        await connection.send_all(sent)
        await all_idle()
        began, stream = trio.current_time(), Stream(connection)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(drain.run, 0)
            head, text = await stream.begin(), await stream.rest()
            await connection.aclose()
        with pytest.raises(OSError):
            await trio.open_tcp_stream(*address)
        return head.status_code, text, stream.is_whole, trio.current_time() - began


@pytest.mark.parametrize(
    ("line", "has"),
    [
        ("GET /v1/messages?filter=a&from=new&wait=60", '"messages": []'),
        ("GET /v1/stream?filter=a&from=first", "first"),
        ("GET /v1/watch/stock", "retry:"),
        ("POST /v1/groups/g/fetch?filter=b&wait=30", '"messages": []'),
    ],
)
async def test_a_stream_or_long_poll_ends_at_once_with_a_whole_response(service, line, has):
    status, text, is_whole, took_s = await stopped_during(service, request(line))
    assert (status, has in text, is_whole) == (200, True, True) and took_s < limits.BODIES_S


@pytest.mark.parametrize(("takes_s", "status", "outcome"), [(2, 200, None), (60, 504, "unknown")])
async def test_a_write_in_flight_is_answered(service, monkeypatch, takes_s, status, outcome):
    store = BatchStore.store

    async def slow_store(batches, write):
        topic = write.items[0][0]
        await trio.sleep(takes_s if topic == "slow" else 0)
        return await store(batches, write)

    monkeypatch.setattr(BatchStore, "store", slow_store)
    found, text, is_whole, _ = await stopped_during(service, request("POST /v1/topics/slow", b"x"))
    assert (found, json.loads(text).get("outcome"), is_whole) == (status, outcome, True)


async def test_an_endless_upload_learns_its_last_stored_line(service):
    lines = b'{"topic": "a", "payload": "x"}\n' * 3
    sent = request("POST /v1/messages", lines * 2, "Content-Type: application/x-ndjson")[: -len(lines)]
    status, text, _, _ = await stopped_during(service, sent)
    assert (status, json.loads(text)["last_line"], service.last_seq) == (504, 3, 4)


@pytest.mark.parametrize(
    ("header", "drain_s", "serves_s"), [("X-Forwarded-For: 192.0.2.1", 0, 2), ("Accept: */*", 9, 9)]
)
async def test_ready_fails_first_while_requests_are_still_served(service, header, drain_s, serves_s):
    drain = Drain()
    async with served(service, drain=drain) as address, trio.open_nursery() as nursery:
        await asked(address, request("POST /v1/topics/a", b"x", header))
        nursery.start_soon(drain.run, drain_s)
        await trio.sleep(serves_s - 1)
        for line, begins in ((b"GET /ready", b"HTTP/1.1 503"), (b"GET /v1/messages", b"HTTP/1.1 200")):
            async with await trio.open_tcp_stream(*address) as connection:
                await connection.send_all(line + b" HTTP/1.1\r\nHost: localhost\r\n\r\n")
                response = await connection.receive_some()
            assert response.startswith(begins) and b"connection: close" in response


async def test_connections_in_the_kernels_queue_are_served(service):
    drain = Drain()
    async with served(service, drain=drain) as address, trio.open_nursery() as nursery:
        await all_idle()
        waiting = [socket.create_connection(address) for _ in range(20)]  # without a turn of the loop
        nursery.start_soon(drain.run, 0)
        for plain in waiting:
            plain.sendall(request("POST /v1/topics/a", b"x"))
        for plain in waiting:
            async with trio.SocketStream(trio.socket.from_stdlib_socket(plain)) as connection:
                assert (await connection.receive_some()).startswith(b"HTTP/1.1 200")
