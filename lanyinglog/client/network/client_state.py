"""The state that a client shows to its application: whether it has the connections that it needs, and why not."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum
from typing import Literal, NoReturn

import anyio

from lanyinglog.client.eventloop import Alarm
from lanyinglog.client.network.failures import NodeFailure

StateName = Literal["idle", "connecting", "connected", "reconnecting", "unauthorized", "closed"]
RETRY_GAP_S = 1.5
"""A client that has not searched for this long has stopped trying. The pauses between its retries are shorter."""
FAILING_SEARCH_S = 2.0
"""A search that has had only failures for this long counts as an outage, although no connection was lost.

A search that follows an abandoned one continues its time, because calls may have shorter timeouts than this.
"""
FAIL_FAST_S_MIN = 3.0
"""The lowest allowed ``fail_fast_after``. An election takes up to 2 s (P9), and a distant client needs another second
to connect."""
keeps_timeouts: ContextVar[bool] = ContextVar("keeps_timeouts", default=False)


@contextmanager
def keeping_timeouts() -> Iterator[None]:
    """Exempts the calls inside from ``fail_fast_after``, because a worker or a subscription makes them."""
    token = keeps_timeouts.set(True)
    try:
        yield
    finally:
        keeps_timeouts.reset(token)


@dataclass(frozen=True, slots=True)
class ClientState:
    """The state of a client's connections, as `Client.state` gives it. See docs/python-client.md."""

    name: StateName
    """One of ``idle``, ``connecting``, ``connected``, ``reconnecting``, ``unauthorized`` and ``closed``."""
    cause: NodeFailure | None = None
    """Why the client lacks a connection, or None if no failure is the reason."""


class Need(Enum):
    """Which node a connection must lead to."""

    LEADER = "leader"
    ANY_NODE = "node"


@dataclass(eq=False, slots=True)
class _Search:
    began_at: float
    is_for_outage: bool


class StateTracker:
    """Derives the `ClientState` from the searches and connections of all logs. `run` reports it to ``on_state``."""

    def __init__(
        self, on_state: Callable[[ClientState], object] | None = None, fail_fast_s: float | None = None
    ) -> None:
        self.state = ClientState("idle")
        self.fail_fast_s = fail_fast_s
        self._on_state = on_state
        self._unreported: deque[ClientState] = deque()
        self._searches: set[_Search] = set()
        self._connections = 0
        self._was_connected = False
        self._loss: NodeFailure | None = None  # until a connection serves again, or the client stops trying
        self._abandoned_began_at = math.inf  # until a node is found or serves, or the client stops trying
        self._settles_at = math.inf
        self._alarm: Alarm | None = None  # exists while `run` runs

    @contextmanager
    def searching(self) -> Iterator[None]:
        began_at = min(anyio.current_time(), self._abandoned_began_at)
        search = _Search(began_at, is_for_outage=self._loss is not None)
        self._searches.add(search)
        if self._loss is not None:
            self._note_outage(self._loss)
        elif self.state.name == "idle":
            self._change("connecting")
        try:
            yield
        except BaseException:
            self._abandoned_began_at = min(self._abandoned_began_at, search.began_at)
            raise
        else:
            self._abandoned_began_at = math.inf
        finally:
            self._searches.remove(search)
            self._settle_later()

    @property
    def has_searched_in_vain(self) -> bool:
        """Whether the client counts as connected, although it has abandoned each search for `FAILING_SEARCH_S`."""
        return self.state.name == "connected" and anyio.current_time() - self._abandoned_began_at >= FAILING_SEARCH_S

    @contextmanager
    def connected(self) -> Iterator[None]:
        self._connections += 1
        try:
            yield
        finally:
            self._connections -= 1
            self._settle_later()

    def note_loss(self, cause: NodeFailure) -> None:
        """Records that a connection has ended or is silent. That is an outage only if somebody searches for another."""
        self._loss = cause
        for search in self._searches:
            search.is_for_outage = True
        if self._searches:
            self._note_outage(cause)
        self._settle_later()

    def note_failure(self, cause: NodeFailure, *, is_unauthorized: bool) -> None:
        if not self._searches and self.state.name != "idle":
            return
        now = anyio.current_time()
        for search in self._searches:
            if now - search.began_at >= FAILING_SEARCH_S:
                search.is_for_outage = True
        if is_unauthorized:
            self._change("unauthorized", cause)
        elif self._has_outage or self.state.name == "unauthorized":
            self._change(self._name_in_outage, cause)
        elif self.state.name != "connected":
            self._change(self.state.name, cause)

    def note_served(self) -> None:
        self._abandoned_began_at = math.inf
        if self.state.name != "connected" and not self._has_outage:
            self._loss = None
            self._was_connected = True
            self._change("connected")

    def close(self) -> None:
        self._change("closed")
        self._report()

    @property
    def _has_outage(self) -> bool:
        return any(search.is_for_outage for search in self._searches)

    @property
    def _name_in_outage(self) -> StateName:
        if self._was_connected:
            return "reconnecting"
        return "connecting"

    def _note_outage(self, cause: NodeFailure) -> None:
        if self.state.name != "unauthorized":
            self._change(self._name_in_outage, cause)

    def _change(self, name: StateName, cause: NodeFailure | None = None) -> None:
        before = self.state.name
        if before == "closed":
            return
        self.state = ClientState(name, cause)
        if name != before and self._on_state is not None:
            self._unreported.append(self.state)
            self._wake()

    def _settle_later(self) -> None:
        if self._settles_at == math.inf:
            self._wake()
        self._settles_at = anyio.current_time() + RETRY_GAP_S

    def _settle(self) -> None:
        self._settles_at = math.inf
        if self._searches:
            return
        self._loss = None
        self._abandoned_began_at = math.inf
        if self._connections:
            self.note_served()
        elif self.state.name != "unauthorized":
            self._change("idle", self.state.cause)

    def _wake(self) -> None:
        if self._alarm is not None:
            self._alarm.ring()

    async def run(self) -> NoReturn:
        """Reports each change of state to ``on_state``, and settles the state once the client has stopped trying.

        The callback runs in this task, so that it never finds the client in the middle of a step.
        """
        self._alarm = Alarm()
        while True:
            if anyio.current_time() >= self._settles_at:
                self._settle()
            self._report()
            await self._alarm.wait(self._settles_at)

    def _report(self) -> None:
        while self._unreported and self._on_state is not None:
            try:
                self._on_state(self._unreported.popleft())
            except Exception:
                logging.getLogger("lanyinglog").exception("on_state has failed")
