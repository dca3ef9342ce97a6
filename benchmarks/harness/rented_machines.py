"""Runs a system's nodes as on rented machines, which have networked disks and stand in different zones of a region."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks.harness import c_programs
from benchmarks.processes import ProcessGroup, accepts

SYNC_US = 2_000
ROUND_TRIP_US = 2_000


class RentedGroup(ProcessGroup):
    """Adds `SYNC_US` to each sync of its processes, and `ROUND_TRIP_US` between nodes. Clients have no delay."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._proxies: dict[int, int] = {}

    def spawn(
        self,
        name: str,
        command: Sequence[str],
        *,
        environment: Mapping[str, str] | None = None,
        user: str | None = None,
    ) -> None:
        launcher = self.directory / "slow_syncs"  # another ``user`` could not reach the original
        if not launcher.exists():
            shutil.copy(c_programs.program("slow_syncs.c", "pthread"), launcher)
        super().spawn(name, [str(launcher), str(SYNC_US), *command], environment=environment, user=user)

    def port_for_peers(self, port: int) -> int:
        if port not in self._proxies:
            proxy = self._proxies[port] = self.reserve_port()
            program = c_programs.program("slow_link.c", "pthread")
            super().spawn(f"link-{port}", [program, str(ROUND_TRIP_US // 2), str(proxy), str(port)])
            self.wait(lambda: accepts(proxy), what="a proxy that listens")
        return self._proxies[port]
