"""Records how a client writes to its socket."""

from __future__ import annotations

import os
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from lanyinglog.client.network import connection as connection_module

Write = Callable[[int, bytes], int]


class SocketSpy:
    """Counts what callers send themselves. ``write`` decides how much of it the system takes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sizes: list[int] = []
        self.write: Write = os.write
        monkeypatch.setattr(connection_module, "os", SimpleNamespace(write=self._write))

    def _write(self, descriptor: int, data: bytes) -> int:
        self.sizes.append(len(data))
        return self.write(descriptor, data)


PARTS: dict[str, Write] = {
    "half": lambda descriptor, data: os.write(descriptor, data[: len(data) // 2]),
    "all but the last byte": lambda descriptor, data: os.write(descriptor, data[:-1]),
    "nothing": lambda descriptor, data: os.write(-1, data),
}
