"""A client gets through a link whose connections carry 50 kB each, and takes one failure of a node for no such link."""

from __future__ import annotations

import random

import pytest
from client.loopback import Loopback, cutting
from support.client.scenarios import connect, go

from lanyinglog.client.network.link_quality import MEMORY_S, PROVEN_BYTES, QUEUE_BYTES, Link, TransferMeter

PAYLOADS = [random.Random(number).randbytes(200) for number in range(1_500)]
CONNECTION_BYTES = 50_000


def test_a_backlog_in_one_run_arrives(cluster: Loopback, backend: str) -> None:
    async def main() -> None:
        async with connect(cluster) as client:
            assert len((await client.publish_many("t", PAYLOADS)).batches) == 1
        async with (
            cutting(cluster, 1, CONNECTION_BYTES, CONNECTION_BYTES),
            connect(cluster) as client,
            client.subscribe("t", until=len(PAYLOADS)) as messages,
        ):
            assert [message.payload async for message in messages] == PAYLOADS

    go(backend, main)


def test_a_watch_gets_a_table_whose_rows_differ_in_size(cluster: Loopback, backend: str) -> None:
    values = [payload * (100 if 500 <= at < 510 else 1) for at, payload in enumerate(PAYLOADS[:800])]

    async def main() -> None:
        async with connect(cluster) as client, client.batch() as batch:
            for at, value in enumerate(values):
                batch.put("t", f"{at:04}", value)
        async with (
            cutting(cluster, 1, CONNECTION_BYTES, CONNECTION_BYTES),
            connect(cluster) as client,
            client.table("t").watch() as rows,
        ):
            assert [row.value async for row in rows.current()] == values

    go(backend, main)


def test_a_batch_that_no_connection_can_carry_is_stored_once_and_later_ones_are_small(
    cluster: Loopback, backend: str
) -> None:
    async def main() -> None:
        async with cutting(cluster, 1, CONNECTION_BYTES, CONNECTION_BYTES), connect(cluster, timeout=50) as client:
            assert len((await client.publish_batch([("t", payload) for payload in PAYLOADS])).batches) == 1
            assert len((await client.publish_many("t", PAYLOADS[:300])).batches) > 10
        async with connect(cluster) as client, client.subscribe("t", until="last") as messages:
            assert [message.payload async for message in messages] == PAYLOADS + PAYLOADS[:300]

    go(backend, main)


@pytest.mark.parametrize(
    ("steps", "is_slow"),
    [
        pytest.param([(1_448, 0.58)] * 4, True, id="20 kbit/s"),
        pytest.param([(1, 0.001)] * 200, True, id="single bytes"),
        pytest.param([(1_448, 0.001)] * 200, False, id="10 Mbit/s"),
        pytest.param([(100, 30.0), *[(1_448, 0.001)] * 3], False, id="a pause"),
        pytest.param([(1_448, 0.2), (60_000, 0.03)] * 20, False, id="lost packets"),
        pytest.param([(14_000 << n, 0.3) for n in range(6)], False, id="a distant node"),
    ],
)
def test_only_a_low_rate_counts_as_a_trickle(steps: list[tuple[int, float]], is_slow: bool) -> None:
    meter = TransferMeter()
    assert any(meter.add(*step) for step in steps) == is_slow


def test_one_failure_changes_nothing_however_many_connections_it_ends() -> None:
    now = 100.0
    link = Link(lambda: now)
    for _ in range(10):
        link.note_break(opened_at=90.0)
    assert not link.wants_small_frames
    now = 108.0
    link.note_break(opened_at=107.0)
    assert (link.wants_small_frames, link.queue_s) == (True, 0)
    now += MEMORY_S
    assert not link.wants_small_frames


def test_a_link_that_has_become_fast_gets_large_frames_and_short_timeouts_at_once() -> None:
    link = Link(lambda: 0.0)
    link.note_trickle(QUEUE_BYTES / 4)
    link.note_carried(PROVEN_BYTES, 800.0)
    assert (link.wants_small_frames, link.queue_s) == (True, 4)
    link.note_carried(PROVEN_BYTES, 1.0)
    assert (link.wants_small_frames, link.queue_s) == (False, 0)
