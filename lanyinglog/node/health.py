"""Collects a node's health data: clock, disk, limits and versions.

It is part of the node's status, which `lanyinglog doctor` evaluates. Values are read on demand; only recent write
durations and event loop lag are recorded.
"""

from __future__ import annotations

import os
import platform
import resource
import sys
import sysconfig
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path
from typing import cast

import google_crc32c
import trio

from lanyinglog import __version__
from lanyinglog.diagnostics.peers_setting import PeersDifference
from lanyinglog.diagnostics.reports import CompactionReport, HealthReport, LogProcessRow, MqttHealth, StageRow
from lanyinglog.log.driver import Driver
from lanyinglog.log.histogram import Histogram
from lanyinglog.log.stage_latency import Stages
from lanyinglog.log.writer import WRITE_BOUNDS_S
from lanyinglog.net.tls.context import Tls
from lanyinglog.node.divergence import DivergenceCheck
from lanyinglog.node.erasing import Erasing
from lanyinglog.node.fence import TakeoverFence
from lanyinglog.node.limit_usage import LimitUsage
from lanyinglog.node.loop_lag import LoopLag
from lanyinglog.node.peers import PeerNetwork
from lanyinglog.node.readiness import ReadinessWatch
from lanyinglog.process.watchdog import Watchdog
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.session.context import StoredContext
from lanyinglog.store.layout import FORMAT_VERSION

WRITES_KEPT = 256
"""How many write durations are kept. Under load they cover the last few seconds."""
FILES_SPARE = 1_000
"""File descriptors needed besides those for clients: the store, peers, the interpreter, and connections that are still
in their handshake.
"""


def is_optimised() -> bool | None:
    """Whether this interpreter was built with ``--enable-optimizations``. None if unknown: on Windows, and for a
    distribution's own Python, which Debian optimises by other means.
    """
    options = sysconfig.get_config_var("CONFIG_ARGS")
    if options is None or sys.base_prefix == "/usr":
        return None
    return "--enable-optimizations" in options


def has_slow_checksums() -> bool:
    """Whether google-crc32c lacks its C extension, which pip leaves out silently if it can't build it."""
    return bool(google_crc32c.implementation != "c")


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSources:
    """The parts of a node that its health report reads once the log runs."""

    driver: Driver
    network: PeerNetwork
    fence: TakeoverFence
    divergence: DivergenceCheck
    erasing: Erasing
    compaction: Callable[[], CompactionReport]
    usage: LimitUsage
    tls: Tls | None
    feature_level_max: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSources:
    """The parts of a node that its health report reads once it serves clients."""

    context: StoredContext
    watchdog: Watchdog
    readiness: ReadinessWatch
    mqtt: Callable[[], MqttHealth]


