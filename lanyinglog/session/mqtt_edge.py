"""Serves the connection on which an edge sends the leader the updates of its MQTT sessions (`log.mqtt_relay`)."""

from __future__ import annotations

from collections.abc import Callable

import trio

from lanyinglog.errors import LanyingError, NotLeader
from lanyinglog.log.interfaces import ReadableLog, WritableLog
from lanyinglog.log.mqtt_log import MqttLog
from lanyinglog.log.mqtt_relay import EdgeRelay
from lanyinglog.log.mqtt_reports import decode_forward
from lanyinglog.raft.lease import LeaderLease
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.mqtt import MqttAttach, MqttResults, MqttUpdates, PartJoiner, parts_of
from lanyinglog.wire.replies import Error


class AttachedEdge:
    """One `MqttAttach` request. ``reply`` sends a frame under its id."""

    def __init__(
        self, mqtt: MqttLog, reader: ReadableLog, proposer: WritableLog, reply: Callable[[WireMessage], None]
    ) -> None:
        self._mqtt, self._reader, self._proposer, self._reply = mqtt, reader, proposer, reply
        self._joiner = PartJoiner()
        self._serving: tuple[EdgeRelay, LeaderLease] | None = None
        self._ended = trio.Event()

    async def serve(self, asked: MqttAttach) -> None:
        """Returns when it has replied with an error."""
        try:
            await self._proposer.newest_seq()  # the state then has all that earlier leaders have reported
            if asked.begin:
                await self._mqtt.begin_edge(asked.name, asked.incarnation).wait()
            if (lease := self._proposer.lease()) is None:
                raise self._not_leader()
            sessions = self._mqtt.sessions
            relay = EdgeRelay(
                sessions, asked.incarnation, answered=asked.answered, events=asked.events, send=self._send
            )
        except LanyingError as error:
            self._send(error)
            return
        self._serving = relay, lease
        with self._mqtt.relaying(relay):
            await self._ended.wait()

    def receive(self, message: MqttUpdates) -> None:
        """Raises `ProtocolError`."""
        if self._serving is None or (content := self._joiner.add(message)) is None:
            return
        relay, lease = self._serving
        if lease.lasts:
            self._mqtt.forward(relay, decode_forward(content, relay.incarnation))
        else:
            self._send(self._not_leader())

    def _not_leader(self) -> NotLeader:
        return NotLeader("this node is not the leader", hint=self._reader.leader_client)

    def _send(self, report: bytes | LanyingError) -> None:
        if self._ended.is_set():
            return
        if isinstance(report, LanyingError):
            self._serving = None
            self._ended.set()
            self._reply(Error.of(report))
        else:
            for part, more in parts_of(report):
                self._reply(MqttResults(part, more))
