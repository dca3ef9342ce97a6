"""Workers of a ``key_shared`` group, on backlogs with even and with skewed keys. No job fails."""

from __future__ import annotations

from compatibility.behaviour import order
from compatibility.behaviour.programs.backlog import Backlog
from compatibility.behaviour.programs.deployment import Deployment
from compatibility.behaviour.programs.workers import drain

SMALL_TEXT_BYTES = 200
"""The leader reads a backlog of such jobs at once, so a key's wait does not depend on the disk."""


async def keyed_worker(deployment: Deployment) -> dict[str, int]:
    backlog = Backlog(deployment.name, [f"customer-{number % 200}" for number in range(1_000)])
    await drain(deployment, backlog, mode="key_shared")
    return backlog.counts()


async def four_keyed_workers(deployment: Deployment) -> dict[str, int]:
    backlog = Backlog(deployment.name, [f"customer-{number % 1_000}" for number in range(2_000)])
    await drain(deployment, backlog, mode="key_shared", workers=4)
    return backlog.counts()


async def busy_key(deployment: Deployment) -> dict[str, int]:
    """Every tenth job is of one key. Eight slots can keep that key moving with the rest."""
    keys = [f"customer-{number}" for number in range(600)]
    for number in range(0, len(keys), 10):
        keys[number] = "busy"
    backlog = Backlog(deployment.name, keys, text_bytes=SMALL_TEXT_BYTES)
    await drain(deployment, backlog, mode="key_shared", slots=8, duration_s=lambda _: 0.05)
    return {**backlog.counts(), "busy key's wait": order.longest_delay(backlog.starts, keys, "busy")}


async def quiet_key(deployment: Deployment) -> dict[str, int]:
    """One job follows the backlog of another key, and there is one slot."""
    keys = ["busy"] * 300 + ["quiet"]
    backlog = Backlog(deployment.name, keys, text_bytes=SMALL_TEXT_BYTES)
    await drain(deployment, backlog, mode="key_shared", duration_s=lambda _: 0.005)
    return {**backlog.counts(), "quiet key's wait": order.longest_wait(backlog.starts, keys, "quiet")}
