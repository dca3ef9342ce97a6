"""An MQTT client for tests, which sends and receives single packets and does nothing by itself."""

from __future__ import annotations

import trio

from lanyinglog.mqtt.protocol.codec import PacketDecoder, encode_packet
from lanyinglog.mqtt.protocol.packets import (
    V5,
    AckPacket,
    ConnackPacket,
    ConnectPacket,
    DisconnectPacket,
    FilterRequest,
    PacketType,
    Property,
    PublishPacket,
    SubackPacket,
    SubscribePacket,
)

WAIT_S_MAX = 60


def properties(**values):
    return {Property[name.upper()]: value for name, value in values.items()}


class PacketClient:
    connack: ConnackPacket

    def __init__(self, stream: trio.abc.Stream, version: int = V5) -> None:
        self.stream, self.version = stream, version
        self._decoder = PacketDecoder(version)

    async def send(self, *packets) -> None:
        encoded = [one if isinstance(one, bytes) else encode_packet(one, self.version) for one in packets]
        await self.stream.send_all(b"".join(encoded))

    async def receive(self):
        """The next packet, or None if the connection is closed."""
        with trio.fail_after(WAIT_S_MAX):
            while (packet := self._decoder.next_packet()) is None:
                try:
                    arrived = await self.stream.receive_some(1 << 16)
                except trio.BrokenResourceError:
                    return None
                if not arrived:
                    return None
                self._decoder.feed(bytes(arrived))
        return packet

    async def expect(self, kind):
        """The next packet, which must be of this class or `PacketType`."""
        packet = await self.receive()
        assert kind in (type(packet), getattr(packet, "type", None)), packet
        return packet

    async def expect_nothing(self, seconds: float = 3) -> None:
        """For tests in virtual time."""
        with trio.move_on_after(seconds):
            raise AssertionError(f"it got {await self.receive()}")

    async def closed_with(self) -> int | None:
        """Expects the end of the connection. Returns the reason code of its DISCONNECT, if there is one."""
        if (packet := await self.receive()) is None:
            return None
        assert isinstance(packet, DisconnectPacket) and await self.receive() is None, packet
        return packet.reason

    async def connect(self, client_id="c", *, keep=False, token=None, will=None, keep_alive_s=0, **more):
        """With ``keep``, it resumes a persistent session. ``more`` are properties."""
        more = {"session_expiry": 3_600, **more} if keep else more
        login = (None, None) if token is None else ("anybody", token.encode())
        await self.send(
            ConnectPacket(client_id, self.version, not keep, keep_alive_s, *login, will, properties(**more))
        )
        self.connack = await self.expect(ConnackPacket)
        return self

    async def subscribe(self, *filters, qos=1, identifier=0, **options) -> tuple[int, ...]:
        requests = tuple(FilterRequest(one, qos, **options) for one in filters)
        more = properties(subscription_identifier=[identifier]) if identifier else {}
        await self.send(SubscribePacket(1, requests, more))
        return (await self.expect(SubackPacket)).reasons

    async def publish(self, topic, payload=b"x", *, qos=1, retain=False, **more) -> int:
        """Publishes and waits until that is complete. Returns the reason code."""
        await self.send(PublishPacket(topic, payload, qos, 1 if qos else 0, retain, False, properties(**more)))
        reason = (await self.expect(AckPacket)).reason if qos else 0
        if qos == 2 and not reason:
            await self.send(AckPacket(PacketType.PUBREL, 1))
            await self.expect(PacketType.PUBCOMP)
        return reason

    async def messages(self, count: int, *, ack: bool = True) -> list[PublishPacket]:
        """The next ``count`` messages. With ``ack`` it completes their exchanges."""
        found, unfinished = [], 0
        while len(found) < count or unfinished:
            packet = await self.receive()
            if isinstance(packet, AckPacket) and packet.type is PacketType.PUBREL and unfinished:
                await self.send(AckPacket(PacketType.PUBCOMP, packet.packet_id))
                unfinished -= 1
                continue
            assert isinstance(packet, PublishPacket) and len(found) < count, packet
            found.append(packet)
            if ack and packet.qos:
                await self.send(
                    AckPacket(PacketType.PUBACK if packet.qos == 1 else PacketType.PUBREC, packet.packet_id)
                )
                unfinished += packet.qos == 2
        return found

    async def payloads(self, count: int) -> list[bytes]:
        return [one.payload for one in await self.messages(count)]

    async def disconnect(self) -> None:
        await self.send(DisconnectPacket())
        while await self.receive() is not None:
            pass
        await self.stream.aclose()
