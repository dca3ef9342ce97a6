"""10,000 WebSocket clients lose their node: all resume at another within 45 s, and get every message once."""

from __future__ import annotations

import os
import resource
import time
from typing import Any
from unittest.mock import patch

from acceptance.assertions import Skipped, limit_wait
from acceptance.browser_clients import TOPIC, browser_clients
from acceptance.cluster import running
from acceptance.http_clients import web_port
from acceptance.scale import Scale
from lanyinglog import sync
from lanyinglog.process.settings import variable

BACK_S_MAX = 45.0
EVERY_S = 0.05
"""Between two publishes."""
ROUND = 20
"""Publishes in a round. The last one is for the browser clients, and the others show how long a publish takes."""
ROUNDS_BEFORE = 10
_OTHER_FILES = 1_000


def run(scale: Scale) -> dict[str, Any]:
    """Kills the follower that all clients use. A quick check has 500 clients."""
    count = scale.pick(10_000, 500)
    files, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files_max < count + _OTHER_FILES:
        raise Skipped(f"needs more open files ({count + _OTHER_FILES}, and a process may have only {files_max} here)")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(files, count + _OTHER_FILES), files_max))
    with patch.dict(os.environ, {variable("connections_max"): str(count + _OTHER_FILES)}), running() as cluster:
        follower, *others = sorted(cluster.rows(), key=lambda row: bool(row["role"] == "leader"))
        ports = [web_port(row["client"]) for row in (follower, *others)]
        with (
            # A quick check shares the machine, and clients with a low priority would starve.
            browser_clients(count, ports, low_priority=not scale.quick) as opened,
            sync.connect(cluster.servers) as client,
        ):
            publisher = _Publisher(client, scale.pick(EVERY_S, 0.01))
            before_s = [wait for _ in range(scale.pick(ROUNDS_BEFORE, 1)) for wait in publisher.next_round()]
            cluster.kill(follower)
            killed = time.monotonic()
            during_s = publisher.next_round()
            first = publisher.number
            while opened.newest() < first:
                limit_wait(time.monotonic() - killed, BACK_S_MAX, "clients are still disconnected")
                during_s += publisher.next_round()
            back_s = opened.moments[first] - killed
            opened.wait_for(publisher.number, seconds_max=BACK_S_MAX)
    return {
        "pages": count,
        "all back after s": round(back_s, 1),
        "publish p99 ms before and meanwhile": (_p99_ms(before_s), _p99_ms(during_s)),
    }


class _Publisher:
    def __init__(self, client: sync.Client, every_s: float) -> None:
        self._client = client
        self._every_s = every_s
        self.number = 0
        """The last message for the browser clients."""

    def next_round(self) -> list[float]:
        """Publishes one message after the other. Returns how long each took."""
        waits_s = []
        self.number += 1
        for position in range(ROUND, 0, -1):
            began = time.monotonic()
            self._client.publish(TOPIC if position == 1 else "check.others", b"%d" % self.number)
            waits_s.append(time.monotonic() - began)
            time.sleep(max(0.0, self._every_s - waits_s[-1]))
        return waits_s


def _p99_ms(waits_s: list[float]) -> float:
    return round(1000 * sorted(waits_s)[int(0.99 * len(waits_s))], 1)
