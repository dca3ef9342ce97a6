"""A consumer group's options for retries, which ``group set`` and ``work`` share."""

from __future__ import annotations

from typing import TypedDict

import click

from lanyinglog.cli.options import Count, Seconds, stacked
from lanyinglog.errors import ConfigError
from lanyinglog.format.groups import BOUNDS, parse_backoff

retry_options = stacked(
    click.option(
        "--ack-timeout",
        type=Seconds(),
        metavar="DURATION",
        help="How long a job may stay unacknowledged before it fails.",
    ),
    click.option(
        "--max-deliver",
        type=Count(*BOUNDS["max_deliver"]),
        help="Failures after which a job becomes a dead letter; 0: no limit.",
    ),
    click.option("--backoff", metavar="DURATION,...", help="Delays before retries, such as 1s,30s,10m; or default."),
)


class RetryArguments(TypedDict, total=False):
    ack_timeout: int
    max_deliver: int
    backoff: list[float]


def retry_arguments(ack_timeout: float | None, max_deliver: int | None, backoff: str | None) -> RetryArguments:
    """The options that were given, as the client takes them."""
    given = RetryArguments()
    if ack_timeout is not None:
        least, most = BOUNDS["ack_timeout_s"]
        if not ack_timeout.is_integer() or not least <= ack_timeout <= most:
            raise ConfigError(f"--ack-timeout must be {least} to {most} whole seconds, not {ack_timeout:g}")
        given["ack_timeout"] = int(ack_timeout)
    if max_deliver is not None:
        given["max_deliver"] = max_deliver
    if backoff is not None:
        given["backoff"] = parse_backoff(backoff)
    return given
