"""The metrics of consumer groups, ``lanyinglog_group_*`` (docs/monitoring.md#consumer-groups)."""

from __future__ import annotations

from collections.abc import Iterator

import trio
from prometheus_client.core import Metric

from lanyinglog.gateway.process_metrics import Rendered, counters, gauge, gauges, render
from lanyinglog.groups.group_census import END_USERS, OTHERS, Census

_GAUGES = {
    "behind": ("lag_messages", "An upper bound of the messages that the group has not settled."),
    "held": ("in_flight_messages", "Messages that the group's workers hold."),
    "failed": ("retrying_messages", "Messages that have failed, and wait for redelivery."),
    "letters": ("dead_letters", "Dead letters that were neither redriven nor dropped."),
    "missed": ("missed_messages", "An upper bound of the messages that retention took. Includes other topics."),
    "members": ("members", "Workers that are connected and not silent."),
    "paused": ("paused", "1 if the group is paused."),
}
"""The name and text of the gauge for each field of `GroupCounts`."""


async def render_groups(census: Census | None, **labels: str) -> Rendered:
    """Renders one metric in each pass of the event loop, because 1,000 series take about 10 ms."""
    rendered: dict[str, bytes] = {}
    for metric in () if census is None else _metrics(census):
        rendered |= render([metric], **labels)
        await trio.lowlevel.checkpoint()
    return rendered


def _metrics(census: Census) -> Iterator[Metric]:
    rows, age_s = census.rows, trio.current_time() - census.began
    yield gauge("groups", "Number of consumer groups.", census.groups)
    yield gauge("groups_count_age_seconds", "How long ago the groups were counted.", age_s)
    for field, (name, text) in _GAUGES.items():
        yield gauges(f"group_{name}", text, "group", {row.group: getattr(row.counts, field) for row in rows})
    ages = {row.group: row.oldest_s for row in rows if row.oldest_s is not None}
    yield gauges("group_oldest_message_age_seconds", "Age of the group's oldest unsettled message.", "group", ages)
    # The rows that add up several groups are left out, because such a sum falls when a group leaves it.
    acked = {row.group: row.counts.acked for row in rows if row.group not in (OTHERS, END_USERS)}
    yield counters("group_acked_messages", "Messages that the group has acknowledged.", "group", acked)
