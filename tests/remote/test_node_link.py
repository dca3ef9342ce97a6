"""Who counts as a peer on a client port with TLS, and what a peer learns of a connection that fails."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from support.certificates import Authority
from support.memory_service import MemoryLogService

from lanyinglog.access.certificates import MARK
from lanyinglog.errors import BadToken, NoLeader, UnknownLog
from lanyinglog.limits import Limits
from lanyinglog.net.address import Address
from lanyinglog.net.tls.context import Tls
from lanyinglog.remote.node_link import NodeLink, PeerCredentials
from lanyinglog.session.listener import serve_clients
from lanyinglog.wire.requests import OperationRequest

pytestmark = pytest.mark.trio
SECRET = b"0123456789abcdef"


@pytest.fixture(scope="module")
def tls(tmp_path_factory) -> dict[str, Tls]:
    authority = Authority(tmp_path_factory.mktemp("authority"))
    return {name: Tls(authority.issue(name, *hosts)) for name, *hosts in (["n1", "127.0.0.1"], ["edge"], ["till"])}


@asynccontextmanager
async def node_with(tls, secret: bytes | None):
    """The address of a node whose rules restrict the certificate of till, and give that of edge all rights."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    serve = partial(serve_clients, listeners, MemoryLogService(), node="n1", cluster="shop", limits=Limits())
    async with trio.open_nursery() as nursery:
        context = await nursery.start(partial(serve, tls=tls["n1"], secret=secret))
        await context.authenticator.key_set("cert:till", public=MARK, publish=["orders"])
        await context.authenticator.key_set("cert:edge", public=MARK, full=True)
        yield Address(*listeners[0].socket.getsockname())
        nursery.cancel_scope.cancel()


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr("lanyinglog.remote.node_link.OPEN_S_MAX", 60)


@pytest.mark.parametrize(
    ("node_secret", "certificate", "secret"),
    [(SECRET, "edge", SECRET), (SECRET, "till", SECRET), (SECRET, "n1", None), (None, "edge", None)],
)
async def test_a_peer_has_all_rights(tls, node_secret, certificate, secret):
    async with node_with(tls, node_secret) as address:
        link = await NodeLink.open(address, PeerCredentials(secret, tls[certificate]))
        await link.send(OperationRequest("rights"), 1)
        while not (received := await link.receive()):
            pass
        assert received[0].message.answer["admin"]
        await link.aclose()


@pytest.mark.parametrize(
    ("node_secret", "certificate", "secret", "why"),
    [
        (SECRET, "edge", None, "needs the cluster's secret"),
        (SECRET, "edge", b"x" * 16, "secret differs from"),
        (None, "till", None, "lacks full permissions"),
        (None, "till", SECRET, "lacks full permissions"),
    ],
)
async def test_any_other_client_is_refused_as_a_peer(tls, node_secret, certificate, secret, why):
    async with node_with(tls, node_secret) as address:
        with pytest.raises(BadToken, match=why):
            await NodeLink.open(address, PeerCredentials(secret, tls[certificate]))


async def test_a_failed_connection_names_its_cause(tls):
    async with node_with(tls, SECRET) as address:
        with pytest.raises(NoLeader, match="as a TLS node does"):
            await NodeLink.open(address, PeerCredentials(SECRET))
        with pytest.raises(UnknownLog, match="quotes"):
            await NodeLink.open(address, PeerCredentials(SECRET, tls["edge"]), "quotes")


@pytest.mark.parametrize(
    ("answer", "is_encrypted", "cause"),
    [
        pytest.param(b"", False, "peer or MQTT port does \\(use its client port", id="closes"),
        pytest.param(None, False, "web or metrics port and not a client port", id="waits"),
        pytest.param(b"", True, "web or MQTT port and not a client port", id="closes at TLS"),
        pytest.param(b"HTTP/1.1 400 Bad Request\r\n\r\n", True, "web or MQTT port and not", id="answers TLS in HTTP"),
    ],
)
async def test_another_port_of_a_node_is_named_as_the_likely_cause(tls, mock_clock, answer, is_encrypted, cause):
    async def serve(stream):
        await stream.receive_some()
        if answer is None:
            mock_clock.jump(61)
            await trio.sleep_forever()
        await stream.send_all(answer)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        credentials = PeerCredentials(SECRET, tls["edge"] if is_encrypted else None)
        with pytest.raises(NoLeader, match=cause):
            await NodeLink.open(Address(*listener.socket.getsockname()), credentials)
        nursery.cancel_scope.cancel()
