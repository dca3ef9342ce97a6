"""Waits until a cluster uses a feature. It writes nothing, and costs one idle subscription."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from lanyinglog.client.client import Client
from lanyinglog.errors import Rewound, Trimmed
from lanyinglog.format.topics import TABLE_PREFIX, matcher


async def wait_until_used(client: Client, filters: str | Sequence[str], tables: Sequence[str] = ()) -> None:
    """Returns when a message matches ``filters``, or a table that matches one of ``tables`` has a row."""
    wanted = [*([filters] if isinstance(filters, str) else filters), *(TABLE_PREFIX + name for name in tables)]
    while True:
        with suppress(Trimmed, Rewound):
            async with client.subscribe(wanted, start="first") as messages:
                # Rows outlive their messages. Asking after subscribing leaves no gap.
                if tables and any(map(matcher(tables), (info.table for info in await client.tables()))):
                    return
                await anext(messages)
                return
