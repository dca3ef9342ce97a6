"""lanyinglog: a Raft-replicated message log with subscriptions, consumer groups and push.

::

    async with lanyinglog.connect("127.0.0.1:7420") as client:      # asyncio or trio
        ack = await client.publish("orders.eu", b"...")
    with lanyinglog.sync.connect("127.0.0.1:7420") as client:       # without an event loop
        ack = client.publish("orders.eu", b"...")

Each node keeps an append-only log (``log/``) in LMDB (``store/``), and replicates it through Raft (``raft/``). A trio
front end serves it over TCP (``session/``). All other folders support those four or stand on them, and
docs/internals/architecture.md has a tour.

The public names are imported when they are first used. So ``import lanyinglog`` costs nothing for programs that need
no client, such as a node.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from lanyinglog._version import __version__

if TYPE_CHECKING:
    from lanyinglog import errors, sync
    from lanyinglog.access.signing import sign_token
    from lanyinglog.cli.environment import from_environment
    from lanyinglog.client.client import BatchBuilder, Client, connect
    from lanyinglog.client.consumer.job import Job
    from lanyinglog.client.consumer.subscription import Subscription
    from lanyinglog.client.consumer.worker import Jobs
    from lanyinglog.client.delayed import DelayedMessage
    from lanyinglog.client.handlers import current_worker
    from lanyinglog.client.history import HistoryPage
    from lanyinglog.client.live_presence import Presence, PresenceChange
    from lanyinglog.client.network.client_state import ClientState
    from lanyinglog.client.network.failures import FailureKind, NodeFailure
    from lanyinglog.client.producer.acks import Ack, Acks, Later, Pending
    from lanyinglog.client.producer.publisher import Publisher
    from lanyinglog.client.rooms import RoomMember, RosterChange
    from lanyinglog.client.tables.table import Table, TableStat
    from lanyinglog.client.tables.updates import DELETE
    from lanyinglog.client.tables.watch import Watch
    from lanyinglog.client.tracing import process_span
    from lanyinglog.errors import *  # noqa: F403
    from lanyinglog.errors import LanyingError, Outcome
    from lanyinglog.format.batch import Message
    from lanyinglog.format.conditions import Condition
    from lanyinglog.format.delayed import CancelOutcome
    from lanyinglog.format.fate import Fate, Fates, JobPage, JobState, JobStatus
    from lanyinglog.format.notifications import Notification, notification, notification_id, withdrawal
    from lanyinglog.format.results import TopicStat
    from lanyinglog.format.rooms import room_topic
    from lanyinglog.format.tables import Change, Row, RowPage
    from lanyinglog.format.topics import topic_token

__all__ = [
    "DELETE",
    "Ack",
    "Acks",
    "BatchBuilder",
    "CancelOutcome",
    "Change",
    "Client",
    "ClientState",
    "Condition",
    "DelayedMessage",
    "FailureKind",
    "Fate",
    "Fates",
    "HistoryPage",
    "Job",
    "JobPage",
    "JobState",
    "JobStatus",
    "Jobs",
    "LanyingError",
    "Later",
    "Message",
    "NodeFailure",
    "Notification",
    "Outcome",
    "Pending",
    "Presence",
    "PresenceChange",
    "Publisher",
    "RoomMember",
    "RosterChange",
    "Row",
    "RowPage",
    "Subscription",
    "Table",
    "TableStat",
    "TopicStat",
    "Watch",
    "__version__",
    "connect",
    "current_worker",
    "errors",
    "from_environment",
    "notification",
    "notification_id",
    "process_span",
    "room_topic",
    "sign_token",
    "sync",
    "topic_token",
    "withdrawal",
]

_HOMES = {
    "Ack": "client.producer.acks",
    "Acks": "client.producer.acks",
    "BatchBuilder": "client.client",
    "CancelOutcome": "format.delayed",
    "Change": "format.tables",
    "Client": "client.client",
    "Condition": "format.conditions",
    "DELETE": "client.tables.updates",
    "DelayedMessage": "client.delayed",
    "Fate": "format.fate",
    "Fates": "format.fate",
    "HistoryPage": "client.history",
    "Job": "client.consumer.job",
    "JobPage": "format.fate",
    "JobState": "format.fate",
    "JobStatus": "format.fate",
    "Jobs": "client.consumer.worker",
    "Later": "client.producer.acks",
    "Message": "format.batch",
    "Notification": "format.notifications",
    "Pending": "client.producer.acks",
    "Presence": "client.live_presence",
    "PresenceChange": "client.live_presence",
    "ClientState": "client.network.client_state",
    "NodeFailure": "client.network.failures",
    "FailureKind": "client.network.failures",
    "Publisher": "client.producer.publisher",
    "RoomMember": "client.rooms",
    "RosterChange": "client.rooms",
    "Row": "format.tables",
    "RowPage": "format.tables",
    "Subscription": "client.consumer.subscription",
    "Table": "client.tables.table",
    "TableStat": "client.tables.table",
    "TopicStat": "format.results",
    "Watch": "client.tables.watch",
    "connect": "client.client",
    "current_worker": "client.handlers",
    "from_environment": "cli.environment",
    "notification": "format.notifications",
    "notification_id": "format.notifications",
    "process_span": "client.tracing",
    "room_topic": "format.rooms",
    "sign_token": "access.signing",
    "topic_token": "format.topics",
    "withdrawal": "format.notifications",
}
"""The module of each lazily imported name. Other names, apart from `errors` and `sync`, are looked up in `errors`."""

if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name in ("errors", "sync"):
            return import_module(f"lanyinglog.{name}")
        home = import_module(f"lanyinglog.{_HOMES.get(name, 'errors')}")
        if not hasattr(home, name):
            raise AttributeError(f"module 'lanyinglog' has no attribute {name!r}")
        value = globals()[name] = getattr(home, name)
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
