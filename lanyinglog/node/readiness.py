"""Times how long a node has not been ready, so that `status`, `doctor` and the dashboard report only what lasts."""

from __future__ import annotations

from collections.abc import Callable

import trio

from lanyinglog.diagnostics.reports import NotReadyReport
from lanyinglog.process.watchdog import SAMPLE_S

NOT_READY_S = 10
"""An election or a restart ends sooner."""


class ReadinessWatch:
    """Measures for how long the node has not been ready. ``why_not_ready`` is `gateway.metrics.probes.why_not_ready`
    for this node.
    """

    def __init__(self, why_not_ready: Callable[[], str | None]) -> None:
        self._why_not_ready = why_not_ready
        self._not_ready_since: float | None = None

    async def run(self) -> None:
        while True:
            if self._why_not_ready() is None:
                self._not_ready_since = None
            elif self._not_ready_since is None:
                self._not_ready_since = trio.current_time()
            await trio.sleep(SAMPLE_S)

    def report(self) -> NotReadyReport | None:
        """Why the node is not ready, if that has lasted for `NOT_READY_S`."""
        if self._not_ready_since is None:
            return None
        seconds = int(trio.current_time() - self._not_ready_since)
        why = self._why_not_ready()
        if why is None or seconds < NOT_READY_S:
            return None
        return NotReadyReport(why=why, seconds=seconds)
