"""The leader's part in telling late wills from others (`machine.mqtt.births`)."""

from __future__ import annotations

import math

from lanyinglog.format.batch import encode_batch, skim_batch
from lanyinglog.format.mqtt_sessions import NO_PRODUCER
from lanyinglog.log.mqtt.log import MqttLog
from lanyinglog.machine.mqtt.births import Lateness
from lanyinglog.machine.mqtt.commands import encode_duty

UNDER_WAY_TIMEOUTS = 0.5
"""Election timeouts for which a message may arrive after its sender has died."""


def will_duty(epoch: int, batch: bytes, lateness: Lateness) -> bytes:
    """The command that publishes what is left of the will ``batch``. The log refuses it if ``lateness`` has risen."""
    if lateness is Lateness.ON_TIME:
        return encode_duty("will", epoch, batch=batch)
    if lateness is Lateness.REPLACED or (will := skim_batch(batch, 0, len(batch))) is None:
        return encode_duty("will", epoch)
    _, _, start, stop = will[2][0]
    return encode_duty("overtaken_will", epoch, batch=encode_batch(NO_PRODUCER, 1, [batch[start:stop]]))


class Survivors:
    """Finds the incarnations that have outlived a birth message. Their heartbeats are not in the log."""

    def __init__(self, mqtt: MqttLog) -> None:
        self._mqtt = mqtt
        self._awaited: dict[int, tuple[int, float]] = {}  # by incarnation: a seq, and from when a message counts

    def duties(self, now: float) -> list[bytes]:
        """The commands that record which incarnations have been heard since the newest birth message. There are none
        unless two wills have had the same topic.
        """
        sessions, by_seq = self._mqtt.sessions, dict[int, list[int]]()
        births, known, self._awaited = sessions.wills.births, self._awaited, {}
        newest = births.last_seq, now + UNDER_WAY_TIMEOUTS * self._mqtt.election_timeout_s
        for id, name in sessions.servers().items() if births.newest else ():
            if id in sessions.table.connected and births.heard.get(id, 0) < births.last_seq:
                seq, since = known.get(id, newest)
                if (self._mqtt.gate.heard_at(name, id) or -math.inf) > since:
                    by_seq.setdefault(seq, []).append(id)
                else:
                    self._awaited[id] = seq, since
        return [encode_duty("heard", seq, ids) for seq, ids in by_seq.items()]
