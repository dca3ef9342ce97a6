"""The blocking client and its result types, for programs without an event loop. See `docs/python-client.md`."""

from __future__ import annotations

from lanyinglog.client.blocking import (
    BatchBuilder,
    Client,
    Jobs,
    Pending,
    Presence,
    Publisher,
    Subscription,
    Table,
    Transaction,
    Watch,
    connect,
)
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.handlers import current_blocking_worker as current_worker
from lanyinglog.client.live_presence import PresenceChange
from lanyinglog.client.producer.acks import Ack, Acks
from lanyinglog.format.batch import Message
from lanyinglog.format.tables import Row

__all__ = [
    "Ack",
    "Acks",
    "BatchBuilder",
    "Client",
    "Job",
    "Jobs",
    "Message",
    "Pending",
    "Presence",
    "PresenceChange",
    "Publisher",
    "Row",
    "Subscription",
    "Table",
    "Transaction",
    "Watch",
    "connect",
    "current_worker",
]
