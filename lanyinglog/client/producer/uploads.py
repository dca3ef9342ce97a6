"""Adapts publishing to a slow link (`client.network.link_quality`), on one connection.

A socket's buffer accepts megabytes at once, so writing tells a client nothing about its link. Only replies do:

- Before the first large batch, the sender *probes* with a few padded pings. If their replies trickle, it makes small
  batches. It has to know that beforehand, because a batch that has been sent can never be changed.
- A batch that is large all the same goes in parts (`wire.parts`), and continues on the next connection.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from hashlib import blake2b

import anyio

from lanyinglog.client.eventloop import clock
from lanyinglog.client.network.connection import NodeConnection
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.network.link_quality import FRAME_BYTES, MEMORY_S, SLOW_BYTES_S, TransferMeter
from lanyinglog.format.batch import BATCH_HEADER_BYTES
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.parts import PartReceived, PublishPart
from lanyinglog.wire.requests import Publish

LARGE_BYTES = 32 << 10
"""More than this is not sent at once without a probe."""
PROBE_PINGS, PROBE_PING_BYTES = 6, 1_400
"""The number and size of a probe's pings.

Each fills a packet, and is answered 0.6 s after the last one at 20 kbit/s.
"""
LATE_PROBE_S = 1.0
WINDOW = 3
"""Small batches or parts in flight. The replies to all of the client's connections may have to wait behind them."""


class PacedUploads:
    """Sends the probes and the parts of large batches on ``conn``.

    The sender passes it all replies, and sends nothing else during its calls.
    """

    def __init__(self, conn: NodeConnection, expect_reply: Callable[[], None]) -> None:
        self._conn = conn
        self._expect_reply = expect_reply
        self._now = clock()
        self._probed_at = -math.inf
        self._awaited: dict[int, int] = {}  # the bytes of each ping and part, by request
        self._last_reply: WireMessage | None = None
        self._replied = anyio.Event()
        self._meter = TransferMeter()
        self._busy_since: float | None = None  # when the last reply came, if more were due then

    @property
    def awaits_reply(self) -> bool:
        return bool(self._awaited)

    @property
    def unconfirmed_bytes(self) -> int:
        return sum(self._awaited.values())

    def needs_probe(self, queued_bytes: int) -> bool:
        is_known = queued_bytes <= LARGE_BYTES or self._now() - self._probed_at < MEMORY_S
        return not is_known and not self._conn.link.wants_small_frames

    async def probe(self) -> None:
        took_s = await self._time_pings(PROBE_PINGS, PROBE_PING_BYTES)
        if took_s > LATE_PROBE_S and not self._conn.link.wants_small_frames:
            await self._probe_singly()
        self._probed_at = self._now()

    async def _probe_singly(self) -> None:
        """Times one padded ping after another, and tells the link if they show that it is slow.

        Where both directions share the link, as on a radio, no reply comes before the last ping has passed. A pause
        of the node looks the same, but only a slow link delays each full packet more than an empty one.
        """
        round_trip_s = await self._time_pings(1, 0)
        meter = TransferMeter()
        while not meter.is_slow:
            packet_s = await self._time_pings(1, PROBE_PING_BYTES) - round_trip_s
            if packet_s <= PROBE_PING_BYTES / SLOW_BYTES_S:
                return
            meter.add(PROBE_PING_BYTES, packet_s)
        self._conn.link.note_trickle(meter.bytes_s)

    async def _time_pings(self, count: int, size: int) -> float:
        began_at = self._now()
        self._expect_reply()
        for _ in range(count):
            request = self._conn.new_request()
            self._awaited[request] = size
            await self._conn.send_padded_ping(request, size)
        await self._wait_replies(0)
        return self._now() - began_at

    def needs_parts(self, publish: Publish) -> bool:
        return len(publish.batch) > 2 * FRAME_BYTES and self._conn.link.wants_small_frames

    async def send_in_parts(self, publish: Publish, request: int) -> None:
        """Sends what the node lacks of ``publish``. The last part has the id ``request``, and gets its reply."""
        batch, total = publish.batch, len(publish.batch)
        name = blake2b(batch[:BATCH_HEADER_BYTES], digest_size=16).hexdigest()
        await self._send_part(PublishPart(name, 0, total, b"", publish.log))
        await self._wait_replies(0)
        offset = self._last_reply.offset if isinstance(self._last_reply, PartReceived) else 0
        while offset + FRAME_BYTES < total and isinstance(self._last_reply, PartReceived):
            await self._send_part(PublishPart(name, offset, total, batch[offset : offset + FRAME_BYTES], publish.log))
            offset += FRAME_BYTES
            await self._wait_replies(WINDOW - 1)
            self._check_kept(offset - self.unconfirmed_bytes)
        # After a refusal, this part is refused too, and the sender learns why.
        await self._conn.send(PublishPart(name, offset, total, batch[offset:][:FRAME_BYTES], publish.log), request)

    def _check_kept(self, confirmed: int) -> None:
        if isinstance(self._last_reply, PartReceived) and self._last_reply.offset < confirmed:
            raise ConnectionLost(f"{self._conn.address} has dropped the parts of a batch")

    async def _send_part(self, part: PublishPart) -> None:
        request = self._conn.new_request()
        self._awaited[request] = len(part.part)
        await self._conn.send(part, request)

    async def _wait_replies(self, awaited_max: int) -> None:
        while len(self._awaited) > awaited_max:
            self._replied = anyio.Event()
            await self._replied.wait()

    def on_reply(self, request: int, reply: WireMessage) -> bool:
        """Takes a reply that is not that of a batch. Returns whether it confirms a part."""
        if (size := self._awaited.pop(request, None)) is None:
            return False
        self._last_reply = reply
        self._replied.set()
        self.note_arrival(size, is_busy=bool(self._awaited))
        return size > 0 and isinstance(reply, PartReceived)

    def note_arrival(self, size: int, *, is_busy: bool) -> None:
        """Records the reply to a frame of ``size``. While frames queue up, replies come at the rate of the link."""
        now = self._conn.heard_at
        if self._busy_since is None or size < PROBE_PING_BYTES:
            self._meter.reset()
        elif self._meter.add(size, now - self._busy_since):
            self._conn.link.note_trickle(self._meter.bytes_s)
        self._busy_since = now if is_busy else None
