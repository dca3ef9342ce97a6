"""A stream with a small send buffer, for tests of partial writes."""

from __future__ import annotations

import trio


class PartialStream(trio.abc.Stream):
    """`send_now` accepts ``capacity`` bytes. ``received`` has all bytes, and ``writes`` each call of `send_all`."""

    def __init__(self, capacity: int = 0) -> None:
        self.capacity = capacity
        self.received = b""
        self.writes: list[bytes] = []

    def send_now(self, *parts: bytes | memoryview) -> int:
        taken = b"".join(parts)[: self.capacity]
        self.capacity -= len(taken)
        self.received += taken
        return len(taken)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        self.received += data
        self.writes.append(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        raise AssertionError("nothing is read here")

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()
