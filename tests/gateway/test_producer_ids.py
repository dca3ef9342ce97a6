"""A write that is repeated after an upgrade is a duplicate only if it has the same producer id. These are of 0.6.0."""

import pytest
from gateway.push_port import bearer, push_port
from gateway.web_port import asked, request

MESSAGE = b'{"topic": "a", "payload": "x", "key": "k", "headers": {"z": "1", "b": "2"}}'
NOTIFICATION = b'{"user": "anna", "title": "Hello"}'
WRITES = {
    "POST /v1/topics/a": (b"x", "ced35c659112770050b6584b35b9041f"),
    "POST /v1/topics/a?identified_by=key": (b"x", "954c8ad41fd6e1f16bbaa6324319b587"),
    "POST /v1/topics/a?if_last_seq=0": (b"x", "ced35c659112770050b6584b35b9041f"),
    "POST /v1/messages": (MESSAGE, "738195d534eec13d41a95d0127995c41"),
    "POST /v1/messages?batch=main:1": (MESSAGE, "b42da990b999bf7448c2b975aacf9aa9"),
    "PUT /v1/tables/t/k": (b"x", "3f20473dc3dcc40f6a7a288a7bcca486"),
    "DELETE /v1/tables/t/k": (b"", "c36465d1ec2f7573f281a9def51c31f8"),
    "POST /v1/push/notify": (NOTIFICATION, "af3e84f9178a92bb62d689a6e0d116d0"),
    "POST /v1/push/test": (NOTIFICATION, "58ccc69eb63487b3f3c0315fbf95e79b"),
}
pytestmark = pytest.mark.trio


async def producers_of(line, body, *headers):
    async with push_port(is_open=True) as port:
        status, answer = await asked(port.address, request(line, body, "Idempotency-Key: order-7", *headers))
        assert status < 300, answer
        return [one.hex() for one in port.service._acks]


@pytest.mark.parametrize("line", WRITES)
async def test_a_write_with_a_key_keeps_its_producer(line):
    body, producer = WRITES[line]
    assert await producers_of(line, body) == [producer]


async def test_a_stream_keeps_its_producer():
    found = await producers_of("POST /v1/messages", MESSAGE, "Content-Type: application/x-ndjson")
    assert found == ["1096ed6fb264dfead5d13321ddd79a8d"]


async def test_the_key_of_a_user_keeps_its_producer():
    assert await producers_of("POST /v1/topics/a", b"x", bearer("anna", "wide")) == ["a2cca3159b0adc4f6c1c38a418e017ac"]
