"""A starting node's web port takes requests once the node has found the leader, or has waited long enough."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
import trio

from lanyinglog.gateway import server as gateway
from lanyinglog.node import node

pytestmark = pytest.mark.trio


@pytest.mark.parametrize(("finds_s", "serves_s"), [(0, 0), (1, 1), (60, node.FIRST_CONTACT_S_MAX)])
async def test_requests_wait_in_the_listen_queue(monkeypatch, autojump_clock, finds_s, serves_s):
    reader, served_at = SimpleNamespace(why_behind="it has no leader" if finds_s else None), []

    async def wait_turn():
        await trio.sleep(finds_s)
        reader.why_behind = None

    async def serve_web(*_):
        served_at.append(trio.current_time())

    monkeypatch.setattr(gateway, "serve_web", serve_web)
    monkeypatch.setattr(node, "local_address", str)
    await node._serve_web(MagicMock(**{"service.reader": reader, "driver.wait_turn": wait_turn}))
    assert served_at == [serves_s]
