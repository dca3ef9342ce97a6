"""Idle connections to the nodes that a feed does not use, so that it can change nodes without a handshake.

When a node stops, all its clients dial the others at once. On slow cores, a handshake among theirs takes longer than an
edge can serve reads without its feed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

import trio
from msgspec import structs

from lanyinglog.errors import LanyingError
from lanyinglog.net.address import Address
from lanyinglog.remote.node_link import OPEN_S_MAX, NodeLink
from lanyinglog.wire.requests import Ping

CHECK_S = 2.0
"""The pause between two rounds in which each link is pinged, or dialled if it is missing."""

Dial = Callable[[Address | Path], Awaitable[NodeLink]]


class StandbyLinks:
    """Holds at most one link to each address, and none unless `run` is running."""

    def __init__(self, dial: Dial) -> None:
        self._dial = dial
        self._links: dict[Address | Path, NodeLink] = {}
        self._locks: defaultdict[Address | Path, trio.Lock] = defaultdict(trio.Lock)
        self._is_running = False

    async def take(self, address: Address | Path) -> NodeLink:
        """Returns a link on which the node has just answered. Raises a `LanyingError`."""
        if not self._is_running:
            return await self._dial(address)
        async with self._locks[address]:
            await self._check(address)
            return self._links.pop(address)

    async def release(self, link: NodeLink) -> None:
        """Keeps or closes ``link``, which must have no feed."""
        address = link.address
        if self._is_running and address not in self._links and not self._locks[address].locked():
            self._links[address] = link
        else:
            await link.aclose()

    async def run(self, wanted: Callable[[], Sequence[Address]]) -> None:
        """Keeps a link to each address that ``wanted`` returns, until cancelled."""
        self._is_running = True
        try:
            while True:
                await trio.sleep(CHECK_S)
                async with trio.open_nursery() as nursery:
                    for address in dict.fromkeys([*wanted(), *self._links]):
                        nursery.start_soon(self._maintain, address, wanted)
        finally:
            self._is_running = False
            with trio.CancelScope(shield=True):
                for address in list(self._links):
                    await self._close(address)

    async def _maintain(self, address: Address | Path, wanted: Callable[[], Sequence[Address]]) -> None:
        async with self._locks[address]:
            if address in wanted():
                with suppress(LanyingError):  # the feed reports a node that it needs and can't reach
                    await self._check(address)
            else:
                await self._close(address)

    async def _check(self, address: Address | Path) -> None:
        link = self._links.get(address)
        if link is None:
            self._links[address] = await self._dial(address)
            return
        link.welcome = structs.replace(
            link.welcome, leader_client=None
        )  # the leader may have changed since the handshake
        try:
            await link.ask(Ping(), within_s=OPEN_S_MAX)
        except LanyingError:
            await self._close(address)
            raise

    async def _close(self, address: Address | Path) -> None:
        link = self._links.pop(address, None)
        if link is not None:
            await link.aclose()