class Health:
    """The source of a node's health report. ``directory`` is the data directory, ``connections`` returns the client
    count, ``connections_max`` is its limit, and ``web`` is the HTTP address, if any.
    """

    def __init__(
        self,
        directory: Path,
        *,
        connections_max: int,
        connections: Callable[[], int],
        web: str | None,
        timing: ElectionTiming,
        stages: Stages,
    ) -> None:
        self._directory = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)  # the directory may be renamed
        self._connections = connections
        self._web = web
        # A browser that is proxied to the leader takes two descriptors.
        files_per_client = 1 if web is None else 3
        self._files_needed = connections_max * files_per_client + FILES_SPARE
        self._writes_s: deque[float] = deque(maxlen=WRITES_KEPT)
        self.write_times = Histogram(WRITE_BOUNDS_S)
        self.loop_lag = LoopLag(election_timeout_s=timing.election_timeout_s)
        self._stages = stages
        self.log: LogSources | None = None
        self.clients: ClientSources | None = None
        self.peers_difference: Callable[[], PeersDifference | None] = lambda: None
        """Compares the ``peers`` setting with the members. Only the process of ``main`` sets it."""
        self.other_logs: Callable[[], list[LogProcessRow]] = list
        """Lists the processes of the node's other logs. Only the process of ``main`` sets it."""
        self._constants: HealthReport = {
            "version": __version__,
            "format": FORMAT_VERSION,
            "engine": version("pysyncobj"),
            "python": platform.python_version(),
            "python_optimised": is_optimised(),
            "slow_checksums": has_slow_checksums(),
            "connections_max": connections_max,
            "heartbeat_ms": round(timing.heartbeat_s * 1000),
            "election_timeout_ms": round(timing.election_timeout_s * 1000),
        }

    def wrote(self, seconds: float) -> None:
        """Notes how long a transaction took, with its sync."""
        self._writes_s.append(seconds)
        self.write_times.add(seconds)

    def report(self) -> HealthReport:
        """Returns the ``health`` of the node's status, in bytes, milliseconds and counts.

        A value that this system does not know is None. A finding or a feature that does not apply has no key.
        """
        now = trio.current_time()
        report = self._constants.copy()
        self._add_process(report)
        if self.log is not None:
            _add_replication(report, self.log)
            _add_limits(report, self.log, now)
        difference = self.peers_difference()
        if difference:
            report["peers_differ"] = difference
        if self.clients is not None:
            _add_clients(report, self.clients)
        other_logs = self.other_logs()
        if other_logs:
            report["logs"] = other_logs
        self._add_latencies(report, now)
        if self.log is not None:
            report["peers_heard_ns"] = self.log.network.heard_ns()
        return report

    def _add_process(self, report: HealthReport) -> None:
        disk = os.statvfs(self._directory)
        report["clock_ns"] = time.time_ns()
        report["disk_bytes"] = disk.f_blocks * disk.f_frsize
        report["disk_free_bytes"] = disk.f_bavail * disk.f_frsize
        report["files_max"] = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        report["files_needed"] = self._files_needed
        report["connections"] = self._connections()
        report["web"] = self._web
        report["mqtt"] = {}  # until the node serves clients

    def _add_latencies(self, report: HealthReport, now: float) -> None:
        writes_s = sorted(self._writes_s)
        report["writes"] = len(writes_s)
        if writes_s:
            report["write_ms_median"] = round(writes_s[len(writes_s) // 2] * 1000, 2)
            report["write_ms_max"] = round(writes_s[-1] * 1000, 2)
        else:
            report["write_ms_median"] = None
            report["write_ms_max"] = None
        lag = self.loop_lag.recent(now)
        report["loop_lag_ms_max"] = lag["loop_lag_ms_max"]
        report["loop_lag_cpu_ms_max"] = lag["loop_lag_cpu_ms_max"]
        report["stages"] = cast(dict[str, StageRow], self._stages.recent(now))


def _add_replication(report: HealthReport, sources: LogSources) -> None:
    replica = sources.driver.replica
    if sources.fence.by:
        report["fenced_by"] = sorted(sources.fence.by)
    diverged_seq = sources.divergence.diverged_seq
    if diverged_seq:
        report["diverged_seq"] = diverged_seq
    refused = sources.network.refusals.report()
    if refused:
        report["refused"] = refused
    if not replica.membership.is_stored:
        report["members_unstored"] = True
    if sources.erasing.erased_seq:
        report["erased_seq"] = sources.erasing.erased_seq
    if sources.driver.machine.compaction.requested_at:
        report["compaction"] = sources.compaction()
    # A takeover compares the nodes' last entries. A node that is joining may lack what it has acknowledged.
    if replica.joining is None:
        report["last_entry"] = (replica.journal.last_term, replica.journal.last_index)


def _add_limits(report: HealthReport, sources: LogSources, now: float) -> None:
    machine = sources.driver.machine
    if sources.feature_level_max:
        report["held_level"] = {"max": sources.feature_level_max, "level": machine.level}
    report["limits"] = sources.usage.read(sources.driver, now)
    retention_bytes = machine.log_start.retention.bytes
    if retention_bytes:
        report["retention_bytes"] = retention_bytes
    if sources.tls is not None and sources.tls.ca_ends:
        report["ca_ends"] = sources.tls.ca_ends


def _add_clients(report: HealthReport, sources: ClientSources) -> None:
    context = sources.context
    report["mqtt"] = sources.mqtt()
    expiring = context.registry.expiring(context.reader.hosts)
    if expiring:
        report["expiring_clients"] = expiring
    edges = len(context.edges)
    if edges:
        report["edges"] = edges
    outdated = context.peers.outdated()
    if outdated:
        report["outdated_followers"] = outdated
    stuck = sources.watchdog.stuck()
    if stuck:
        report["stuck"] = stuck
    not_ready = sources.readiness.report()
    if not_ready:
        report["not_ready"] = not_ready
