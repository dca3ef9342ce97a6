"""Asks a node for what a remote log does not have in memory: older messages, tables and topics.

All readers of a process share one connection, to the node that the log follows, and wait their turn for it. So a node's
load is bounded by the number of its edges' processes, however many clients they have.

Each request names the state that this process has reached. A node that is behind waits or refuses, so a reply is never
older than the feed. Requests only read, and are repeated if the connection breaks or the feed moves to another node.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NoReturn, TypeVar

import trio

from lanyinglog.errors import Busy, LanyingError, NoLeader, ProtocolError, ShuttingDown
from lanyinglog.net import slow_link
from lanyinglog.net.address import Address
from lanyinglog.remote.follower import FeedFollower
from lanyinglog.remote.node_link import NodeLink, Silence, keep_connected
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.feed import PeerRequest
from lanyinglog.wire.replies import Error, OperationReply
from lanyinglog.wire.requests import Ping

IN_FLIGHT_MAX = 8
"""Twice a node's reader threads, so that they stay busy during the round trips."""
RETRY_S = 0.05
ATTEMPTS_MAX = 20
"""A node that dies is replaced within a few attempts. A feed that is cut off ends them sooner."""
TICK_S = 0.1
SILENT_TICKS_MAX = 30
"""For a connection that fails alone. If the node fails, the feed notices sooner."""
CUT_OFF = "this process has no contact with a leader, so it may lack new messages and revocations"

Reply = TypeVar("Reply", bound=WireMessage)


@dataclass(slots=True)
class _Lookup:
    request: PeerRequest
    done: trio.Event = field(default_factory=trio.Event)
    result: WireMessage | LanyingError | None = None

    def settle(self, result: WireMessage | LanyingError) -> None:
        self.result = result
        self.done.set()


class NodeLookups:
    """Sends read requests about the log that ``follower`` has to a node, over one connection. ``address`` returns the
    node to ask, and ``dial`` connects to it.

    The connection opens with the first request. The caller runs `run`.
    """

    def __init__(
        self,
        follower: FeedFollower,
        address: Callable[[], Address | None],
        dial: Callable[[Address], Awaitable[NodeLink]],
    ) -> None:
        self._follower, self._address, self._dial = follower, address, dial
        self._slots = trio.Semaphore(slow_link.IN_FLIGHT_MAX if follower.is_slow else IN_FLIGHT_MAX)
        self._unsent: list[_Lookup] = []
        self._sent: dict[int, _Lookup] = {}
        self._queued = trio.lowlevel.ParkingLot()
        self._has_ended = False

    async def ask(self, what: str, **arguments: Any) -> dict[str, Any]:
        """Asks the node for ``what``, and returns the result of its handler (`session.edges.peers`). Raises its error,
        or `NoLeader`.
        """
        return dict((await self.reply(OperationReply, what, arguments)).answer)

    async def reply(self, expected: type[Reply], what: str, arguments: Mapping[str, Any], min_seq: int = 0) -> Reply:
        """Asks the node for ``what``, retries while it is unavailable, and returns its reply, a frame of the
        ``expected`` type. The reply also includes message ``min_seq``. Errors are as in `ask`.
        """
        log, eras = self._follower, self._follower.lineage
        for attempt in range(1, ATTEMPTS_MAX + 1):
            await self._slots.acquire()
            if self._has_ended or log.is_cut_off(trio.current_time()) or log.lineage is not eras:
                self._slots.release()
                raise NoLeader(CUT_OFF)
            seq = max(min_seq, log.last_seq)
            lookup = _Lookup(PeerRequest(what, arguments, log.name, eras[-1].id, log.applied, seq))
            self._unsent.append(lookup)  # it keeps its slot until it is settled, even if this task is cancelled
            self._queued.unpark()
            await lookup.done.wait()
            result = lookup.result.exception() if isinstance(lookup.result, Error) else lookup.result
            if isinstance(result, expected):
                if log.lineage is not eras:
                    raise NoLeader("the log has entered another era during the read: reconnect")
                return result
            if not isinstance(result, LanyingError):
                raise ProtocolError(f"the node answered {what} with another frame than {expected.NAME}")
            if not isinstance(result, NoLeader | Busy | ShuttingDown) or attempt == ATTEMPTS_MAX:
                break
            if min_seq > log.last_seq:  # no node may have it, and each attempt holds a slot that all readers share
                break
            await trio.sleep(RETRY_S)
        assert isinstance(result, LanyingError)
        raise NoLeader(result.message) if isinstance(result, ShuttingDown) else result

    async def run(self) -> NoReturn:
        try:
            await self._wait_unsent()
            await keep_connected(self._attempt, self._recover)
        finally:
            self._has_ended = True
            self._fail_all(CUT_OFF)

    async def _wait_unsent(self) -> None:
        while not self._unsent:
            await self._queued.park()

    async def _recover(self, error: LanyingError) -> None:
        self._fail_all(error.message)
        await self._wait_unsent()

    def _fail_all(self, why: str) -> None:
        lookups, self._unsent, self._sent = [*self._unsent, *self._sent.values()], [], {}
        for lookup in lookups:
            lookup.settle(NoLeader(why))
            self._slots.release()

    async def _attempt(self) -> None:
        if (address := self._address()) is None:
            raise NoLeader(CUT_OFF)
        link: NodeLink | None = None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch_address, address)
                link = await self._dial(address)
                nursery.start_soon(self._send, link)
                nursery.start_soon(self._watch_silence, link)
                while True:
                    for request, message in await link.receive():
                        if (lookup := self._sent.pop(request, None)) is not None:
                            lookup.settle(message)
                            self._slots.release()
        finally:
            if link is not None:
                await link.aclose()

    async def _send(self, link: NodeLink) -> None:
        while True:
            await self._wait_unsent()
            request, lookup = link.new_request(), self._unsent.pop(0)
            self._sent[request] = lookup
            await link.send(lookup.request, request)

    async def _watch_address(self, address: Address) -> None:
        while True:
            await trio.sleep(TICK_S)
            if self._address() != address or self._follower.is_cut_off(trio.current_time()):
                raise NoLeader(f"the feed has left {address}")

    async def _watch_silence(self, link: NodeLink) -> None:
        silence = Silence(link, SILENT_TICKS_MAX)
        while True:
            await trio.sleep(TICK_S)
            if silence.count_tick(TICK_S, is_reply_due=bool(self._sent)) == SILENT_TICKS_MAX // 3:
                with trio.move_on_after(TICK_S * SILENT_TICKS_MAX):
                    await link.send(Ping(), link.new_request())
