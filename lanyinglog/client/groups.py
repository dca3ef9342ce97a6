"""Converts the arguments of the client's calls about consumer groups to what the protocol wants."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from lanyinglog.client.consumer.cursor import check_filters, nanoseconds
from lanyinglog.errors import BadRequest
from lanyinglog.format.groups import backoff_ms, check_options
from lanyinglog.format.topics import refuse_mqtt_wildcards
from lanyinglog.text.values import Duration, whole_seconds

BackoffSchedule = Duration | Sequence[Duration]
"""The delay before each retry, or the delays before the first, the second and so on."""


def group_options(
    filter: str | Sequence[str] | None,
    ack_timeout: int | timedelta | None,
    backoff: BackoffSchedule | None,
    **others: object,
) -> dict[str, Any]:
    """The options that are not None, by their names on the wire. Raises `BadTopic` or `BadRequest`."""
    options = {
        "filters": None if filter is None else list(check_filters(filter)),
        "ack_timeout_s": whole_seconds(ack_timeout),
        "backoff_ms": None if backoff is None else backoff_ms(backoff),
        **others,
    }
    refuse_mqtt_wildcards(filter or ())
    given = {name: value for name, value in options.items() if value is not None}
    check_options(given)
    return given


def seek_target(to: str | int | datetime) -> str:
    """The argument ``to`` of the operation ``group_seek``. The leader checks text and numbers."""
    if isinstance(to, datetime):
        return f"{nanoseconds('to', to)}ns"
    if isinstance(to, bool) or not isinstance(to, str | int):
        raise BadRequest(
            f"to must be 'first', 'new', a seq, -50 for the last 50 messages or a datetime, not {to!r:.99}"
        )
    return str(to)
