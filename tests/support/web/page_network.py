"""The network between a browser and its servers. Chromium's own offline mode cuts no WebSocket."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, Self

from acceptance.contract.network import Connection, Relay


class _LossyRelay(Relay):
    lost_words: tuple[bytes, ...] = ()

    def _observe(self, connection: Connection, data: bytes, *, is_reply: bool) -> None:
        if is_reply and any(word in data for word in self.lost_words):
            connection.kill()


class PageNetwork:
    def __enter__(self) -> Self:
        self._relays: list[_LossyRelay] = []
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        for relay in self._relays:
            relay.close()
        self._runner.close()

    def _run(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def relay_to(self, port: int) -> int:
        """Returns the port that the page uses in place of ``port``."""
        self._relays.append(self._run(_LossyRelay(lambda: port).listen()))
        return self._relays[-1].port

    def lose_replies_with(self, *words: bytes) -> None:
        """A connection falls silent before a reply that has one of ``words``."""
        for relay in self._relays:
            relay.lost_words = words

    def go_offline(self) -> None:
        async def cut() -> None:
            for relay in self._relays:
                relay.go_offline()

        self._run(cut())

    def go_online(self) -> None:
        for relay in self._relays:
            relay.is_offline = False
