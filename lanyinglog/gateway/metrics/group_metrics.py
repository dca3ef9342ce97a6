"""The metrics of consumer groups, ``lanyinglog_group_*`` (docs/monitoring.md#consumer-groups)."""

from __future__ import annotations

from collections.abc import Iterator

import trio
from prometheus_client.core import Metric

from lanyinglog.groups.group_census import END_USERS, OTHERS, Census
from lanyinglog.process.metrics import Rendered, counters, gauge, gauges, render


async def render_groups(census: Census | None, **labels: str) -> Rendered:
    """Renders the metrics of the consumer groups in ``census``, one in each pass of the event loop, because 1,000
    series take about 10 ms.
    """
    rendered: dict[str, bytes] = {}
    for metric in () if census is None else _metrics(census):
        rendered |= render([metric], **labels)
        await trio.lowlevel.checkpoint()
    return rendered


def _metrics(census: Census) -> Iterator[Metric]:
    rows, age_s = census.rows, trio.current_time() - census.began

    def by_group(field: str) -> dict[str, float]:
        return {row.group: getattr(row.counts, field) for row in rows}

    yield gauge("groups", "Number of consumer groups in the log.", census.groups)
    yield gauge("groups_count_age_seconds", "How long ago the leader began to count these values.", age_s)
    yield gauges(
        "group_lag_messages", "The consumer lag: an upper bound of the unsettled messages.", "group", by_group("behind")
    )
    yield gauges("group_in_flight_messages", "Messages that the group's workers hold.", "group", by_group("held"))
    yield gauges("group_retrying_messages", "Failed messages that wait for redelivery.", "group", by_group("failed"))
    text = "Dead letters that were neither redriven nor dropped."
    yield gauges("group_dead_letters", text, "group", by_group("letters"))
    text = (
        "An upper bound of the messages that retention or a full list of dead letters took, until"
        " `group clear-missed`. Includes other topics."
    )
    yield gauges("group_missed_messages", text, "group", by_group("missed"))
    text = "Workers that are connected and not silent. HTTP workers count only during a request."
    yield gauges("group_members", text, "group", by_group("members"))
    yield gauges("group_paused", "1 if the group is paused.", "group", by_group("paused"))
    text = "1 if the group's work is stuck: its workers make no progress, or all its jobs fail."
    yield gauges("group_stuck", text, "group", {row.group: row.stuck for row in rows})
    text = "The seq of a job that has failed ten times in an ordered group without `max_deliver`. Otherwise absent."
    yield gauges("group_blocking_seq", text, "group", {row.group: row.blocked_by for row in rows if row.blocked_by})
    ages = {row.group: row.oldest_s for row in rows if row.oldest_s is not None}
    text = "Age of the oldest unsettled message, or 0 if there is none. Absent until the leader has found it."
    yield gauges("group_oldest_message_age_seconds", text, "group", ages)
    # The rows that add up several groups are left out, because such a sum falls when a group leaves it.
    named = [row for row in rows if row.group not in (OTHERS, END_USERS)]
    acked = {row.group: row.counts.acked for row in named}
    yield counters("group_acked_messages", "Messages that the group has acknowledged.", "group", acked)
    text = "Attempts that have failed or were rejected, since this node began to lead."
    yield counters("group_failures", text, "group", {row.group: row.failures for row in named})
    text = "Messages that have become dead letters, even if they were redriven or dropped since."
    yield counters("group_dead_lettered_messages", text, "group", {row.group: row.dead_lettered for row in named})
