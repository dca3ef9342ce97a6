"""A name server for ``*.example``, inside the test's own process."""

from __future__ import annotations

import socket
import threading
from typing import Any

import anyio
import pytest

from lanyinglog.net import dialler


class NameServer:
    """Answers from ``names`` while ``answering`` is set. Other names in ``example`` fail."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **names: list[str]) -> None:
        self.names, self.asked = names, 0
        self.answering = threading.Event()
        self.answering.set()
        self._system = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self._answer)
        monkeypatch.setattr(dialler, "_answers", {})
        monkeypatch.setattr(dialler, "_asked_at", {})
        monkeypatch.setattr(dialler, "_unconfirmed", set())
        monkeypatch.setattr(dialler, "_clusters", {})

    def delay(self, monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
        """Delays each answer on the event loop's clock, which may be virtual."""
        ask = dialler._ask_in_thread

        async def slowly(host: str) -> list[str]:
            await anyio.sleep(seconds)
            return await ask(host)

        monkeypatch.setattr(dialler, "_ask_in_thread", slowly)

    def _answer(self, host: Any, *arguments: Any, **options: Any) -> list[Any]:
        name = host.decode() if isinstance(host, bytes) else host or ""
        if not name.endswith(".example"):
            return self._system(host, *arguments, **options)
        self.asked += 1
        if not self.answering.wait(60) or not (ips := self.names.get(name.removesuffix(".example"))):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [found for ip in ips for found in self._system(ip, *arguments, **options)]
