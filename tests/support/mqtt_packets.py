"""Random valid MQTT packets, and damaged copies of them, for property tests and fuzzing."""

from __future__ import annotations

import random

from lanyinglog.mqtt.protocol import packets
from lanyinglog.mqtt.protocol.codec import PROPERTIES, WILL_PROPERTIES
from lanyinglog.mqtt.protocol.packets import V5, PacketType, Property

_CHARACTERS = "ab/+#.*> ~2F0$%é温\U0001f600\x01\u2028"


def random_text(rng: random.Random) -> str:
    return "".join(rng.choices(_CHARACTERS, k=rng.choice((0, 1, 2, 3, 8))))


def _value(rng: random.Random, name: Property):
    if name is Property.USER_PROPERTY:
        return [(random_text(rng), random_text(rng)) for _ in range(rng.randint(1, 3))]
    if name is Property.SUBSCRIPTION_IDENTIFIER:
        return [rng.randint(1, (1 << rng.choice((7, 14, 21, 28))) - 1)]
    if name.name.endswith("_DATA"):
        return rng.randbytes(rng.randrange(5))
    if name.name.endswith(("_AVAILABLE", "_FORMAT", "_QOS")) or name.name.startswith("REQUEST_"):
        return rng.randrange(2)
    if name.name.endswith(("_EXPIRY", "_DELAY", "_SIZE")):
        return rng.randint(1, (1 << rng.choice((3, 8, 32))) - 1)
    if name.name.endswith(("_MAXIMUM", "_ALIAS", "_ALIVE")):
        return rng.randint(1, rng.choice((3, 0xFFFF)))
    return random_text(rng)


def random_packet(rng: random.Random, version: int, kind: PacketType | None = None) -> packets.Packet:
    def properties(allowed):
        return {name: _value(rng, name) for name in sorted(allowed) if version == V5 and rng.random() < 0.3}

    def flag():
        return rng.random() < 0.5

    kind = kind or rng.choice([one for one in PacketType if version == V5 or one is not PacketType.AUTH])
    own = properties(PROPERTIES.get(kind, ()))
    packet_id, qos = rng.randint(1, rng.choice((3, 0xFFFF))), rng.randrange(3)
    reason = rng.choice((0, 0x80, 0x87)) if version == V5 else 0
    payload = rng.randbytes(rng.choice((0, 1, 10, 130)))
    match kind:
        case PacketType.CONNECT:
            will = packets.PublishPacket(random_text(rng), payload, qos, 0, flag(), False, properties(WILL_PROPERTIES))
            user, password = rng.choice([(None, None), (random_text(rng), None), (random_text(rng), payload)])
            return packets.ConnectPacket(
                random_text(rng), version, flag(), packet_id, user, password, will if flag() else None, own
            )
        case PacketType.CONNACK:
            return packets.ConnackPacket(rng.choice((0, 0x84, 0x88)), flag(), own)
        case PacketType.PUBLISH:
            dup = bool(qos) and flag()
            return packets.PublishPacket(random_text(rng), payload, qos, packet_id if qos else 0, flag(), dup, own)
        case PacketType.SUBSCRIBE:
            options = (flag(), flag(), rng.randrange(3)) if version == V5 else ()
            requests = [packets.FilterRequest(random_text(rng), qos, *options) for _ in range(rng.randint(1, 3))]
            return packets.SubscribePacket(packet_id, tuple(requests), own)
        case PacketType.UNSUBSCRIBE:
            return packets.UnsubscribePacket(packet_id, tuple(random_text(rng) for _ in range(rng.randint(1, 3))), own)
        case PacketType.SUBACK | PacketType.UNSUBACK:
            has_reasons = version == V5 or kind is PacketType.SUBACK
            return packets.SubackPacket(kind, packet_id, (qos, 0x80) if has_reasons else (), own)
        case PacketType.PINGREQ | PacketType.PINGRESP:
            return packets.PingPacket(kind)
        case PacketType.DISCONNECT:
            return packets.DisconnectPacket(reason, own)
        case PacketType.AUTH:
            return packets.AuthPacket(reason, own)
    return packets.AckPacket(kind, packet_id, reason, own)


def damaged(rng: random.Random, encoded: bytes) -> bytes:
    """``encoded`` with one to three bytes changed, added or removed."""
    changed = bytearray(encoded)
    for _ in range(rng.choice((1, 1, 2, 3))):
        at = rng.randrange(len(changed) + 1)
        old = changed[at] if at < len(changed) else 0
        byte = rng.choice((0, 0x7F, 0x80, 0xFF, rng.randrange(256), old ^ 1 << rng.randrange(8)))
        changed[at : at + rng.choice((0, 1, 1, 1, 1, 2))] = bytes((byte,))
    return bytes(changed)
