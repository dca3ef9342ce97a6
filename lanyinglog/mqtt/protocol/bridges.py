"""What a Mosquitto bridge needs beyond the standard. No I/O.

Below version 5 it can't ask for subscription options or state its window, and it sends a message again until that is
acknowledged. It also reports its own state below ``$SYS``, for which nobody thinks of giving it a right.
"""

from __future__ import annotations

from dataclasses import replace

from lanyinglog.mqtt.protocol.names import bridge_state, is_shared
from lanyinglog.mqtt.protocol.packets import ConnectPacket, PacketError, SubscribePacket

WINDOW_BRIDGE = 20
"""Mosquitto's default ``max_inflight_messages``. Beyond it, it acknowledges messages of QoS 2 and drops them."""


def is_bridge(connect: ConnectPacket) -> bool:
    """Whether ``connect`` comes from a Mosquitto bridge. One of version 5, or without ``try_private``, is known only by
    its will.
    """
    return connect.try_private or (connect.will is not None and connect.will.topic == bridge_state(connect.client_id))


def with_bridge_options(packet: SubscribePacket) -> SubscribePacket:
    """``packet`` as ``try_private`` means it: without echoes, and with the retain flag as it was published."""
    requests = (
        request._replace(no_local=not is_shared(request.filter), retain_as_published=True)
        for request in packet.requests
    )
    return replace(packet, requests=tuple(requests))


def dropped_state(refusal: PacketError) -> PacketError:
    """What to report if a bridge's own state is refused. That is no reason to keep its messages out."""
    why = f"the bridge goes on, but its state is not stored: {refusal.message}"
    remedy = "set notifications_local_only true in the bridge"
    return PacketError(refusal.reason, why, remedy=remedy, action=refusal.action, topic=refusal.topic, is_routine=True)
