"""The state that tells a late will from one that is on time."""

from __future__ import annotations

import pytest
from support.mqtt_machine import N1, N2, MqttMachine

from lanyinglog.errors import Lost
from lanyinglog.format import codec
from lanyinglog.format.mqtt_sessions import CloseSession, OpenSession, SessionWill
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import KIND_MQTT_DUTY
from lanyinglog.machine.mqtt.births import Lateness
from lanyinglog.mqtt.leader.late_wills import will_duty
from lanyinglog.mqtt.protocol.messages import InboundMessage, batch_of
from lanyinglog.mqtt.protocol.packets import PublishPacket


def retained(payload: bytes, topic: str = "t") -> bytes:
    return batch_of([InboundMessage.of(PublishPacket(topic, payload, retain=True), topic, None)])


def connect(log: MqttMachine, client_id: str, node: int, *, will=b"offline", owner="", topic="t") -> int:
    log.update(OpenSession(owner, client_id, True, 0, SessionWill(retained(will))), node)
    return log.change(log.mqtt.named(owner, client_id), batch=retained(b"online", topic)).epoch


def due(log: MqttMachine) -> int:
    epoch = connect(log, "old", N1)
    log.duty("end", N1)
    log.duty("tick", 0, [epoch])
    return epoch


@pytest.mark.parametrize(
    ("newer", "lateness"),
    [
        ({}, Lateness.REPLACED),
        ({"will": b"another"}, Lateness.OVERTAKEN),
        ({"owner": "cert:another"}, Lateness.OVERTAKEN),
        ({"topic": "another"}, Lateness.ON_TIME),
    ],
)
def test_the_log_refuses_more_of_a_will_than_is_left(newer, lateness):
    log = MqttMachine(13)
    epoch = due(log)
    connect(log, "new", N2, **newer)
    assert log.mqtt.wills.lateness(epoch) is log.restarted().mqtt.wills.lateness(epoch) is lateness
    for earlier in list(Lateness)[:lateness]:
        assert isinstance(log.apply(KIND_MQTT_DUTY, will_duty(epoch, retained(b"offline"), earlier)), Lost)
    assert log.apply(KIND_MQTT_DUTY, will_duty(epoch, retained(b"offline"), lateness)).count == 2 - lateness
    assert not log.mqtt.wills.due


def test_a_birth_message_is_forgotten_with_the_last_will_of_its_topic():
    log = MqttMachine(13)
    epoch = due(log)
    log.update(CloseSession(connect(log, "new", N2), with_will=False), N2)
    assert log.restarted().mqtt.wills.lateness(epoch) is Lateness.REPLACED
    log.duty("will", epoch)
    assert not log.mqtt.wills.births.newest and not log.restarted().mqtt.wills.births.newest


def test_below_level_13_every_will_is_on_time_and_stored_as_before():
    log = MqttMachine(12)
    epoch = due(log)
    connect(log, "new", N2)
    log.restarted()
    assert [len(codec.unpack(row)) for key, row in log.rows.items() if key.startswith(b"xw")] == [4, 4]
    assert not any(key.startswith((b"xi", b"xh")) for key in log.rows)
    assert isinstance(log.duty("will", epoch, batch=retained(b"offline")), Stored)
