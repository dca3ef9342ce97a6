"""The workloads' clients connect through the proxy, however the client opens its streams."""

from __future__ import annotations

import anyio
import pytest
from client.loopback import loopback
from suite.client_process import connect_through

import lanyinglog
from lanyinglog.client.network import connection


def test_a_client_reaches_a_node_through_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_open_stream", connection._open_stream)  # put back afterwards

    async def main(proxied: str) -> None:
        with anyio.fail_after(60):
            async with lanyinglog.connect(proxied) as client:
                assert (await client.publish("a", b"x")).seq == 1

    with loopback() as cluster:
        connect_through({"127.0.0.1:1": cluster.servers[0]})
        anyio.run(main, "127.0.0.1:1")
        assert cluster.log.last_seq == 1
