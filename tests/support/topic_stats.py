"""The rows of the topic table that logs below feature level 9 have, for tests that compare tables."""

from __future__ import annotations

from lanyinglog.format.results import TopicStat
from lanyinglog.machine.legacy_topic_table import TopicTable


def stats_of(topics: TopicTable) -> list[TopicStat]:
    """By name, without purged messages."""
    return [
        TopicStat(
            name, row.messages - row.purged_messages, row.bytes - row.purged_bytes, row.last_seq, row.last_timestamp
        )
        for name, row in sorted(topics._table.items())
        if row.messages > row.purged_messages
    ]
