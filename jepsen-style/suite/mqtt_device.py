"""The clients of the workloads `mqtt` and `mqtt_once`: paho-mqtt with a persistent session, driven by trio.

Each device publishes in a lane of its own, and subscribes to the messages of all. It drops its connection now and then,
without DISCONNECT, and resumes at any node. Nobody publishes before all have subscribed, so each is owed all messages.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio
from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

import lanyinglog
from lanyinglog.access.tokens import new_key
from lanyinglog.errors import LanyingError
from suite.client_session import OPERATION_S_MAX, Session
from suite.history import FOREIGN
from suite.lasting_tokens import TOKEN_LIFE_S, lasting_token
from suite.message_ids import identify, log_name, log_of, mqtt_prefix, topic_prefix

WINDOW = 8
"""Publishes in flight with 3.1.1. Version 5 has one: a node goes on after a refusal, so if that is lost with the
connection, the refused message rightly follows later ones."""
PAUSE_S = (0.05, 0.3)
STAY_S = (1.0, 12.0)
CONNACK_S_MAX, KEEP_ALIVE_S, RETRY_S, POLL_S = 3.0, 2, 0.1, 0.2
SESSION_EXPIRY_S = 86_400


@dataclass(slots=True)
class _Publish:
    identity: int
    began: int
    sends: int = 1


class Device:
    """One client. It records a publish when that is answered, or by `abandon`."""

    def __init__(self, session: Session, token: str, *, qos: int, is_v5: bool) -> None:
        self._session, self._qos, self._window = session, qos, 1 if is_v5 else WINDOW
        self.is_subscribed = self._is_connected = self._has_session = False
        self.pending: dict[int, _Publish] = {}
        self.last_acked = -1
        self.received: set[int | None] = set()
        self._node = ""
        self._leaves_at = self._publishes_at = 0.0
        self._options: dict[str, Any] = {}
        name = f"lane{session.lane}"
        if is_v5:
            self._paho = paho.Client(CallbackAPIVersion.VERSION2, name, protocol=paho.MQTTv5)
            self._options = {"clean_start": False, "properties": Properties(PacketTypes.CONNECT)}
            self._options["properties"].SessionExpiryInterval = SESSION_EXPIRY_S
        else:
            self._paho = paho.Client(CallbackAPIVersion.VERSION2, name, clean_session=False)
        self._paho.username_pw_set(name, token)
        self._paho.on_connect, self._paho.on_subscribe = self._on_connack, self._on_suback
        self._paho.on_publish, self._paho.on_message = self._on_answer, self._on_message

    async def drive(self, *, publishes: Callable[[], bool], until: Callable[[], bool]) -> None:
        """Keeps a connection and serves it. It begins new messages while ``publishes()``."""
        while not until():
            now, connection = trio.current_time(), self._paho.socket()
            if not isinstance(connection, socket.socket) or now >= self._leaves_at:
                await trio.sleep(RETRY_S)
                self._connect()
                continue
            if self._is_connected and now >= self._publishes_at and publishes():
                self._publish(self._session.rng.randint(1, self._window))
                continue  # a failed write closes the socket
            with trio.move_on_after(min(POLL_S, self._publishes_at - now) if self._publishes_at > now else POLL_S):
                await trio.lowlevel.wait_readable(connection)
            self._paho.loop_read()
            if self._paho.socket() is not None:
                self._paho.loop_write()
                self._paho.loop_misc()

    def _connect(self) -> None:
        self._is_connected, self._leaves_at = False, trio.current_time() + CONNACK_S_MAX
        self._node = self._session.rng.choice(list(self._session.servers))
        # If a connection ends before its CONNACK, paho 2.2 sends PUBLISH again for a message whose PUBREL it has sent.
        # That breaks the protocol (4.3.3), and any broker would store the message twice.
        for message in self._paho._out_messages.values():
            if message.state == paho.mqtt_ms_resend_pubrel:
                message.state = paho.mqtt_ms_wait_for_pubcomp
        with suppress(OSError):  # the proxy accepts at once, so this does not block
            self._paho.connect(*self._session.mqtt_servers[self._node], KEEP_ALIVE_S, **self._options)

    def _publish(self, count: int) -> None:
        self._publishes_at = trio.current_time() + self._session.rng.uniform(*PAUSE_S)
        for _ in range(min(count, self._window - len(self.pending))):
            identity, [(topic, payload)] = self._session.next_messages(1)
            one = _Publish(identity, self._session.now())
            self.pending[self._paho.publish(topic.replace(".", "/"), payload, self._qos).mid] = one

    def _on_connack(self, _client: object, _: object, flags: Any, reason: Any, _properties: object) -> None:
        if reason.is_failure:
            return
        self._is_connected, self._leaves_at = True, trio.current_time() + self._session.rng.uniform(*STAY_S)
        if self._has_session:
            self._record("mqtt-resume", present=bool(flags.session_present))
        self._has_session = True
        for one in self.pending.values():  # paho sends them again now
            one.sends += self._qos == 1
        if not self.is_subscribed:
            self._paho.subscribe(mqtt_prefix(self._qos, self._session.lane).replace(".", "/") + "#", self._qos)

    def _on_suback(self, _client: object, _: object, _id: int, reasons: Any, _properties: object) -> None:
        self.is_subscribed = reasons[0].value == self._qos
        if self.is_subscribed:
            self._record("mqtt-subscribe", qos=self._qos)
        else:
            self._leaves_at = 0.0  # the disk is full

    def _on_answer(self, _client: object, _: object, packet_id: int, reason: Any, _properties: object) -> None:
        one = self.pending.pop(packet_id)
        if not reason.is_failure:
            self.last_acked = one.identity
            self._record_publish(one, "ok")
        else:
            # paho ignores a refusal in PUBREC. What PUBCOMP then says is also the answer to a repeated PUBREL.
            is_definite = self._qos == 1 and one.sends == 1
            self._record_publish(one, "fail" if is_definite else "info", e=f"mqtt_{reason.value:#x}")

    def _on_message(self, _client: object, _: object, message: Any) -> None:
        identity = identify(message.topic.replace("/", "."), message.payload)
        self.received.add(identity)
        self._session.counters.read += 1
        self._session.counters.marks[f"received in lane {self._session.lane}"] = len(self.received)
        self._record("mqtt-receive", id=FOREIGN if identity is None else identity, dup=bool(message.dup))

    def abandon(self) -> None:
        """Records the publishes that were never answered."""
        while self.pending:
            self._record_publish(self.pending.popitem()[1], "info", e="mqtt_unanswered")

    def _record_publish(self, one: _Publish, result: str, **more: object) -> None:
        self._session.counters.operations[result] += 1
        self._session.counters.messages += result == "ok"
        self._record("publish", t0=one.began, r=result, id=one.identity, n=1, sends=one.sends, **more)

    def _record(self, kind: str, **fields: object) -> None:
        session = self._session
        session.record({"f": kind, "w": session.lane, "t1": session.now(), "at": self._node, **fields})


async def _new_token(session: Session, key: str) -> str | None:
    """None if the run has stopped before the log took the key."""
    private, public = new_key()
    while not session.stopping:
        with suppress(LanyingError):
            async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
                topics = [f"{topic_prefix(session.lane)}suite.>"]
                rights = {"publish": topics, "subscribe": topics, "life_s": TOKEN_LIFE_S}
                await client.ask("key_set", key=key, public=public, **rights)
            return lasting_token(private, key=key, user="devices")
        await session.sleep(RETRY_S)
    return None


async def run_devices(session: Session, qos: int) -> Callable[[], Awaitable[None]] | None:
    """Runs a device in each lane until the run stops. Returns what finishes their work after healing."""
    if (token := await _new_token(session, f"mqtt{qos}-{log_name(log_of(session.lane))}")) is None:
        return None
    devices = [Device(lane, token, qos=qos, is_v5=number % 2 == 1) for number, lane in enumerate(session.lanes)]
    await _drive_all(devices, devices, until=lambda: session.stopping)
    return partial(_finish, devices)


async def _drive_all(devices: Sequence[Device], publishers: Sequence[Device], *, until: Callable[[], bool]) -> None:
    def publishes(device: Device) -> bool:
        return device in publishers and all(one.is_subscribed for one in devices)

    async with trio.open_nursery() as nursery:
        for device in devices:
            nursery.start_soon(partial(device.drive, publishes=partial(publishes, device), until=until))


async def _finish(devices: Sequence[Device]) -> None:
    """MQTT has no way to ask for the log's end. So one device publishes once more, and all wait for that message."""
    first = devices[0]
    try:
        await _drive_all(devices, (), until=lambda: not any(one.pending for one in devices))
        before = first.last_acked
        await _drive_all(devices, (first,), until=lambda: bool(first.pending) or first.last_acked != before)
        await _drive_all(devices, (), until=lambda: not first.pending)
        await _drive_all(devices, (), until=lambda: all(first.last_acked in one.received for one in devices))
    finally:
        for device in devices:
            device.abandon()
