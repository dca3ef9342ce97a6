"""A message's fate: where it stands in each consumer group (docs/message-fate.md). Nodes and clients share these."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from enum import StrEnum
from typing import Any, Self

FATES_LIMIT = 5
FATES_LIMIT_MAX = 20
JOBS_LIMIT = 100
JOBS_LIMIT_MAX = 1_000
FATE_KEY_BYTES_MAX = 1_024
"""The longest key that can be searched for. A fate shows only so much of a longer one."""


class JobState(StrEnum):
    """Where a message stands in one consumer group."""

    WAITING = "waiting"
    """No worker has started it yet."""
    RUNNING = "running"
    """A worker has it, and has started it or may have."""
    RETRYING = "retrying"
    """It has failed, and awaits a retry."""
    DEAD = "dead"
    """It has become a dead letter."""
    FINISHED = "finished"
    """A worker has acknowledged it, or the group has skipped it."""
    UNKNOWN = "unknown"
    """The leader can't tell. `JobStatus.why` gives the reason."""


WHY: Mapping[str, tuple[JobState, str]] = {
    "paused": (JobState.WAITING, "the group is paused"),
    "no_members": (JobState.WAITING, "no worker is connected"),
    "silent": (JobState.WAITING, "no worker responds"),
    "earlier_message": (JobState.WAITING, "an earlier message must finish first"),
    "too_many_failures": (JobState.WAITING, "too many other messages await a retry"),
    "queued": (JobState.WAITING, "it waits for a free worker"),
    "prefetched": (JobState.WAITING, "a worker has prefetched it"),
    "started": (JobState.RUNNING, "a worker has started it"),
    "delivered": (JobState.RUNNING, "a worker has it, and may have started it"),
    "fetched": (JobState.RUNNING, "an HTTP worker has fetched it"),
    "committing": (JobState.RUNNING, "a change of its state is being committed"),
    "backoff": (JobState.RETRYING, "it has failed, and awaits a retry"),
    "dead_letter": (JobState.DEAD, "its dead letter is pending"),
    "dropped": (JobState.DEAD, "its dead letter was dropped or removed"),
    "acknowledged": (JobState.FINISHED, "a worker has acknowledged it"),
    "skipped": (JobState.FINISHED, "the group has skipped it"),
    "acknowledged_or_skipped": (JobState.FINISHED, "it was acknowledged or skipped"),
    "awaits_members": (JobState.UNKNOWN, "workers are rejoining, and one may have it: ask again"),
    "searching": (JobState.UNKNOWN, "finished or dead; the leader is still reading dead letters: ask again"),
    "too_many_letters": (JobState.UNKNOWN, "finished or dead; too many dead letters are newer"),
    "ambiguous_letter": (JobState.UNKNOWN, "finished or dead; the leader can't tell which dead letter is its own"),
    "redriven_or_dropped": (JobState.UNKNOWN, "it was a dead letter, and has since been finished or dropped"),
    "removed": (JobState.UNKNOWN, "the log no longer has it"),
}
"""Each value of `JobStatus.why`, with its state and its meaning."""


@dataclass(frozen=True, slots=True)
class JobStatus:
    """Where one message stands in one consumer group, and why.

    A field is None if it does not apply, if the leader does not know it, or if the caller may not see it.
    """

    group: str
    """The name of the consumer group. The group of a webhook is ``webhook.NAME``."""
    seq: int
    """The seq under which workers get it. After a redrive, that is its dead letter's."""
    state: JobState
    """Where the message stands in the group."""
    why: str
    """A code that refines the state, such as ``paused`` or ``acknowledged``."""
    waits_for: int | None = None
    """The seq of the message that must finish first."""
    worker: str | None = None
    """The id of the worker that has it."""
    address: str | None = None
    """The network address of that worker."""
    host: str | None = None
    """The host name of that worker."""
    process: int | None = None
    """The process id of that worker."""
    started_at: int | None = None
    """When the worker reported its start to this leader, in nanoseconds since the epoch."""
    failures: int | None = None
    """The failed attempts since the last redrive."""
    failed_at: int | None = None
    """When it last failed, in nanoseconds since the epoch."""
    reason: str | None = None
    """Why it last failed."""
    trace: str | None = None
    """Where its handler raised."""
    retry_at: int | None = None
    """When its next attempt is due, in nanoseconds since the epoch."""
    letter: int | None = None
    """The seq of its dead letter."""
    redrives: int = 0
    """How often it is known to have been redriven."""

    def as_dict(self) -> dict[str, Any]:
        """Returns the fields as a dict for JSON."""
        return {name: getattr(self, name) for name in _STATUS_FIELDS} | {"state": self.state.value}

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> Self:
        """Builds a status from its fields as JSON, as `as_dict` gives them."""
        known = {name: row[name] for name in _STATUS_FIELDS if name in row}
        return cls(**known | {"state": JobState(row["state"])})


_STATUS_FIELDS = tuple(field.name for field in fields(JobStatus))


@dataclass(frozen=True, slots=True)
class Fate:
    """What became of one message. Created by `Client.fate`."""

    log: str
    """The log in which ``seq`` counts."""
    seq: int
    """The message's sequence number."""
    retained: bool
    """False if the message can no longer be read. Only groups that have a failure of it are then listed."""
    timestamp: int | None
    """The message's timestamp, in nanoseconds since the epoch, or None if it is unknown."""
    topic: str | None
    """The message's topic. It is None if the message is gone, or if the caller may not read it."""
    key: str | None
    """The message key, in which bytes that are not UTF-8 are escaped. It is None if there is none, or as ``topic`` is.
    """
    groups: list[JobStatus]
    """The message's status in each consumer group and webhook, sorted by name."""

    def as_dict(self) -> dict[str, Any]:
        """Returns the fields as a dict for JSON."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return values | {"groups": [status.as_dict() for status in self.groups]}


@dataclass(frozen=True, slots=True)
class Fates:
    """The fates of the messages that a search has found. It is the result of `Client.fates`."""

    messages: list[Fate]
    """The fate of each message that was found, the newest first."""
    searched: int
    """How many messages were looked at."""
    complete: bool
    """False if the search ran out of time, so that it is unknown whether older messages match."""


@dataclass(frozen=True, slots=True)
class JobPage:
    """A page of a consumer group's messages, each with its status. It is the result of `Client.group_jobs`."""

    jobs: list[JobStatus]
    """The status of each job, sorted by seq."""
    more: bool
    """Whether others follow. To get them, give the last seq as ``after``."""
