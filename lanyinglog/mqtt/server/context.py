"""The state that all MQTT connections of a process share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

import trio

from lanyinglog.access.password_checks import PasswordChecker
from lanyinglog.log.histogram import Histogram
from lanyinglog.log.mqtt.log import SessionLog
from lanyinglog.mqtt.protocol.host import MqttCounts
from lanyinglog.mqtt.protocol.messages import MessageCache
from lanyinglog.mqtt.protocol.packets import PacketError
from lanyinglog.mqtt.server.collector import PublishCollector
from lanyinglog.mqtt.server.deadlines import DeadlineWheel
from lanyinglog.mqtt.server.routed_writer import RoutedWriter
from lanyinglog.mqtt.server.shared import SharedSubscriptions
from lanyinglog.net.accept import HandshakeLimiter
from lanyinglog.session.context import ServerContext

UPDATE_BOUNDS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0)
SIGNING_IN_MAX, SIGNING_IN_S_MAX = 5_000, 30.0
"""Connections that wait for their password's check, if ``connections_max`` is no lower, and how long each does."""


class SessionHolder(Protocol):
    """A connection that has a session, or is opening one."""

    ended: trio.Event

    def disconnect(self, refusal: PacketError) -> None: ...

    def lose(self, refusal: PacketError) -> None: ...


@dataclass(slots=True)
class MqttContext:
    """The state that all MQTT connections of a process share. ``by_name`` has the newest connection of each owner and
    client id. ``wait_capacity`` takes a callback.
    """

    server: ServerContext
    log: SessionLog
    nursery: trio.Nursery
    shared: SharedSubscriptions
    writer: RoutedWriter
    collector: PublishCollector
    wait_capacity: Callable[[Callable[[], None]], None]
    cache: MessageCache
    by_name: dict[tuple[str, str], SessionHolder] = field(default_factory=dict)
    by_epoch: dict[int, SessionHolder] = field(default_factory=dict)
    deadlines: DeadlineWheel = field(default_factory=DeadlineWheel)
    counts: MqttCounts = field(default_factory=MqttCounts)
    update_times: Histogram = field(default_factory=lambda: Histogram(UPDATE_BOUNDS_S))
    passwords: PasswordChecker = field(init=False)
    signing_in: HandshakeLimiter = field(init=False)

    def __post_init__(self) -> None:
        self.passwords = PasswordChecker(lambda: self.server.reader.access)
        most = min(SIGNING_IN_MAX, self.server.limits.connections_max)
        self.signing_in = HandshakeLimiter(most=most, within_s=SIGNING_IN_S_MAX)
