"""The requests of the cluster's own processes, such as edges: feeds, MQTT sessions, and who is online there."""

from __future__ import annotations

from functools import cached_property

from lanyinglog.session.edges.mqtt import AttachedEdge
from lanyinglog.session.edges.peers import PeerSession
from lanyinglog.session.interface import ClientSession, SessionPart
from lanyinglog.session.presence.relay import LinkedProcess
from lanyinglog.wire.feed import FeedPing, Follow, PeerRequest
from lanyinglog.wire.mqtt import MqttAttach, MqttUpdates
from lanyinglog.wire.presence import PresenceReport


class _PeerState(SessionPart):
    linked: LinkedProcess | None = None

    @cached_property
    def feeds(self) -> PeerSession:
        session = self.session
        return PeerSession(session.context.stored.peers, session.send_queue, session.client, session.start_task)

    @cached_property
    def mqtt(self) -> AttachedEdge:
        return AttachedEdge(self.session.context, self.session.reply, self.session.start_task)

    def close(self) -> None:
        if self.linked is not None:
            self.session.context.stored.presence_relay.discard(self.linked)


def serve_feed(session: ClientSession, request: int, asked: Follow | FeedPing | PeerRequest) -> None:
    session.part(_PeerState).feeds.answer(request, asked)


def serve_mqtt(session: ClientSession, request: int, asked: MqttAttach | MqttUpdates) -> None:
    session.part(_PeerState).mqtt.answer(request, asked)


def relay_presence(session: ClientSession, request: int, report: PresenceReport) -> None:
    relay, peer = session.context.stored.presence_relay, session.part(_PeerState)
    if peer.linked is None:
        peer.linked = LinkedProcess(session.send_queue, request, session.fail)
        relay.add(peer.linked)
    relay.receive(peer.linked, report)
