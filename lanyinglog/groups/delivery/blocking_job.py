"""Finds the job that keeps failing in an ordered group without a limit of failures, and so blocks later jobs."""

from __future__ import annotations

from typing import NamedTuple

from lanyinglog.format.groups import Mode
from lanyinglog.format.topics import PUSH_PREFIX
from lanyinglog.machine.groups import Group

BLOCKING_FAILURES = 10
"""A `shared` group would make a dead letter of the job by now, and report that."""


class BlockingJob(NamedTuple):
    """The job ``seq``, and a sentence about it for people."""

    seq: int
    text: str


def blocking_job(group: Group) -> BlockingJob | None:
    """The oldest job of ``group`` that has failed `BLOCKING_FAILURES` times, and that only an operator would end."""
    settings = group.settings
    if settings.mode is Mode.SHARED or settings.max_deliver or group.paused:
        return None
    if settings.filters[0].startswith(PUSH_PREFIX):  # the pusher retries until a notification expires
        return None
    for seq, failure in group.failed.items():
        failures = failure.deliveries
        if failure.mark:  # a fetch counts as a delivery before it has failed
            failures -= 1
        if failures >= BLOCKING_FAILURES:
            return BlockingJob(
                seq, f"message {seq} has failed {failures:,} times, and blocks {_blocked(settings.mode)}"
            )
    return None


def _blocked(mode: Mode) -> str:
    if mode is Mode.EXCLUSIVE:
        return "all later messages"
    return "the later messages of its key"
