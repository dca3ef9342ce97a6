"""The users of the workload `rooms`. They speak the protocols frame by frame, so that no retry hides a refusal.

Each request notes the highest seq that the backend had seen acknowledged before it. The checker needs that to tell
whether a refusal was right.
"""

from __future__ import annotations

import secrets
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Any

import trio

from lanyinglog.errors import Forbidden, LanyingError, NoLeader, OutcomeUnknown
from lanyinglog.format.batch import decode_run, encode_batch, encode_in_parts
from lanyinglog.mqtt.protocol import packets as mqtt
from lanyinglog.mqtt.protocol.codec import PacketDecoder, encode_packet
from lanyinglog.net.address import Address
from lanyinglog.net.sockets import ENDS
from lanyinglog.remote.node_link import NodeLink
from lanyinglog.wire.replies import Acked, Error, Push, Subscribed
from lanyinglog.wire.requests import Hello, Origin, Publish, Start, Subscribe
from suite.client_session import Session
from suite.history import FOREIGN
from suite.message_ids import ROOM_TOPICS, ROOMS, identify, lane_of
from suite.mqtt_device import RETRY_S, SESSION_EXPIRY_S

LOBBY = 0
"""The room that nobody leaves."""
STAY_S, PAUSE_S, SILENCE_S = (1.0, 10.0), (0.2, 1.0), 3.0
MOVES = 0.1
"""The share of changes after which a user connects anew, so that its rooms are loaded just then."""
HISTORY_SEQS = 1_000
CREDIT = 1 << 30


@dataclass(slots=True)
class School:
    acked_seq: int = 0


@dataclass(slots=True)
class _Request:
    """A subscription, or the publish of the message ``identity``. ``through`` is how far a subscription has got."""

    room: int
    acked_seq: int
    began: int
    identity: int | None = None
    through: int = 0


class RoomUser(ABC):
    """One connection after the other, to any node or edge. ``lanes`` has the lane of its messages for each room."""

    PROTOCOL: str

    def __init__(self, school: School, lanes: Mapping[int, Session], name: str, token: str) -> None:
        self.name = name
        self.newest_ids: dict[int, int] = {}
        """The last message that it got of each lane."""
        self._school, self._lanes, self._session, self._token = school, lanes, lanes[LOBBY], token
        self._server = ""
        self._requests: dict[int, _Request] = {}
        self._wanted: set[int] = set()
        self._pause = trio.CancelScope()

    @abstractmethod
    async def _greet(self, stream: trio.SocketStream) -> None: ...

    @abstractmethod
    async def _subscribe(self, number: int, request: _Request) -> None: ...

    @abstractmethod
    async def _publish(self, number: int, topic: str, payload: bytes) -> None: ...

    @abstractmethod
    async def _receive(self) -> None:
        """Waits for bytes, and records what they say. Raises if the connection is of no more use."""

    def use_soon(self, room: int) -> None:
        self._wanted.add(room)
        self._pause.cancel()

    async def run(self) -> None:
        rng = self._session.rng
        while True:
            self._server = rng.choice([*self._session.servers, *self._session.nodes_behind_edges])
            try:
                with trio.move_on_after(rng.uniform(*STAY_S)):
                    await self._visit()
            except* (LanyingError, OSError, trio.TooSlowError, *ENDS):
                await trio.sleep(RETRY_S)
            finally:
                for number in list(self._requests):
                    self._end(number, OutcomeUnknown("the connection has ended"))

    async def _visit(self) -> None:
        address = self._session.ports[self._server][self.PROTOCOL]
        async with await trio.open_tcp_stream(*address) as stream, trio.open_nursery() as tasks:
            with trio.fail_after(SILENCE_S):
                await self._greet(stream)
            tasks.start_soon(self._listen)
            await self._act()
            tasks.cancel_scope.cancel()

    async def _listen(self) -> None:
        while True:
            with trio.fail_after(SILENCE_S):
                await self._receive()

    async def _act(self) -> None:
        """Uses all rooms, then each after a change, and any now and then. Returns in order to connect anew."""
        rng, numbers, rooms = self._session.rng, count(1), set(range(len(ROOMS)))
        while True:
            for room in rooms:
                await self._subscribe(number := next(numbers), self._begin(number, room))
                identity, [message] = self._lanes[room].next_messages(1)
                self._begin(number := next(numbers), room, identity)
                await self._publish(number, *message)
            with trio.move_on_after(0 if self._wanted else rng.uniform(*PAUSE_S)) as self._pause:
                await trio.sleep_forever()
            wanted, self._wanted = self._wanted, set()
            if wanted and rng.random() < MOVES:
                return
            rooms = wanted or {rng.randrange(len(ROOMS))}

    def _begin(self, number: int, room: int, identity: int | None = None) -> _Request:
        self._requests[number] = _Request(room, self._school.acked_seq, self._session.now(), identity)
        return self._requests[number]

    def _end(self, number: int, error: LanyingError | None) -> None:
        request = self._requests.pop(number)
        if isinstance(error, Forbidden):
            right = "subscribe" if request.identity is None else "publish"
            self._record("room-refused", t0=request.began, room=request.room, right=right, acked=request.acked_seq)
        if request.identity is not None:
            lane = self._lanes[request.room]
            if error is None:
                lane.published(request.began, request.identity, 1, 0, 0)
            else:
                lane.publish_failed(request.began, request.identity, 1, error)

    def _identify(self, topic: str, payload: bytes) -> int:
        self._session.counters.read += 1
        if (identity := identify(topic, payload)) is None:
            return FOREIGN
        self.newest_ids[lane_of(identity)] = identity
        return identity

    def _record(self, kind: str, **fields: Any) -> None:
        session = self._session
        session.record(
            {"f": kind, "w": session.lane, "t1": session.now(), "at": self._server, "user": self.name, **fields}
        )


