"""Leaving a publisher's block flushes it, unless a cancellation or Ctrl-C ends the block."""

from __future__ import annotations

import anyio
import pytest
from client.loopback import PATIENT
from support.client.scenarios import connect, go
from support.ports import dead_address

import lanyinglog.sync
from lanyinglog.errors import NotSent

LINGER_S = 60
"""Only a flush sends the messages."""


@pytest.mark.parametrize(
    ("error", "stored"),
    [
        (ValueError(), 1),
        (SystemExit(0), 1),
        (GeneratorExit(), 1),
        (ExceptionGroup("", [ValueError()]), 1),
        (KeyboardInterrupt(), 0),
        (BaseExceptionGroup("", [ValueError(), KeyboardInterrupt()]), 0),
    ],
    ids=repr,
)
def test_an_exception_goes_on_after_the_flush(cluster, backend, error, stored):
    with lanyinglog.sync.connect(cluster.servers, timing=PATIENT, backend=backend) as client:
        with pytest.raises(type(error)), client.publisher(linger=LINGER_S) as publisher:
            publisher.send("t", b"x")
            raise error
        assert publisher.acknowledged == client.count("t") == stored


def test_an_async_block_flushes_after_an_exception_but_not_after_a_cancellation(cluster, backend):
    async def main():
        async with connect(cluster) as client:
            with pytest.raises(ValueError):
                async with client.publisher(linger=LINGER_S) as publisher:
                    await publisher.send("t", b"kept")
                    raise ValueError
            with anyio.CancelScope() as scope:
                async with client.publisher(linger=LINGER_S) as publisher:
                    await publisher.send("t", b"dropped")
                    scope.cancel()
                    await anyio.sleep_forever()
            assert [message.payload for message in (await client.history("t")).messages] == [b"kept"]

    go(backend, main)


def test_a_cancelled_flush_does_not_hide_the_exception(cluster, backend):
    async def main():
        async with connect(cluster) as client:
            with pytest.raises(ValueError), anyio.CancelScope() as scope:
                async with client.publisher(linger=LINGER_S) as publisher:
                    await publisher.send("t", b"x")
                    scope.cancel()
                    raise ValueError

    go(backend, main)


@pytest.fixture
def unreachable():
    with lanyinglog.sync.connect(dead_address(), timeout=0.1) as client:
        yield client


def test_a_flush_that_fails_is_raised_in_place_of_a_clean_exit(unreachable):
    with pytest.raises(NotSent), unreachable.publisher() as publisher:
        publisher.send("t", b"x")
        raise SystemExit(0)


def test_a_program_that_deals_with_the_failure_keeps_its_own_exception(unreachable):
    with pytest.raises(SystemExit), unreachable.publisher() as publisher:
        publisher.send("t", b"x")
        try:
            publisher.flush()
        except NotSent:
            raise SystemExit(2) from None
