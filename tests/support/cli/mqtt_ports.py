"""A cluster with MQTT ports, its CA, and a WebSocket to reach it."""

from __future__ import annotations

import pytest
import wsproto
from wsproto.events import AcceptConnection, BytesMessage, Request

from lanyinglog.cli.local.directory import create_cluster
from lanyinglog.net.address import PAGES_PORT_OFFSET
from support.certificates import Authority
from support.cli_process import Cluster
from support.ports import free_port


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, authority):
    """n1 also has a TLS port and a metrics port, which are the two that ``dev --pages`` would use."""
    found, files = Cluster(tmp_path_factory.mktemp("mqtt"), free_port()), authority.issue("push", "localhost")
    settings = create_cluster(found.directory, port=found.port).members[0].config_file
    spare = found.port + PAGES_PORT_OFFSET
    more = f'mqtt_tls_listen = "127.0.0.1:{spare}"\nmetrics_listen = "127.0.0.1:{spare + 1}"\n'
    settings.write_text(f'{more}mqtt_tls_cert = "{files.cert}"\nmqtt_tls_key = "{files.key}"\n{settings.read_text()}')
    try:
        assert found.start().code == 0
        yield found
    finally:
        found.stop()


class WebSocketStream:
    """Sends each byte in a message of its own, since packets need not align with messages."""

    def __init__(self, stream):
        self._stream, self._frames = stream, wsproto.WSConnection(wsproto.ConnectionType.CLIENT)

    async def open(self, subprotocol="mqtt"):
        await self._stream.send_all(self._frames.send(Request("localhost", "/mqtt", subprotocols=[subprotocol])))
        while not (events := await self._events()):
            pass
        assert isinstance(events[0], AcceptConnection) and events[0].subprotocol == subprotocol
        return self

    async def _events(self):
        self._frames.receive_data(await self._stream.receive_some() or None)
        return list(self._frames.events())

    async def send_all(self, data):
        await self._stream.send_all(b"".join(self._frames.send(BytesMessage(bytes([one]))) for one in data))

    async def receive_some(self, _):
        while not (events := await self._events()):
            pass
        return b"".join(one.data for one in events if isinstance(one, BytesMessage))
