"""The outbox of ``main``: MQTT messages for other logs that must be stored atomically with a change to ``main``.

Those are retained messages (with their row), messages of QoS 2 (with their packet id) and wills (with their removal).
Each is stored in ``main`` first, wrapped in a message on `outbox_topic`. The leader *forwards* them to their log in
that order (`mqtt.leader.forwarder`). This module has how far it has got, and keeps retention from removing the rest.

Invariants

1. Batch ``number + 1`` of the producer ``since`` begins with the first message after ``forwarded``, whichever leader
   sends it. So the other log recognizes a repetition.
2. A log that is removed takes its waiting messages with it, as it does those that it has stored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from lanyinglog.errors import Lost, WrongLog
from lanyinglog.format import codec
from lanyinglog.format.batch import SkimmedRun
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.mqtt_sessions import OUTBOX_PREFIX
from lanyinglog.format.routes import Routes

_ROW = b"o"


class OutboxProgress(NamedTuple):
    """The messages for one log: the newest has ``last_seq`` in ``main``, and the log has those up to ``forwarded``.

    ``since`` is the entry that began their producer, and ``number`` that of its last batch.
    """

    last_seq: int = 0
    forwarded: int = 0
    since: int = 0
    number: int = 0

    @property
    def is_waiting(self) -> bool:
        return self.forwarded < self.last_seq


def outbox_refusal(runs: Sequence[SkimmedRun], routes: Routes) -> WrongLog | None:
    """The error for a batch with a message for a log that was removed."""
    for topic, *_ in runs:
        if topic.startswith(OUTBOX_PREFIX) and all(OUTBOX_PREFIX + route.id != topic for route in routes):
            return WrongLog("the log of this message was removed")
    return None


class Outbox:
    def __init__(self) -> None:
        self.by_log: dict[str, OutboxProgress] = {}
        """By the log's id."""
        self._has_changed = False

    def of(self, log: str) -> OutboxProgress:
        return self.by_log.get(log) or OutboxProgress()

    @property
    def held_seq(self) -> int:
        """The seq from which retention must keep messages, because some are not forwarded yet."""
        return min(
            (progress.forwarded + 1 for progress in self.by_log.values() if progress.is_waiting), default=SEQ_MAX
        )

    def note_stored(self, runs: Sequence[SkimmedRun], first_seq: int, entry: int) -> bool:
        """Notes a batch that ``main`` has stored. Returns whether it has messages to forward."""
        seq, has_some = first_seq - 1, False
        for topic, count, _, _ in runs:
            if topic.startswith(OUTBOX_PREFIX):
                log = topic.removeprefix(OUTBOX_PREFIX)
                old = self.by_log.get(log) or OutboxProgress(since=entry)
                self.by_log[log] = old._replace(
                    last_seq=seq + count, forwarded=old.forwarded if old.is_waiting else seq
                )
                self._has_changed = has_some = True
            seq += count
        return has_some

    def advance(self, log: str, since: int, number: int, through: int, *, new_since: int | None) -> None:
        """Notes that the batch after ``number`` had the messages up to ``through``, or begins a new producer there."""
        old = self.by_log.get(log)
        if old is None or (old.since, old.number) != (since, number):
            raise Lost("these messages were forwarded already, or their log was removed")
        forwarded = max(old.forwarded, min(through, old.last_seq))
        producer = (since, number + 1) if new_since is None else (new_since, 0)
        self.by_log[log], self._has_changed = OutboxProgress(old.last_seq, forwarded, *producer), True

    def forget_removed(self, routes: Routes) -> None:
        for log in self.by_log.keys() - {route.id for route in routes}:
            del self.by_log[log]
            self._has_changed = True

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        has_changed, self._has_changed = self._has_changed, False
        return {_ROW: codec.pack(sorted(self.by_log.items())) if self.by_log else None} if has_changed else {}

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        if _ROW in rows:
            self.by_log = {log: OutboxProgress(*values) for log, values in codec.unpack_own(rows[_ROW])}
