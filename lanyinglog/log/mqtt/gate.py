"""The leader's end of the links of nodes and edges (`link`): queues their updates, and notes who lives. No I/O.

The state machine alone keeps updates in order and applies them once. The gate only keeps repeated and early ones out of
the log, so that a slow disk is not given ever more to write.
"""

from __future__ import annotations

from contextlib import suppress

from lanyinglog.errors import Busy
from lanyinglog.log.batcher import Batcher, Ticket
from lanyinglog.machine.commands import KIND_MQTT_DUTY, KIND_MQTT_UPDATE
from lanyinglog.machine.mqtt.commands import UPDATE_BYTES_MIN, declined, encode_duty, messages_in
from lanyinglog.machine.mqtt.sessions import MqttSessions
from lanyinglog.raft.messages import Forward

Sender = str | int
"""The name of a node, or the incarnation of an edge, because names of edges need not be unique."""


class MqttGate:
    def __init__(self, sessions: MqttSessions, batcher: Batcher) -> None:
        self._sessions = sessions
        self._batcher = batcher
        self._heard: dict[Sender, tuple[int, float]] = {}  # incarnation, and when
        self._queued: dict[Sender, tuple[int, int, Ticket]] = {}  # incarnation, number and ticket of its last

    def heard_at(self, node: str, incarnation: int) -> float | None:
        """When this node, as the leader, last had a message from ``incarnation``."""
        id, at = self._heard.get(incarnation) or self._heard.get(node, (0, 0.0))
        return at if id == incarnation else None

    def forget_ended_edges(self) -> None:
        for id in [sender for sender in self._heard if isinstance(sender, int) and sender not in self._sessions.alive]:
            del self._heard[id]
            self._queued.pop(id, None)

    def admit(self, node: Sender, message: Forward, now: float, *, has_space: bool) -> None:
        """Queues the new updates of ``message``. What the queue can't take is dropped: the node will repeat it."""
        id = message.incarnation
        self._heard[node] = id, now
        if not message.updates:
            return
        with suppress(Busy):
            number = self._last_number(node, message, now)
            if number is None or message.first > number + 1:
                return
            for body in message.updates[number + 1 - message.first :]:
                if len(body) < UPDATE_BYTES_MIN:
                    return  # no node sends such bytes
                stored = body if has_space else declined(body)
                number += 1
                self._queued[node] = (
                    id,
                    number,
                    self._batcher.submit(KIND_MQTT_UPDATE, stored, now, messages_in(stored)),
                )

    def _last_number(self, node: Sender, message: Forward, now: float) -> int | None:
        """The number of the sender's last update that is queued or applied, or None if none may follow. For a node's
        new incarnation, it queues the command that begins it.
        """
        id, queued = message.incarnation, self._queued.get(node)
        if queued is not None and queued[0] == id and queued[2].result is None:
            return queued[1]
        if id in self._sessions.alive:
            return max(self._sessions.alive[id], message.answered)
        if isinstance(node, int):
            return None
        if message.previous == id:  # its node has applied its beginning, but a new leader may not have yet
            return None if self._sessions.nodes.get(node) == id else message.answered
        if self._sessions.nodes.get(node, 0) != message.previous:
            return None
        begin = encode_duty("begin", node, message.previous, id)
        self._queued[node] = id, 0, self._batcher.submit(KIND_MQTT_DUTY, begin, now)
        return 0
