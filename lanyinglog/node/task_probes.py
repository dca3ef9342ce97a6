"""The probes (`process.watchdog`) for the tasks of one log on a node."""

from __future__ import annotations

from functools import partial

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.diagnostics.checks import UNINDEXED_ENTRIES_MAX
from lanyinglog.log.driver import Driver
from lanyinglog.log.service import LogService
from lanyinglog.node.erasing import Erasing
from lanyinglog.process.watchdog import Probe, overload_probe, warned_at, while_changing

_WARNING_PAUSE_S = 75.0
"""A task that keeps failing warns once a minute."""


def task_probes(service: LogService, driver: Driver, erasing: Erasing, access: Authenticator) -> dict[str, Probe]:
    reader, mqtt = service.reader, service.mqtt

    def applying() -> int | None:
        applied = driver.machine.applied
        return applied if applied < service.admin.stored_commit and not driver.loop.installing else None

    def repair() -> int | str | None:
        block = driver.replica.block_repair.damage
        return next(iter(driver.replica.repair.damaged), None if block is None else block.message)

    def topic_index() -> list[int] | None:
        """The bounds of the topic index's gaps if it lacks many entries, and otherwise None. The end of the last gap is
        left out, because it moves with the log.
        """
        gaps = service.index.gaps()
        bounds = [index for gap in gaps for index in (gap.start, gap.stop)]
        return bounds[:-1] if sum(map(len, gaps)) >= UNINDEXED_ENTRIES_MAX else None

    def mqtt_outbox() -> tuple[str, int] | None:
        waiting = ((route.id, mqtt.sessions.outbox.of(route.id)) for route in reader.routes)
        return next(((id, progress.forwarded) for id, progress in waiting if progress.is_waiting), None)

    of_leader: dict[str, Probe] = {
        "row_expiry": lambda: reader.tables.expiry_problem is not None or None,
        "delayed_messages": lambda: next(iter(reader.delayed.due(reader.wall_time().earliest_ns)), None),
        "jwks": lambda: any(map(access.issuers.problem, reader.access.keys.values())) or None,
        "mqtt_wills": lambda: next(iter(mqtt.sessions.wills.due), None),
        "mqtt_timers": lambda: mqtt.sessions.clock_ms if mqtt.sessions.table.timers else None,
        "mqtt_outbox": mqtt_outbox,
        "mqtt_shared": while_changing(partial(warned_at, "mqtt_shared"), _WARNING_PAUSE_S),
    }

    def if_leading(probe: Probe) -> object:
        return probe() if service.proposer.leads else None

    return {
        "requests": overload_probe(access.rejections.counts),
        "applying": applying,
        "repair": repair,
        "retention": lambda: driver.is_trim_stuck or None,
        "topic_index": topic_index,
        "erasure": lambda: erasing.progress,
        **{name: partial(if_leading, probe) for name, probe in of_leader.items()},
    }
