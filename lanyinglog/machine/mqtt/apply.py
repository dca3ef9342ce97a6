"""Applies the commands of MQTT, which change sessions and may store a batch."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from lanyinglog.errors import BadBatch, BadRequest, LanyingError
from lanyinglog.format.batch import SkimmedRun
from lanyinglog.format.levels import MQTT_OUTBOX_SINCE, OWNERS_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.machine.commands import KIND_MQTT_UPDATE, SINCE, Command
from lanyinglog.machine.logs import LogTable
from lanyinglog.machine.mqtt.outbox import outbox_refusal
from lanyinglog.machine.mqtt.sessions import MqttSessions
from lanyinglog.machine.state_part import ApplyContext, RunLocation
from lanyinglog.machine.tables import BatchChanges, parse_changes


class MqttMachine(Protocol):
    """The part of the `StateMachine` that `apply_mqtt` needs."""

    last_seq: int
    mqtt: MqttSessions
    logs: LogTable

    @property
    def level(self) -> int: ...

    def context(self, index: int, timestamp: int) -> ApplyContext: ...

    def store(
        self, index: int, batch_runs: Sequence[SkimmedRun], timestamp: int, runs: list[RunLocation]
    ) -> Stored: ...

    def change_tables(self, changes: BatchChanges, stored: Stored, owner: str) -> None: ...


def apply_mqtt(
    machine: MqttMachine, index: int, entry: bytes, command: Command, timestamp: int, runs: list[RunLocation]
) -> Stored | LanyingError:
    """Atomically changes MQTT sessions, and stores the command's batch if it has one."""
    kind, header, batch = command
    if SINCE[kind] > machine.level:
        return BadBatch(f"malformed command of kind {kind}")
    batch_runs = () if batch is None else batch[2]
    count = sum([run[1] for run in batch_runs])
    stored = Stored(machine.last_seq + 1, count, timestamp)
    try:
        changes, is_valid = parse_changes(entry, batch_runs), batch is None or count > 0
    except BadBatch:
        changes, is_valid = (), False
    at = machine.context(index, timestamp)
    apply = machine.mqtt.update if kind == KIND_MQTT_UPDATE else machine.mqtt.duty
    problem: BadRequest | None = None if is_valid else BadBatch("the batch of an MQTT command is malformed")
    has_outbox = bool(machine.logs.is_active or machine.logs.removed) and machine.level >= MQTT_OUTBOX_SINCE
    if is_valid and has_outbox:
        problem = outbox_refusal(batch_runs, machine.logs.routes)
    if problem is None and count and machine.logs.is_active:
        problem = machine.logs.admit(batch_runs, timestamp, is_due=True)
    owner = machine.mqtt.writer_of(kind, header) if changes and machine.level >= OWNERS_SINCE else ""
    if (refusal := apply(header, at, stored if problem is None else problem)) is not None:
        return refusal
    if count:
        machine.store(index, batch_runs, timestamp, runs)
        if changes:
            machine.change_tables(changes, stored, owner)
        for _, run in changes if kind == KIND_MQTT_UPDATE else ():
            machine.mqtt.note_birth(header, run.keys, machine.last_seq)
        if has_outbox and machine.mqtt.outbox.note_stored(batch_runs, stored.first_seq, index):
            machine.mqtt.has_news = machine.mqtt.has_more_to_forward = True
    return stored
