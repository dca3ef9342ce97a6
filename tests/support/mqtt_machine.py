"""A state machine with the commands of MQTT sessions, as nodes and their leader would propose them."""

from __future__ import annotations

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.mqtt_sessions import NO_PRODUCER, OpenSession, SessionUpdate, SessionWill, StoredSession
from lanyinglog.machine.commands import KIND_LEVEL, KIND_MQTT_DUTY, KIND_MQTT_UPDATE, encode_entry
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.mqtt.commands import encode_duty, encode_update
from lanyinglog.machine.state_machine import StateMachine
from support.encoded_runs import encode_columns

N1, N2 = 101, 102
"""The first incarnations of two nodes."""


def batch(payload: bytes = b"x", topic: str = "t") -> bytes:
    return encode_batch(NO_PRODUCER, 1, [encode_columns(topic, [payload])])


class MqttMachine:
    def __init__(self, level: int = 9) -> None:
        self.machine = StateMachine()
        self.mqtt = self.machine.mqtt
        self.rows: dict[bytes, bytes] = {}
        self.apply(KIND_LEVEL, encode_level(level, "test"))
        self.duty("begin", "n1", 0, N1)
        self.duty("begin", "n2", 0, N2)

    def apply(self, kind: int, body: bytes):
        self.entry = encode_entry(1, [(kind, body)])
        self.applied = self.machine.apply(self.machine.applied + 1, self.entry)
        return self.applied.results[0]

    def duty(self, name: str, *values, batch: bytes = b""):
        return self.apply(KIND_MQTT_DUTY, encode_duty(name, *values, batch=batch))

    def update(self, update, node: int = N1):
        return self.apply(KIND_MQTT_UPDATE, encode_update(node, self.mqtt.alive.get(node, 0) + 1, update))

    def open(self, client_id="c", *, node=N1, clean=False, expiry_s=60, will_delay_s=None, owner="") -> StoredSession:
        will = None if will_delay_s is None else SessionWill(batch(b"will"), will_delay_s)
        if isinstance(
            result := self.update(OpenSession(owner, client_id, clean, expiry_s, will, True), node), LanyingError
        ):
            raise result
        return self.mqtt.named(owner, client_id)

    def change(self, session: StoredSession, **fields) -> StoredSession:
        if isinstance(result := self.update(SessionUpdate(session.epoch, **fields), session.incarnation), LanyingError):
            raise result
        return self.mqtt.named(session.owner, session.client_id)

    def restarted(self) -> StateMachine:
        """A machine that is loaded from all checkpoints so far, and one more."""
        for key, row in self.machine.take_checkpoint().rows.items():
            if row is None:
                self.rows.pop(key, None)
            elif key < b"}":
                self.rows[key] = row
        machine = StateMachine()
        machine.load(self.machine.applied, sorted(self.rows.items()))
        return machine
