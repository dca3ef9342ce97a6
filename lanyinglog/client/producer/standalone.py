"""`StandaloneBatch`: a batch that is stored outside a client's own sequence, under a producer that its caller chooses.

`Client.publish_once`, the web port, MQTT's outbox and the SQL outbox all encode their batches here. No I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import NamedTuple

from lanyinglog.client import conditions as conditional
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.producer.batching import BatchItem, BatchOptions, Source, prepare_batch, with_sorted_headers
from lanyinglog.client.producer.ids import key_id, once_id
from lanyinglog.format.batch import RunParts, check_runs, encode_batch
from lanyinglog.format.conditions import Attempt, Requirement
from lanyinglog.wire.requests import Publish

_UNTRACED = Source(BatchOptions(), is_traced=False)
"""A source that adds no trace context. With a trace context in its headers, a repeated batch would not be the same."""


@dataclass(slots=True)
class StandaloneBatch:
    """Batch ``number`` of ``producer``. Raises `BadBatch` if ``runs`` exceed a limit."""

    producer: bytes
    number: int
    runs: Sequence[RunParts]
    conditions: Sequence[Requirement] = ()
    attempt: Attempt | None = None
    """What the log records a refusal under. Without an attempt, a refusal uses up ``number``."""
    owner: str = ""
    """The user whose share of the log's limits it counts against (`format.owners`). It needs full rights."""
    idempotency_key: bytes | None = None

    def __post_init__(self) -> None:
        check_runs(self.runs)

    def request(self, servers: Servers) -> Publish:
        """The publish for the log of ``servers``, which know the eras of the seqs in its conditions."""
        conditions = b""
        if self.conditions:
            conditions = conditional.encode(self.conditions, servers, len(self.runs), self.attempt)
        encoded = encode_batch(self.producer, self.number, self.runs, conditions=conditions, owner=self.owner)
        return Publish(encoded, servers.log, self.idempotency_key)

    def explaining(self, servers: Servers) -> AbstractContextManager[None]:
        """Gives a refusal in its block the condition that did not hold."""
        if not self.conditions:
            return nullcontext()
        return conditional.explaining(self.conditions, servers)


class RepeatableRuns(NamedTuple):
    """Messages that are encoded alike in every process."""

    runs: Sequence[RunParts]
    identity: Sequence[RunParts]
    """The runs by which a repetition is recognised."""


def repeatable_runs(messages: Iterable[BatchItem], identified_by: Iterable[BatchItem] | None) -> RepeatableRuns:
    """Encodes ``messages``. They are their own identity, unless ``identified_by`` has other messages, or none."""
    runs = prepare_batch(_UNTRACED, map(with_sorted_headers, messages)).sealed
    if identified_by is None or identified_by is messages:
        return RepeatableRuns(runs, runs)
    identifying = list(map(with_sorted_headers, identified_by))
    if not identifying:
        return RepeatableRuns(runs, ())
    return RepeatableRuns(runs, prepare_batch(_UNTRACED, identifying).sealed)


def batch_once(
    name: str,
    messages: Iterable[BatchItem],
    *,
    identified_by: Iterable[BatchItem] | None,
    conditions: Iterable[Requirement] = (),
    owner: str = "",
) -> StandaloneBatch:
    """The batch of `Client.publish_once`. A log stores it once, and no other batch under its ``name``."""
    runs, identity = repeatable_runs(messages, identified_by)
    producer = once_id(name, identity)
    required = conditional.checked(conditions)
    attempt = None
    if required:
        attempt = conditional.attempt_of(producer, required)
    return StandaloneBatch(producer, 1, runs, required, attempt, owner, key_id(name))
