"""Defects of MQTT sessions. Their names begin with ``mqtt_`` (`Defect.run`)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from lanyinglog.format.mqtt_sessions import RETAINED_TABLE, SessionResult, SessionUpdate, StoredSession
from lanyinglog.format.results import Stored
from lanyinglog.groups.coordinator import CoordinatorTerm
from lanyinglog.log.mqtt.link import MqttLink
from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine.mqtt import commands as mqtt_commands
from lanyinglog.machine.mqtt.births import Births
from lanyinglog.machine.mqtt.sessions import MqttSessions
from lanyinglog.machine.mqtt.table import SessionTable
from lanyinglog.mqtt.leader.late_wills import Survivors
from lanyinglog.mqtt.protocol import acknowledgements
from lanyinglog.mqtt.protocol.main_scan import MainScan
from lanyinglog.mqtt.server.collector import PublishCollector
from lanyinglog.store.table_rows import key_prefix
from lanyinglog.store.types import Trim
from simulator.defects import Change, defect


@defect("the log takes the messages of a connection that was taken over", caught_by=["MQTT takeover"])
def mqtt_epoch_is_not_checked() -> Sequence[Change]:
    update = MqttSessions._update

    def unchecked(self: MqttSessions, incarnation: int, epoch: int, operation: int, *others: Any) -> Any:
        if operation == mqtt_commands.PUBLISH:
            return SessionResult(StoredSession(0, "", "", epoch, incarnation, 0, 0), others[-1])
        return update(self, incarnation, epoch, operation, *others)

    return [(MqttSessions, "_update", unchecked)]


@defect("an update that is sent again to a new leader is applied again", caught_by=["MQTT once"])
def mqtt_updates_apply_twice() -> Sequence[Change]:
    update = MqttSessions.update

    def again(self: MqttSessions, header: bytes, *others: Any) -> Any:
        incarnation, number, _, operation = mqtt_commands.HEAD.unpack_from(header)
        is_repeated = number <= self.alive.get(incarnation, 0) and operation & mqtt_commands.HAS_BATCH
        return None if is_repeated else update(self, header, *others)

    return [(MqttSessions, "update", again)]


def _answered_early(is_early: Any) -> Sequence[Change]:
    submit = MqttLink.submit

    def early(self: MqttLink, update: Any, done: Any, now: float) -> None:
        session = self._sessions.table.by_epoch.get(update.epoch) if isinstance(update, SessionUpdate) else None
        if session is None or update.subscribe or not is_early(update):
            submit(self, update, done, now)
            return
        submit(self, update, None, now)
        self._calls.append((done, (SessionResult(session, Stored(0, 0, 0)),)))

    return [(MqttLink, "submit", early)]


@defect("PUBACK is sent when the message is on its way to the leader", caught_by=["MQTT acknowledged is stored"])
def mqtt_early_puback() -> Sequence[Change]:
    return _answered_early(lambda update: update.batch and not any(update[2:]))


@defect(
    "a joint update lacks the messages of its last connection, which gets its PUBACK",
    caught_by=["MQTT acknowledged is stored"],
)
def mqtt_joint_publish_drops_one() -> Sequence[Change]:
    submit = PublishCollector._submit

    def without_last(self: PublishCollector, publishes: Sequence[Any]) -> None:
        submit(self, [*publishes[:-1], publishes[-1]._replace(messages=())] if len(publishes) > 1 else publishes)

    return [(PublishCollector, "_submit", without_last)]


@defect("PUBREL is sent before the log has the PUBREC", caught_by=["MQTT PUBREL is final"])
def mqtt_early_pubrel() -> Sequence[Change]:
    return _answered_early(lambda update: update.delivered and not (update.batch or update.released or update.begun))


@defect("PUBCOMP is sent before the log has forgotten the packet id", caught_by=["MQTT PUBCOMP frees the id"])
def mqtt_early_pubcomp() -> Sequence[Change]:
    return _answered_early(lambda update: update.released and not (update.batch or update.delivered or update.begun))


@defect("a session's position passes messages that are sent but not acknowledged", caught_by=["MQTT nothing is lost"])
def mqtt_position_passes_unacknowledged() -> Sequence[Change]:
    return [(MainScan, "position", property(lambda self: self.scanned))]


@defect("a will is published although it is no longer in the state", caught_by=["MQTT will once"])
def mqtt_will_without_condition() -> Sequence[Change]:
    publish = MqttSessions._duty_will
    return [(MqttSessions, "_duty_will", lambda self, at, epoch: epoch in self.wills.due and publish(self, at, epoch))]


@defect(
    "CONNACK does not wait for the will of the connection that it has taken over",
    caught_by=["MQTT will before CONNACK"],
)
def mqtt_connack_before_will() -> Sequence[Change]:
    return [(MqttLink, "_waits_for_will", lambda self, result: False)]


@defect(
    "a retained will is published whatever its device has said since under another client id",
    caught_by=["MQTT late will"],
)
def mqtt_will_overwrites_birth() -> Sequence[Change]:
    return [(Births, "note", lambda *_: None)]


@defect(
    "the log does not record that a node has outlived a birth message, so wills that are on time are dropped",
    caught_by=["MQTT gone device"],
)
def mqtt_survivors_unrecorded() -> Sequence[Change]:
    return [(Survivors, "duties", lambda self, now: [])]


@defect(
    "the messages of a shared subscriber stay with a silent node whose connections the log has ended",
    caught_by=["MQTT shared messages move"],
)
def mqtt_shares_stay_at_silent_node() -> Sequence[Change]:
    return [(CoordinatorTerm, "_revoke_from_ended_servers", lambda self, active: None)]


@defect(
    "a resumed session gets all messages after its position, including the acknowledged ones",
    caught_by=["MQTT acknowledged is final"],
)
def mqtt_acknowledged_come_again() -> Sequence[Change]:
    return [(acknowledgements.Acknowledgements, "skip", lambda self, seq, *_: seq - 1)]


@defect(
    "a session stores its newest acknowledgement without those that are missing before it",
    caught_by=["MQTT acknowledged is final"],
)
def mqtt_missing_acks_forgotten() -> Sequence[Change]:
    return [(acknowledgements, "pack_seqs", lambda seqs: b"")]


@defect("a checkpoint lacks the positions and packet ids that have changed", caught_by=["state-machine safety"])
def mqtt_progress_not_in_checkpoint() -> Sequence[Change]:
    return [(SessionTable, "put_progress", lambda self, session: self.by_epoch.update({session.epoch: session}))]


@defect("a trim leaves the retained messages out of the base", caught_by=["table equals fold"])
def mqtt_base_lacks_retained() -> Sequence[Change]:
    step = Trimmer.step

    def without(self: Trimmer, goal: int, *, bytes_added: int) -> Trim | None:
        if (trim := step(self, goal, bytes_added=bytes_added)) is None:
            return None
        prefix = key_prefix(RETAINED_TABLE)
        return replace(trim, rows={key: row for key, row in trim.rows.items() if not key.startswith(prefix)})

    return [(Trimmer, "step", without)]
