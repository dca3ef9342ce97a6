"""`Write`: an atomic batch that the web port stores, and the three ways in which it gets its producer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from lanyinglog.client.producer.batching import BatchItem
from lanyinglog.client.producer.ids import WebKey
from lanyinglog.format.conditions import Requirement


class Pooled(NamedTuple):
    """Says that a write may use any idle producer of the web port, because the request has no idempotency key."""


class Once(NamedTuple):
    """Says that a write's producer is derived from an idempotency key and the messages, so a retry at any node is a
    duplicate. The log refuses other messages under that key.
    """

    name: WebKey
    identity: Sequence[BatchItem] | None = None
    """The messages that are hashed with ``name``. None stands for the write's own items. If it is empty, the name
    alone identifies a retry.
    """


class Numbered(NamedTuple):
    """Says that a write's caller is itself a producer, which keeps its ``name`` and numbers its batches."""

    name: WebKey
    numbers: Mapping[str, int]
    """The batch's number by log, because the caller does not know which log has its topics. The default is 1."""


class Write(NamedTuple):
    """Messages, puts and deletes that are stored together or not at all. The user's rights are already checked."""

    items: Sequence[BatchItem]
    timeout: float
    conditions: Sequence[Requirement] = ()
    owner: str = ""
    """The user whose share of the log's limits it counts against (`format.owners`), if any."""
    producer: Pooled | Once | Numbered = Pooled()
