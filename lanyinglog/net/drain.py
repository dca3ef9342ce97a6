"""The clean stop of a node or an edge, which finishes the HTTP requests that it has begun.

1. ``/ready`` fails. The process goes on serving for ``drain_s``, and closes each connection after its response.
2. The web port takes no more connections. Streams and long polls end, so that their clients resume elsewhere.
3. All other requests have `REQUESTS_S` to finish. The rest are answered with an error that gives their outcome.

Clients of the binary protocol and of MQTT need none of this, because they resend what is unacknowledged.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

PROXIED_S = 2.0
"""The least ``drain_s`` behind a reverse proxy: two of the health checks that docs/reverse-proxy.md configures."""
IDLE_S = 0.25
"""How long a connection without a request stays open in step 2. One may be on its way."""
BODIES_S = 4.0
"""When bodies are no longer read. The rest of the time is for storing the lines that a stream has brought."""
REQUESTS_S = 5.0
CLOSING_S = REQUESTS_S + 0.5


class Drain:
    def __init__(self) -> None:
        self.has_begun = False
        self.is_proxied = False
        """Whether a request has come through a reverse proxy."""
        self.close_port: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """Set by the web port. It returns when the port has no connection left."""
        self._closing_since: float | None = None
        self._scopes: dict[trio.CancelScope, float] = {}

    @property
    def is_closing(self) -> bool:
        """Whether the web port has begun to close (step 2)."""
        return self._closing_since is not None

    async def run(self, drain_s: float) -> None:
        self.has_begun = True
        await trio.sleep(max(drain_s, PROXIED_S if self.is_proxied else 0))
        self._closing_since = now = trio.current_time()
        for scope, after_s in self._scopes.items():
            scope.deadline = min(scope.deadline, now + after_s)
        with trio.move_on_after(CLOSING_S):
            await self.close_port()

    def add(self, scope: trio.CancelScope, after_s: float) -> None:
        """Has ``scope`` cancelled ``after_s`` after the web port begins to close (step 2), unless `remove` is first."""
        if self._closing_since is not None:
            scope.deadline = min(scope.deadline, self._closing_since + after_s)
        self._scopes[scope] = after_s

    def remove(self, scope: trio.CancelScope) -> None:
        del self._scopes[scope]

    @contextmanager
    def ending(self, scope: trio.CancelScope, after_s: float) -> Iterator[None]:
        """Has ``scope`` cancelled ``after_s`` after the web port begins to close, if the block still runs by then."""
        self.add(scope, after_s)
        try:
            yield
        finally:
            self.remove(scope)
