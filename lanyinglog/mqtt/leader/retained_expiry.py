"""Deletes the rows of retained MQTT messages that have expired. It runs on the leader.

This only frees space: nodes never send an expired message. So the leader scans the table slowly, and deletes a row only
if it is sure of the time, by the same rule as retention by age (`log.trimmer`), and if the row was not replaced.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.mqtt_sessions import EXPIRY_HEADER, NO_PRODUCER, RETAINED_TABLE
from lanyinglog.format.tables import ALL_KEYS, Row, table_topic
from lanyinglog.log.cluster_clock import WallTime
from lanyinglog.log.service import LogService
from lanyinglog.log.trimmer import STEADY_CLOCK_S
from lanyinglog.machine.commands import KIND_MQTT_DUTY
from lanyinglog.machine.mqtt.commands import encode_duty

SCAN_S = 30.0
"""The pause between two scans."""
PAGE_ROWS = 256
PAGE_S = 0.25
"""The pause between two pages, which makes about 1,000 rows a second."""


async def expire_retained(service: LogService) -> None:
    """Scans until cancelled."""
    while True:
        await trio.sleep(SCAN_S)
        after: str | None = ""
        with suppress(LanyingError):  # an election: the next scan finds the same rows
            while after is not None and service.mqtt.sessions.has_retained:
                after = await _expire_page(service, after)
                await trio.sleep(PAGE_S)


async def _expire_page(service: LogService, after: str) -> str | None:
    page = await service.reader.tables.scan(RETAINED_TABLE, ALL_KEYS, after=after.encode(), limit=PAGE_ROWS)
    wall = service.reader.wall_time()
    for row in page.rows:
        if _has_expired(row, wall):
            run = encode_in_parts(table_topic(RETAINED_TABLE), [b""], [row.key.encode()])
            body = encode_duty("expire", row.key, page.seq, batch=encode_batch(NO_PRODUCER, 1, [run]))
            service.proposer.command(KIND_MQTT_DUTY, body, messages=1, frees_space=True)
    return page.after


def _has_expired(row: Row, wall: WallTime) -> bool:
    text = row.headers.get(EXPIRY_HEADER, "")
    if not (text.isascii() and text.isdigit() and len(text) <= 10):
        return False
    expiry_s = int(text)
    return row.timestamp + expiry_s * 10**9 < wall.earliest_ns and wall.steady_s >= min(expiry_s, STEADY_CLOCK_S)
