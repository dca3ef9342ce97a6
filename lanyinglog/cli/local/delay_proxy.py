"""A TCP proxy process that adds latency between simulated zones.

`cli.local.zones` starts it for ``dev --zones``, with the targets and the one-way delay as a JSON argument. It listens
on the given ports, prints them as a JSON list, and exits when its standard input closes.

At most `PIECES_MAX` chunks are queued in each direction. Beyond that, TCP backpressure slows the sender.
"""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import Sequence
from functools import partial

import trio

PIECE_BYTES = 256 << 10
PIECES_MAX = 256
Target = tuple[str, int]


async def _pass_on(target: Target, delay_s: float, near: trio.SocketStream) -> None:
    """Serves one connection until either end closes it."""
    try:
        async with near:
            await trio.sleep(2 * delay_s)  # TCP's own handshake takes a round trip
            far = await trio.open_tcp_stream(*target)
            async with far, trio.open_nursery() as nursery:
                for source, sink in ((near, far), (far, near)):
                    source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    pieces, due = trio.open_memory_channel[tuple[float, bytes | bytearray]](PIECES_MAX)
                    nursery.start_soon(_read, source, pieces, delay_s)
                    nursery.start_soon(_write, sink, due, nursery.cancel_scope)
    except* (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
        pass  # one side closed, and the other sees that


async def _read(
    source: trio.SocketStream, pieces: trio.MemorySendChannel[tuple[float, bytes | bytearray]], delay_s: float
) -> None:
    async with pieces:
        try:
            while piece := await source.receive_some(PIECE_BYTES):
                await pieces.send((trio.current_time() + delay_s, piece))
        except trio.BrokenResourceError:
            pass  # the reset is delayed like the data before it
        await pieces.send((trio.current_time() + delay_s, b""))


async def _write(
    sink: trio.SocketStream, due: trio.MemoryReceiveChannel[tuple[float, bytes | bytearray]], scope: trio.CancelScope
) -> None:
    async for at, piece in due:
        await trio.sleep_until(at)
        await sink.send_all(piece)
    scope.cancel()


async def _end_with_parent() -> None:
    async for _ in trio.lowlevel.FdStream(os.dup(0)):
        pass


async def main(targets: Sequence[Target], at: Sequence[int], delay_s: float) -> None:
    """Proxies connections from the ports ``at`` to ``targets`` until standard input closes."""
    async with trio.open_nursery() as nursery:
        ports = []
        for target, port in zip(targets, at, strict=True):
            (listener,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
            ports.append(listener.socket.getsockname()[1])
            nursery.start_soon(trio.serve_listeners, partial(_pass_on, target, delay_s), [listener])
        print(json.dumps(ports), flush=True)
        await _end_with_parent()
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    plan = json.loads(sys.argv[1])
    trio.run(main, [tuple(target) for target in plan["targets"]], plan["ports"], plan["delay_s"])
