"""`StandaloneBatch`: a batch that is stored outside a client's own sequence, under a producer that its caller chooses.

`Client.publish_once`, the web port, MQTT's outbox and the SQL outbox all encode their batches here. No I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from operator import is_
from typing import Any, NamedTuple, cast

from lanyinglog.client import conditions as conditional
from lanyinglog.client.network.discovery import Servers
from lanyinglog.client.producer.batching import BatchItem, BatchOptions, Source, prepare_batch, with_sorted_headers
from lanyinglog.client.producer.ids import WebKey, key_id, once_id
from lanyinglog.format.batch import RunParts, check_runs, encode_batch
from lanyinglog.format.conditions import Attempt, Requirement
from lanyinglog.format.content import JsonBytes, JsonText, serialized
from lanyinglog.format.tables import Change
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
    alias: bytes | None = None

    def __post_init__(self) -> None:
        check_runs(self.runs)

    def request(self, servers: Servers) -> Publish:
        """The publish for the log of ``servers``, which know the eras of the seqs in its conditions."""
        conditions = b""
        if self.conditions:
            conditions = conditional.encode(self.conditions, servers, len(self.runs), self.attempt)
        encoded = encode_batch(self.producer, self.number, self.runs, conditions=conditions, owner=self.owner)
        return Publish(encoded, servers.log, self.idempotency_key, self.alias)

    def explaining(self, servers: Servers) -> AbstractContextManager[None]:
        """Gives a refusal in its block the condition that did not hold."""
        if not self.conditions:
            return nullcontext()
        return conditional.explaining(self.conditions, servers)


class RepeatableRuns(NamedTuple):
    """Messages, and how a process that repeats them encodes them."""

    runs: Sequence[RunParts]
    identity: Sequence[RunParts]
    """The runs by which a repetition is recognised."""
    sorted_identity: Sequence[RunParts] | None = None
    """``identity`` with the dicts and sets of its payloads in sorted order, if that differs."""


class KeyedContent(NamedTuple):
    """What a batch's producer id and key are derived from."""

    name: str
    identity: Sequence[RunParts]


def repeatable_runs(
    name: str | None, messages: Iterable[BatchItem], identified_by: Iterable[BatchItem] | None
) -> RepeatableRuns:
    """Encodes ``messages`` for the key ``name``. They are their own identity, unless ``identified_by`` has other
    messages, or none.
    """
    items = list(map(_repeatable, messages))
    runs = identity = prepare_batch(_UNTRACED, items).sealed
    if identified_by is not None and identified_by is not messages:
        items = list(map(_repeatable, identified_by))
        if not items:
            return RepeatableRuns(runs, ())
        identity = prepare_batch(_UNTRACED, items).sealed
    if name is None or isinstance(name, WebKey):  # a request's body counts as it is written
        return RepeatableRuns(runs, identity)
    sorted_items = list(map(_in_sorted_order, items))
    if all(map(is_, items, sorted_items)):
        return RepeatableRuns(runs, identity)
    return RepeatableRuns(runs, identity, prepare_batch(_UNTRACED, sorted_items).sealed)


def _repeatable(item: BatchItem) -> BatchItem:
    """``item`` with sorted headers. Its payload is serialized here, so that the program's serializers run once."""
    if isinstance(item, (tuple, list)) and len(item) >= 2 and not isinstance(item[1], (bytes, str)):
        item = _with_payload(item, serialized(item[1]))
    return with_sorted_headers(item)


def _in_sorted_order(item: BatchItem) -> BatchItem:
    """``item`` with the dicts and sets of its payload sorted, or ``item`` itself if that changes nothing."""
    payload = item[1]
    if not isinstance(payload, (JsonText, JsonBytes)):
        return item
    in_order = payload.in_sorted_order()
    if in_order == payload:
        return item
    return _with_payload(item, in_order)


def _with_payload(item: BatchItem, payload: Any) -> BatchItem:
    if isinstance(item, Change):
        return item._replace(payload=payload)
    return cast(BatchItem, (item[0], payload, *item[2:]))


def own_and_alias(name: str, encoded: RepeatableRuns) -> tuple[KeyedContent, KeyedContent | None]:
    """The sources of a batch's own ids, and of its alias if it needs one (`machine.idempotency_keys`)."""
    if isinstance(name, WebKey):
        return KeyedContent(name.former, encoded.identity), KeyedContent(name, encoded.identity)
    if encoded.sorted_identity is None:
        return KeyedContent(name, encoded.identity), None
    return KeyedContent(name, encoded.identity), KeyedContent(name, encoded.sorted_identity)


def batch_once(
    name: str,
    messages: Iterable[BatchItem],
    *,
    identified_by: Iterable[BatchItem] | None,
    conditions: Iterable[Requirement] = (),
) -> StandaloneBatch:
    """The batch of `Client.publish_once`. A log stores it once, and no other batch under its ``name``."""
    encoded = repeatable_runs(name, messages, identified_by)
    own, other = own_and_alias(name, encoded)
    producer = once_id(*own)
    alias = None
    if other is not None:
        alias = once_id(*other) + key_id(other.name)
    owner = ""
    if isinstance(name, WebKey):
        owner = name.owner
    required = conditional.checked(conditions)
    attempt = None
    if required:
        attempt = conditional.attempt_of(producer, required)
    return StandaloneBatch(producer, 1, encoded.runs, required, attempt, owner, key_id(own.name), alias)
