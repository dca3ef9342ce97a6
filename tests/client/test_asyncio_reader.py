"""The way in under asyncio: everything comes once and in order, and whoever does not read makes the other side wait."""

from __future__ import annotations

import asyncio
import os
import resource
import socket
from collections.abc import Awaitable, Callable, Iterator

import anyio
import pytest

from lanyinglog.client.network.asyncio_reader import DESCRIPTORS_SHARE, AsyncioReader

CHUNK = 1_000


@pytest.fixture
def ends() -> Iterator[tuple[socket.socket, socket.socket]]:
    near, far = socket.socketpair()
    with near, far:
        near.setblocking(False)
        far.setblocking(False)
        yield near, far


def reading(near: socket.socket, main: Callable[[AsyncioReader], Awaitable[None]]) -> None:
    async def run() -> None:
        reader = AsyncioReader(near, CHUNK)
        try:
            await asyncio.wait_for(main(reader), 10)
        finally:
            reader.close()

    asyncio.run(run())


def test_all_of_a_stream_arrives_however_slowly_it_is_read(ends: tuple[socket.socket, socket.socket]) -> None:
    near, far = ends
    sent = bytes(range(250)) * 40

    async def main(reader: AsyncioReader) -> None:
        far.sendall(sent)
        far.shutdown(socket.SHUT_WR)
        received = []
        while chunk := await reader.receive(CHUNK):
            received.append(chunk)
            await asyncio.sleep(0.001 * (len(received) % 3))
        assert b"".join(received) == sent and max(map(len, received)) <= CHUNK
        assert await reader.receive(CHUNK) == b"", "the end stays"

    reading(near, main)


def test_who_does_not_read_makes_the_other_side_wait(ends: tuple[socket.socket, socket.socket]) -> None:
    near, far = ends

    async def main(reader: AsyncioReader) -> None:
        taken = 0
        with pytest.raises(BlockingIOError):
            while True:
                taken += far.send(bytes(CHUNK))
                await asyncio.sleep(0)
        received = 0
        while received < taken:
            received += len(await reader.receive(CHUNK))

    reading(near, main)


def test_a_cancelled_read_loses_nothing(ends: tuple[socket.socket, socket.socket]) -> None:
    near, far = ends

    async def main(reader: AsyncioReader) -> None:
        for index in range(20):
            read = asyncio.create_task(reader.receive(CHUNK))
            for _ in range(index % 5):
                await asyncio.sleep(0)
            far.send(b"%d" % index)
            for _ in range(index % 4):
                await asyncio.sleep(0)
            read.cancel()
            done = (await asyncio.gather(read, return_exceptions=True))[0]
            assert (done if isinstance(done, bytes) else await reader.receive(CHUNK)) == b"%d" % index

    reading(near, main)


def test_closing_wakes_the_one_who_reads(ends: tuple[socket.socket, socket.socket]) -> None:
    async def main(reader: AsyncioReader) -> None:
        asyncio.get_running_loop().call_later(0.01, reader.close)
        for _ in range(2):
            with pytest.raises(anyio.ClosedResourceError):
                await reader.receive(CHUNK)

    reading(ends[0], main)


def test_a_connection_that_breaks_says_so() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as near:
        near.setblocking(False)
        far = server.accept()[0]
        near.send(b"unread")

        async def main(reader: AsyncioReader) -> None:
            far.close()  # with unread bytes, this resets the connection
            with pytest.raises(ConnectionResetError):
                await reader.receive(CHUNK)

        reading(near, main)


def test_readers_leave_descriptors_for_connections(ends: tuple[socket.socket, socket.socket]) -> None:
    async def main(reader: AsyncioReader) -> None:
        readers = [reader]
        try:
            with pytest.raises(OSError, match="Too many open files"):
                for _ in range(100):
                    readers.append(AsyncioReader(ends[0], CHUNK))
            assert len(readers) > 1
            os.close(os.dup(0))  # there are more
        finally:
            for one in readers:
                one.close()

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    next_free = os.dup(0)
    os.close(next_free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS_SHARE * (next_free + 20), hard))
    try:
        reading(ends[0], main)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