class TcpUser(RoomUser):
    """Each subscription begins at another seq, mostly in the history."""

    PROTOCOL = "tcp"
    _link: NodeLink

    async def _greet(self, stream: trio.SocketStream) -> None:
        tls, (host, _) = self._session.tls, self._session.ports[self._server][self.PROTOCOL]
        secured = stream if tls is None else trio.SSLStream(stream, tls, server_hostname=host)
        self._link = NodeLink(Address(self._server, 0), secured)
        await self._link.send(Hello(token=self._token), 0)
        while not await self._link.receive():
            pass

    async def _subscribe(self, number: int, request: _Request) -> None:
        back = self._session.rng.choice((0, 2, 20, HISTORY_SEQS))
        request.through = max(0, request.acked_seq - back)
        start = Start(Origin.SEQ, request.through + 1)
        await self._link.send(Subscribe((_filter(request.room),), start, CREDIT, CREDIT), number)

    async def _publish(self, number: int, topic: str, payload: bytes) -> None:
        batch = encode_batch(secrets.token_bytes(16), 1, [encode_in_parts(topic, [payload])])
        await self._link.send(Publish(batch), number)

    async def _receive(self) -> None:
        for number, reply in await self._link.receive():
            if isinstance(reply, Push):
                self._on_push(self._requests[number], reply)
            elif isinstance(reply, Acked | Error) and number in self._requests:
                self._end(number, reply.exception() if isinstance(reply, Error) else None)
            elif isinstance(reply, Subscribed) and reply.next_seq != self._requests[number].through + 1:
                raise NoLeader("the subscription begins elsewhere")

    def _on_push(self, request: _Request, push: Push) -> None:
        runs = (decode_run(one.run, first_seq=one.first_seq, timestamp=one.timestamp) for one in push.items)
        got = [self._identify(one.topic, one.payload) for run in runs for one in run if one.seq > push.prev]
        self._record("room-push", room=request.room, after=request.through, through=push.through, ids=got)
        request.through = push.through


class MqttUser(RoomUser):
    """A persistent session at QoS 1, whose subscriptions outlast its memberships."""

    PROTOCOL = "mqtt"
    _stream: trio.SocketStream
    _decoder: PacketDecoder

    async def _greet(self, stream: trio.SocketStream) -> None:
        self._stream, self._decoder, self._sending = stream, PacketDecoder(mqtt.V5), trio.Lock()
        expiry = {mqtt.Property.SESSION_EXPIRY: SESSION_EXPIRY_S}
        await self._send(mqtt.ConnectPacket("phone", mqtt.V5, False, 0, "", self._token.encode(), None, expiry))

    async def _send(self, packet: mqtt.Packet) -> None:
        async with self._sending:
            await self._stream.send_all(encode_packet(packet, mqtt.V5))

    async def _subscribe(self, number: int, request: _Request) -> None:
        name = _filter(request.room).replace(".", "/").replace(">", "#")
        await self._send(mqtt.SubscribePacket(number, (mqtt.FilterRequest(name, 1),)))

    async def _publish(self, number: int, topic: str, payload: bytes) -> None:
        await self._send(mqtt.PublishPacket(topic.replace(".", "/"), payload, 1, number))

    async def _receive(self) -> None:
        if not (arrived := await self._stream.receive_some()):
            raise NoLeader("the server has closed the connection")
        self._decoder.feed(bytes(arrived))
        while (packet := self._decoder.next_packet()) is not None:
            if isinstance(packet, mqtt.PublishPacket):
                self._record("room-receive", ids=[self._identify(packet.topic.replace("/", "."), packet.payload)])
                with suppress(*ENDS):  # what has arrived counts, even if the connection is closed
                    await self._send(mqtt.AckPacket(mqtt.PacketType.PUBACK, packet.packet_id))
            elif isinstance(packet, mqtt.AckPacket):
                self._end(packet.packet_id, _error_of(packet.reason))
            elif isinstance(packet, mqtt.SubackPacket):
                if (error := _error_of(packet.reasons[0])) is None:
                    self._record("room-subscribed", room=self._requests[packet.packet_id].room)
                self._end(packet.packet_id, error)


def _filter(room: int) -> str:
    return ROOM_TOPICS[room].removesuffix("chat") + ">"


def _error_of(reason: int) -> LanyingError | None:
    if reason == mqtt.ReasonCode.NOT_AUTHORIZED:
        return Forbidden("not authorized")
    return None if reason < mqtt.FAILURE else OutcomeUnknown(f"reason {reason:#x}")
