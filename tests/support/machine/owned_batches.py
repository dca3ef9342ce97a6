"""Batches with an owner, and a restart of the state machine."""

from __future__ import annotations

from itertools import count

from lanyinglog.format.batch import encode_batch, parse_batch, with_owner
from support.encoded_runs import encode_columns
from support.mqtt_machine import MqttMachine

_numbers = count(1)


def batch(owner: str, *, size: int = 1, producer: int = 0, number: int = 1) -> bytes:
    encoded = encode_batch(
        (producer or next(_numbers) << 32).to_bytes(16), number, [encode_columns("t", [bytes(size)])]
    )
    return with_owner(parse_batch(encoded), owner).encoded


def restart(log: MqttMachine) -> None:
    log.machine = log.restarted()
    log.mqtt = log.machine.mqtt
