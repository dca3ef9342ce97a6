"""Serves ``/mqtt``: MQTT over WebSockets (docs/mqtt.md). The client's CONNECT carries its token."""

from __future__ import annotations

from lanyinglog.errors import BadRequest
from lanyinglog.gateway.http.websocket_handshake import accepted
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.mqtt.protocol.packets import PacketError, ReasonCode
from lanyinglog.mqtt.refusals.recent import RefusedClient
from lanyinglog.session.registry import ClientInfo

MQTT_SUBPROTOCOL, MQTT_31_SUBPROTOCOL = "mqtt", "mqttv3.1"


async def _serve(request: Request) -> None:
    if request.method != "GET" or request.connection.their_http_version == b"1.0":
        raise BadRequest("a WebSocket handshake must be an HTTP/1.1 GET (in nginx: proxy_http_version 1.1)")
    if (serve_mqtt := request.context.server.serve_mqtt) is None:
        raise BadRequest("this process does not serve MQTT")
    offered = {protocol.strip() for protocol in request.headers.get("sec-websocket-protocol", "").lower().split(",")}
    is_31 = MQTT_31_SUBPROTOCOL in offered and MQTT_SUBPROTOCOL not in offered
    subprotocol = MQTT_31_SUBPROTOCOL if is_31 else MQTT_SUBPROTOCOL
    try:
        client = accepted(request.stream, request.headers, request.connection.trailing_data[0], subprotocol)
    except BadRequest as error:
        remedy = f"have the client open a WebSocket with the subprotocol {MQTT_SUBPROTOCOL}, and a proxy pass that on"
        refusal = PacketError(ReasonCode.PROTOCOL_ERROR, error.message, remedy=remedy)
        request.context.server.mqtt_refusals.note(RefusedClient(request.client_info.address), refusal)
        raise
    request.context.keepalive.add(client)
    info = request.client_info
    serve_mqtt(client, ClientInfo(info.address, is_trusted=False, why_stranger=info.why_stranger))


ROUTES = (Route("GET", "/mqtt", Rule.PUBLIC, _serve),)
