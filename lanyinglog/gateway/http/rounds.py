"""Serves busy connections in rounds: reads all ready sockets, lets their tasks run, and writes all responses.

Code is slow right after a system call (`session.poller`), and a timer costs as much as a small request. So the calls
are made back to back, and connections share one timer. One that is silent when it fires, or whose socket fails, goes
back to its own task. Requests run in those tasks and never here, so none can fail a round.

Bounds (P8): a connection has one response or one read here.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from lanyinglog.gateway.http.http import read_arrived, write_at_once
from lanyinglog.net.drain import IDLE_S
from lanyinglog.net.sockets import Socket

READ_AT_ONCE = 128
RESPONSE_BYTES_MAX = 16 << 10
"""A larger response is written by its own task, which the loop's budget can hold back."""


@dataclass(slots=True, eq=False)
class Turn:
    """A connection's state in `Rounds`, from writing a response to reading and admitting its next request."""

    socket: Socket
    network: str
    unsent: bytes
    """What the kernel has not taken of the response."""
    data: bytes = b""
    """The start of the next request."""
    may_start: bool | None = None
    """The admission queue's verdict on that request, if it has one."""
    idle_s_max: float = 0.0
    """How long the connection waits for that request."""
    ended: trio.Event = field(default_factory=trio.Event)

    def decide(self, may_start: bool) -> None:
        self.may_start = may_start
        self.ended.set()


class Rounds:
    """Writes the responses of busy connections, and reads their next requests, many at a time. It needs ``epoll``. The
    caller runs `run`, and ``admit`` must have each turn that it gets decided.
    """

    def __init__(self, admit: Callable[[Turn], None]) -> None:
        self._admit = admit
        self._answered: list[Turn] = []
        self._waiting: dict[int, Turn] = {}  # by descriptor
        self._has_answered, self._has_waiting = trio.Event(), trio.Event()

    def add(self, turn: Turn) -> None:
        self._answered.append(turn)
        if len(self._answered) == 1:
            self._has_answered.set()

    async def run(self) -> None:
        with select.epoll() as epoll:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write, epoll)
                nursery.start_soon(self._read, epoll)
                await self._release_silent()

    async def _write(self, epoll: select.epoll) -> None:
        while True:
            await self._has_answered.wait()
            turns, self._answered, self._has_answered = self._answered, [], trio.Event()
            for turn in turns:
                turn.unsent = write_at_once(turn.socket, turn.unsent)
                if turn.unsent or not _watch_once(epoll, descriptor := turn.socket.fileno()):
                    turn.ended.set()
                else:
                    self._waiting[descriptor] = turn
            self._has_waiting.set()

    async def _read(self, epoll: select.epoll) -> None:
        while True:
            await trio.lowlevel.wait_readable(epoll.fileno())
            turns = [
                turn for descriptor, _ in epoll.poll(0, READ_AT_ONCE) if (turn := self._waiting.pop(descriptor, None))
            ]
            for turn in turns:
                turn.data = read_arrived(turn.socket)
            for turn in turns:
                if turn.data:
                    self._admit(turn)
                else:
                    turn.ended.set()

    async def _release_silent(self) -> None:
        while True:
            await self._has_waiting.wait()
            await trio.sleep(IDLE_S)  # no longer, because a clean stop waits for these connections
            self._has_waiting = trio.Event()
            while self._waiting:
                self._waiting.popitem()[1].ended.set()


def _watch_once(epoll: select.epoll, descriptor: int) -> bool:
    """Has ``epoll`` report a socket once, so that nobody needs to unregister it. False if the kernel refuses."""
    for watch in (epoll.modify, epoll.register):
        try:
            watch(descriptor, select.EPOLLIN | select.EPOLLONESHOT)
        except (OSError, ValueError):  # the second if the socket is closed
            continue
        return True
    return False
