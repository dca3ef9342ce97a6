"""The one rule for stuck work, and the tasks of nodes and edges that it covers (docs/doctor.md#stuck-work).

Work is *stuck* when it waits, and has made no progress for longer than its limit. Whether its task fails or hangs makes
no difference. `process.watchdog` applies the rule in a process, `groups.delivery.diagnosis` to consumer groups, which
includes the components of pushers, and `format.archive_report` to archivers.
"""

from __future__ import annotations

from typing import NamedTuple, TypedDict


class StuckRow(TypedDict):
    """A task that has been stuck for ``seconds``. ``cause`` is the last warning of the task, if it has logged one."""

    task: str
    seconds: int
    cause: str | None


class WatchedTask(NamedTuple):
    """How long a task may make no progress before it counts as stuck, and what `doctor` then says. ``event`` is the
    warning that it logs when it fails. One without ``advice`` has a finding of its own.
    """

    limit_s: float
    event: str = ""
    problem: str = ""
    advice: str = ""


_READ_LOG = "read the node's log"
_OTHER_LOG = "see which log is down or full: lanyinglog log list"
TASKS = {
    "requests": WatchedTask(
        10,
        problem="it is overloaded, and has been refusing requests",
        advice="find the busiest callers with lanyinglog clients. Batch their writes, or add edges: see docs/limits.md",
    ),
    "applying": WatchedTask(30, problem="no committed entry has been applied", advice=_READ_LOG),
    "repair": WatchedTask(
        60, problem="a damaged entry has not been repaired", advice="start the other nodes, and see docs/disk.md"
    ),
    "retention": WatchedTask(60),
    "row_expiry": WatchedTask(60),
    "topic_index": WatchedTask(300),
    "erasure": WatchedTask(
        3_600,
        "erasure_failed",
        "trimmed messages have not been erased from the data file",
        "free space on the disk, and end any backup that hangs",
    ),
    "delayed_messages": WatchedTask(30, "delayed_batch_waits", "a due message has not been published", _READ_LOG),
    "jwks": WatchedTask(
        900,
        "jwks_not_refreshed",
        "the keys of an identity provider have not been refreshed",
        "correct its URL with lanyinglog key set --jwks, or let the nodes reach it",
    ),
    "mqtt_wills": WatchedTask(30, "mqtt_duties_wait", "a due will has not been published", _READ_LOG),
    "mqtt_timers": WatchedTask(150, "mqtt_duties_wait", "the timers of MQTT sessions have not advanced", _READ_LOG),
    "mqtt_outbox": WatchedTask(30, "mqtt_outbox_waits", "MQTT messages have not reached their log", _OTHER_LOG),
    "mqtt_shared": WatchedTask(120, "mqtt_shared_waits", "shared subscriptions have not reached a log", _OTHER_LOG),
}
