"""A revoked token is cut off at every edge within a second, and an edge without feed serves nobody after two timeouts.

A quick check only reports the times that a busy machine can stretch. That an edge refuses clients two election timeouts
after its nodes were frozen holds on any machine.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any

import psutil
import trio

import lanyinglog
from acceptance.assertions import Violated, require, require_time
from acceptance.cluster import POLL_S, Cluster, running
from acceptance.scale import Scale
from lanyinglog.access import tokens
from lanyinglog.net.address import Address
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import Error, Subscribed, Welcome
from lanyinglog.wire.requests import Hello, Origin, Start, Subscribe

KEY, TOPIC = "check", "check.access"
REVOKED_S_MAX = 1.0
CUT_OFF_S = 2.0
"""Two of the default election timeouts."""
DISCONNECTED_S_MAX = CUT_OFF_S + 0.5
"""An edge looks for clients to disconnect five times a second."""
WAIT_S_MAX = 60.0


def run(scale: Scale) -> dict[str, Any]:
    """Three nodes and two edges, one of them with two processes, and 20 subscribers at each. Quick: one node."""
    with running(nodes=scale.pick(3, 1), edges=2) as cluster:
        edges = cluster.add_edges(1, scale.pick(2, 1))
        nodes = [psutil.Process(row["pid"]) for row in cluster.rows()]
        addresses = [edge.client for edge in edges if edge.client is not None] * scale.pick(20, 2)
        revoked_s, disconnected_s = trio.run(_run, cluster, nodes, addresses)
    if not scale.quick:
        require_time(revoked_s <= REVOKED_S_MAX, f"a revoked token was served for {revoked_s:.2f} s")
        require_time(disconnected_s <= DISCONNECTED_S_MAX, f"an edge kept subscribers for {disconnected_s:.2f} s")
    return {"revoked after s": round(revoked_s, 2), "without feed, disconnected after s": round(disconnected_s, 2)}


async def _run(cluster: Cluster, nodes: Sequence[psutil.Process], addresses: Sequence[Address]) -> tuple[float, float]:
    private, public = tokens.new_key()
    async with lanyinglog.connect(cluster.servers, timeout=WAIT_S_MAX) as client, AsyncExitStack() as stack:
        name = (await client.ask("key_set", key=KEY, public=public, subscribe=[TOPIC]))["cluster"]
        anna, bob = (tokens.sign(private, key=KEY, cluster=name, user=user, life_s=3600) for user in ("anna", "bob"))

        readers = [await _subscribed(stack, address, anna) for address in addresses]
        began = time.monotonic()
        await client.ask("key_revoke", key=KEY, user="anna")
        await _wait_ended(readers)
        revoked_s = time.monotonic() - began
        for address in addresses:
            await _wait_answer(stack, address, anna, refusal="bad_token")

        readers = [await _subscribed(stack, address, bob) for address in addresses]
        with cluster.frozen(nodes):
            while any(node.status() != psutil.STATUS_STOPPED for node in nodes):  # noqa: ASYNC110
                await trio.sleep(0.001)
            began = time.monotonic()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_require_refusals, stack, addresses, bob)
                await _wait_ended(readers)
                disconnected_s = time.monotonic() - began
        for address in addresses:
            await _subscribed(stack, address, bob)  # the edges serve again
    return revoked_s, disconnected_s


class _Reader:
    """A connection with a token, frame by frame."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream, self._wire = stream, Connection(ConnectionRole.CLIENT)
        self._received: deque[WireMessage] = deque()

    async def ask(self, message: WireMessage, request: int) -> WireMessage | None:
        with suppress(trio.BrokenResourceError):
            await self._stream.send_all(self._wire.send(message, request))
        return await self.next()

    async def next(self) -> WireMessage | None:
        """The next message, or None after the end."""
        with suppress(trio.BrokenResourceError):
            while not self._received and (data := await self._stream.receive_some()):
                self._received += [one.message for one in self._wire.receive(data)]
        return self._received.popleft() if self._received else None


async def _greet(stack: AsyncExitStack, address: Address, token: str) -> tuple[_Reader, WireMessage | None]:
    reader = _Reader(await stack.enter_async_context(await trio.open_tcp_stream(*address)))
    return reader, await reader.ask(Hello(token=token), 0)


async def _subscribed(stack: AsyncExitStack, address: Address, token: str) -> _Reader:
    """Tries until the edge has the key and a feed."""
    with trio.move_on_after(WAIT_S_MAX):
        while True:
            reader, answer = await _greet(stack, address, token)
            if isinstance(answer, Welcome):
                answer = await reader.ask(Subscribe((TOPIC,), Start(Origin.NEW), 100, 1 << 20), 1)
            if isinstance(answer, Subscribed):
                return reader
            await trio.sleep(4 * POLL_S)
    raise Violated(f"the edge at {address} did not serve a valid token within {WAIT_S_MAX:g} s")


async def _wait_answer(stack: AsyncExitStack, address: Address, token: str, *, refusal: str) -> None:
    """On a busy machine, an edge may have sent its subscribers away because it was cut off for a moment."""
    with trio.move_on_after(WAIT_S_MAX):
        while not (isinstance(answer := (await _greet(stack, address, token))[1], Error) and answer.code == refusal):  # noqa: ASYNC110
            await trio.sleep(4 * POLL_S)
        return
    raise Violated(f"the edge at {address} did not refuse a revoked token within {WAIT_S_MAX:g} s")


async def _wait_ended(readers: Sequence[_Reader]) -> None:
    with trio.move_on_after(WAIT_S_MAX):
        for reader in readers:
            while not isinstance(await reader.next(), Error | None):
                pass
        return
    raise Violated(f"a subscription went on for {WAIT_S_MAX:g} s")


async def _require_refusals(stack: AsyncExitStack, addresses: Sequence[Address], token: str) -> None:
    await trio.sleep(CUT_OFF_S)
    for address in addresses:
        _, answer = await _greet(stack, address, token)
        require(not isinstance(answer, Welcome), f"the edge at {address} admits a token {CUT_OFF_S:g} s without feed")
