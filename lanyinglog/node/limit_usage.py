"""Measures how much of each limit a log has used, for `doctor` and the metrics.

It lists the limits that fill up over time, and at which something is refused. A row here has a gauge and an alert.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from itertools import islice

from lanyinglog.errors import StoreError
from lanyinglog.format.logins import LOGINS_MAX
from lanyinglog.format.retention_rules import RULES_MAX
from lanyinglog.format.tables import TABLES_MAX
from lanyinglog.groups.owner_admin import shared_usage
from lanyinglog.log.driver import Driver
from lanyinglog.log.tables.limits import TABLES_BYTES_MAX
from lanyinglog.machine.deletions import DELETED_MAX
from lanyinglog.machine.members import DEPARTED_MAX
from lanyinglog.machine.purge import FILTERS_MAX
from lanyinglog.machine.tokens.access import KEYS_MAX, REVOKED_MAX, Access
from lanyinglog.store.lmdb_store import LmdbStore

MEASURE_S = 0.5
"""A status is read for many requests, so a measurement is reused for this long."""
SAMPLED_MAX = 1_000


class LimitUsage:
    def __init__(self, store: LmdbStore) -> None:
        self._store = store
        self._limits: dict[str, tuple[int, int]] = {}
        self._due_at = -math.inf

    def read(self, driver: Driver, now: float) -> dict[str, tuple[int, int]]:
        """The used amount and the maximum of each limit, by its name."""
        if now >= self._due_at:
            self._limits, self._due_at = _of_state(driver), now + MEASURE_S
            with suppress(StoreError):  # a node with a damaged file must still report its status
                self._limits["store_bytes_max"] = self._store.bytes_occupied(), self._store.map_bytes
        return self._limits


def _of_state(driver: Driver) -> dict[str, tuple[int, int]]:
    machine, tables = driver.machine, driver.table_sizes
    access = machine.parts[Access]
    shared = {limit.unit: (used, limit.most) for limit, used, _ in shared_usage(machine)}
    del shared["producers"]  # the oldest make room for new ones
    return shared | {
        "tables": (len(tables), TABLES_MAX),
        "bytes of rows": (sum(table.bytes for table in tables.values()), TABLES_BYTES_MAX),
        "keys": (len(access.keys), KEYS_MAX),
        "logins": (len(access.logins), LOGINS_MAX),
        "revocations": (revocations_in_force(access, time.time_ns()), REVOKED_MAX),
        "purged filters": (len(machine.purges.purged.filters), FILTERS_MAX),
        "deleted messages": (len(machine.deletions.seqs), DELETED_MAX),
        "retention rules": (len(machine.rules.rules), RULES_MAX),
        "removed members": (len(driver.replica.membership.current.departed), DEPARTED_MAX),
    }


def revocations_in_force(access: Access, now_ns: int) -> int:
    """Estimates the revocations whose tokens may still be valid, from a sample. A full table drops the others."""
    step = len(access.revocations) // SAMPLED_MAX + 1
    return step * sum(
        (revocation.times_ns[0] + access.keys[key].life_s * 10**9 if key in access.keys else revocation.until_ns)
        >= now_ns
        for (key, _), revocation in islice(access.revocations.items(), 0, None, step)
    )
