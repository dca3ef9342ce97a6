"""Accepts MQTT connections over TCP, TLS and WebSocket.

Most of this package is imported when the first client comes, so it costs a node without any nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from lanyinglog.mqtt.protocol.packets import PacketError, ReasonCode
from lanyinglog.mqtt.refusals.recent import RefusedClient
from lanyinglog.net.accept import serve_connections
from lanyinglog.net.by_address import network_of
from lanyinglog.net.sockets import address_of, why_broken
from lanyinglog.net.tls.context import PublicTls, Tls
from lanyinglog.net.tls.stream import encrypted
from lanyinglog.session.context import ServerContext, StoredContext
from lanyinglog.session.handshakes import handshake_limiter
from lanyinglog.session.listener import keep_alive
from lanyinglog.session.registry import ClientInfo

if TYPE_CHECKING:
    from lanyinglog.mqtt.server.server import MqttServer

STOP_S_MAX = 2.0
"""How long a node that stops waits for the log to record the end of its MQTT connections."""


class MqttListener:
    """Serves MQTT on the log of ``context``, with tasks in ``nursery``. ``tls`` is for connections to other nodes.

    With ``is_open``, clients of the MQTT ports need no token. WebSockets follow the rule of the web port.
    ``unaltered`` is the setting ``mqtt_unaltered``.
    """

    def __init__(
        self, context: ServerContext, nursery: trio.Nursery, tls: Tls | None, *, is_open: bool, unaltered: bool
    ) -> None:
        self.context = context
        self.server: MqttServer | None = None
        self.public_tls: PublicTls | None = None
        self._nursery, self._tls, self._is_open = nursery, tls, is_open
        self._handshakes = handshake_limiter(context.limits, context.registry)
        self._unaltered = unaltered
        self._is_stopping = False
        context.serve_mqtt = self._serve_websocket

    def listen(self, listeners: Sequence[trio.SocketListener], tls: PublicTls | None = None) -> None:
        """Serves the clients of ``listeners``, over ``tls`` if it is given."""
        self.public_tls = tls or self.public_tls
        if listeners:
            queue = self.context.admission_queue(
                "new MQTT clients",
                is_behind=self._handshakes.is_crowded,
                handshakes=None if tls is None else self._handshakes,
            )
            self._nursery.start_soon(serve_connections, listeners, partial(self._serve_socket, tls), queue)

    async def _serve_socket(self, tls: PublicTls | None, stream: trio.SocketStream) -> None:
        keep_alive(stream)
        info = ClientInfo(address_of(stream), is_trusted=False)
        if self._is_open:
            info.why_stranger = self.context.registry.why_stranger(stream)
        if tls is None:
            await self._serve(stream, info, self._is_open)
            return
        try:
            with self._handshakes.slot(info.address):
                await trio.lowlevel.wait_readable(stream.socket)
                secured = await encrypted(stream, tls.server, to=None)
        except (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError) as error:
            self.context.registry.rejections.note(why_broken(error), network_of(info.address))
            remedy = "have the client use TLS 1.2 or later at this port, and trust the issuer of mqtt_tls_cert"
            refusal = PacketError(ReasonCode.PROTOCOL_ERROR, why_broken(error), remedy=remedy)
            self.context.mqtt_refusals.note(RefusedClient(info.address), refusal)
            return
        info.certificate = secured.certificate if secured.has_certificate else None
        await self._serve(secured, info, self._is_open)

    def _serve_websocket(self, stream: trio.abc.Stream, info: ClientInfo) -> None:
        self._nursery.start_soon(self._serve, stream, info, self.context.authenticator.is_open)

    async def _serve(self, stream: trio.abc.Stream, info: ClientInfo, is_open: bool) -> None:
        if self._is_stopping:
            await trio.aclose_forcefully(stream)
            return
        if self.server is None:
            from lanyinglog.mqtt.server.server import MqttServer

            self.server = MqttServer(self.context, self._nursery, self._tls, unaltered=self._unaltered)
        await self.server.serve(stream, info, is_open=is_open)

    async def stop(self) -> None:
        self._is_stopping = True
        if self.server is not None:
            with trio.move_on_after(STOP_S_MAX):
                await self.server.stop()

    def report(self) -> dict[str, Any]:
        """The numbers of MQTT connections, gaps, refusals and sessions, for a status. Only a node knows those of
        sessions. The others are this process's.
        """
        server = self.server
        own = {"connections": 0, "gaps": 0, "refusals": len(self.context.mqtt_refusals)}
        if server is not None:
            own["connections"] = len(server.context.by_epoch)
            own["gaps"] = server.context.counts.gaps
        if not isinstance(self.context, StoredContext):
            return own
        sessions = self.context.mqtt_log.sessions
        return {**own, "sessions": len(sessions), "sessions_online": sessions.online}
