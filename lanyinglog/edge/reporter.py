"""Reports an edge to every node, and answers the nodes' questions. `session.edges.registry` is the other end.

It has connections of its own, so that an edge whose feed is stuck can still say so.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

import trio

from lanyinglog.edge.monitor import EdgeMonitor
from lanyinglog.errors import LanyingError, ProtocolError
from lanyinglog.net.address import Address
from lanyinglog.remote.node_link import NodeLink, PeerCredentials, keep_connected
from lanyinglog.wire.monitoring import REPORT_S
from lanyinglog.wire.operations import operation
from lanyinglog.wire.replies import OperationReply
from lanyinglog.wire.requests import OperationRequest

RETRY_S = 0.5
REPLY_S_MAX = REPORT_S + 3.0
GOODBYE_S = 1.0
CHANGE_S = 0.2
"""The interval between reports while not all processes serve, so that a starting edge is soon known to be ready."""


class EdgeReporter:
    """Reports an edge to every node, and answers the nodes' questions. ``nodes`` returns the client addresses of the
    nodes that are known.
    """

    def __init__(
        self, monitor: EdgeMonitor, nodes: Callable[[], Sequence[Address]], credentials: PeerCredentials
    ) -> None:
        self._monitor = monitor
        self._nodes = nodes
        self._credentials = credentials
        self._id = f"{monitor.name}/{secrets.token_hex(4)}"
        self._nodes_in_use: dict[str, trio.Lock] = {}  # by name, because a node may have several addresses
        self._report: dict[str, Any] | None = None

    async def run(self, stop: trio.Event) -> None:
        """Reports to each known node until cancelled. If ``stop`` is set by then, it tells the nodes that the edge has
        stopped on purpose.
        """
        tasks: dict[Address, trio.CancelScope] = {}
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    known = set(self._nodes())
                    for address in tasks.keys() - known:
                        tasks.pop(address).cancel()
                    for address in known - tasks.keys():
                        tasks[address] = trio.CancelScope()
                        nursery.start_soon(self._keep_reporting, address, tasks[address])
                    await trio.sleep(RETRY_S)
        finally:
            if stop.is_set() and self._report is not None:
                with trio.move_on_after(GOODBYE_S, shield=True):
                    async with trio.open_nursery() as nursery:
                        for address in tasks:
                            nursery.start_soon(self._say_goodbye, address, self._report | {"stopping": True})

    async def _keep_reporting(self, address: Address, scope: trio.CancelScope) -> None:
        with scope:
            await keep_connected(partial(self._attempt, address), self._recover)

    async def _recover(self, _: LanyingError) -> None:
        await trio.sleep(RETRY_S)  # the feed logs why a node can't be used

    async def _attempt(self, address: Address) -> None:
        link = await NodeLink.open(address, self._credentials)
        async with aclosing(link), self._nodes_in_use.setdefault(link.welcome.node, trio.Lock()):
            await self._report_to(link)

    async def _report_to(self, link: NodeLink) -> None:
        due_at, answer = trio.current_time(), None
        while True:
            report = None
            if trio.current_time() >= due_at:
                report = self._report = await self._monitor.report()
                due_at = trio.current_time() + (CHANGE_S if self._monitor.is_starting else REPORT_S)
            wait_ms = min(1 + int(1000 * max(0.0, due_at - trio.current_time())), int(1000 * REPORT_S))
            question = await self._exchange(link, wait_ms=wait_ms, report=report, answer=answer)
            answer = None
            if question is not None:
                found = await self._monitor.answer(question["name"], question["arguments"])
                answer = {"number": question["number"], **found}

    async def _say_goodbye(self, address: Address, report: dict[str, Any]) -> None:
        with suppress(LanyingError):
            async with aclosing(await NodeLink.open(address, self._credentials)) as link:
                await self._exchange(link, wait_ms=0, report=report)

    async def _exchange(self, link: NodeLink, **arguments: object) -> dict[str, Any] | None:
        reply = await link.ask(OperationRequest("edge_report", {"id": self._id, **arguments}), within_s=REPLY_S_MAX)
        if not isinstance(reply, OperationReply):
            raise ProtocolError(f"edge_report was answered with {reply.NAME}")
        operation("edge_report").check_answer(reply.answer)
        question: dict[str, Any] | None = reply.answer["question"]
        return question
