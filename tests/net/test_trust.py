"""An open connection ends when its certificate is no longer trusted."""

from __future__ import annotations

import select
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
import trio
from support.certificates import Authority

from lanyinglog.net.tls import trust
from lanyinglog.net.tls.context import PublicTls, Tls, client_context
from lanyinglog.net.tls.stream import encrypted

pytestmark = pytest.mark.trio


class Port:
    """It trusts the authorities ``old`` and ``new``."""

    def __init__(self, directory, is_public, sockets):
        self.old, self.new, self._sockets = Authority(directory / "old"), Authority(directory / "new"), sockets
        self.ca = directory / "ca.pem"
        self.ca.write_text(self.old.file.read_text() + self.new.file.read_text())
        files = replace(self.new.issue("n1", "log1"), ca=self.ca)
        self.tls = PublicTls(*files.paths, on_error=print) if is_public else Tls(files)

    async def connect(self, files, **options):
        """Returns a function that says whether the connection is open."""
        near, far = (trio.SocketStream(self._sockets.enter_context(one)) for one in trio.socket.socketpair())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: encrypted(near, client_context(replace(files, ca=self.new.file)), to="log1"))
            await encrypted(far, self.tls.server, to=None, **options)
        (poll := select.poll()).register(near.socket, select.POLLHUP)
        return lambda: not poll.poll(0)


@pytest.fixture(params=["cluster", "mqtt"])
def port(request, tmp_path):
    with ExitStack() as sockets:
        yield Port(tmp_path, request.param == "mqtt", sockets)


async def test_removing_a_ca_closes_only_its_connections_and_those_of_nodes_one_by_one(port, autojump_clock):
    old, new = await port.connect(port.old.issue("till")), await port.connect(port.new.issue("till"))
    links = [await port.connect(port.old.issue(name), is_between_nodes=True) for name in ("n2", "n3")]
    port.ca.write_text("half copied")
    await trio.sleep(5)
    port.ca.write_text(port.new.file.read_text())
    states = {}
    for _ in range(100):
        states[old(), new(), sum(one() for one in links)] = None
        await trio.sleep(0.1)
    assert list(states) == [(True, True, 2), (False, True, 2), (False, True, 1), (False, True, 0)]


async def test_expiry_closes_a_clients_connection_and_no_link_between_nodes(port, autojump_clock, monkeypatch):
    short = port.new.issue("short", ends=(ends := datetime.now(UTC) + timedelta(days=1)))
    client, link = await port.connect(short), await port.connect(short, is_between_nodes=True)
    other = await port.connect(port.new.issue("long"))
    await trio.sleep(5)
    assert client()
    monkeypatch.setattr(trust, "time", SimpleNamespace(time=ends.timestamp))
    await trio.sleep(5)
    assert (client(), link(), other()) == (False, True, True)
