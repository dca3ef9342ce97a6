"""Nothing expires in a drill, and the limits apply again when it is ended."""

from __future__ import annotations

import os

import pytest
import trio
from support.log_cluster import LogCluster, log_cluster

from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.tables import table_topic
from lanyinglog.log.tables.admin import TableAdmin
from lanyinglog.machine.commands import KIND_SETTINGS
from lanyinglog.machine.retention import encode_settings
from lanyinglog.node.drill import DrillMark
from lanyinglog.push.drill import DRILL_KEY
from lanyinglog.push.names import SETUP_TABLE

pytestmark = pytest.mark.trio


async def write_row(cluster: LogCluster, table: str, key: str, value: bytes) -> None:
    batch = encode_batch(os.urandom(16), 1, [encode_in_parts(table_topic(table), [value], [key.encode()])])
    await cluster.leader.service.proposer.submit(parse_batch(batch), received=trio.current_time()).wait()


async def test_messages_and_rows_outlast_their_limits_until_the_drill_is_ended(autojump_clock) -> None:
    async with log_cluster(1) as cluster:
        service = cluster.leader.service
        await write_row(cluster, SETUP_TABLE, DRILL_KEY, b"{}")
        await write_row(cluster, "carts", "anna", b"tea")
        await TableAdmin(service.reader.tables, service.proposer).table_set("carts", 5)
        await service.proposer.command(KIND_SETTINGS, encode_settings({"age_s": 5})).wait()
        await trio.sleep(60)
        assert service.reader.first_seq == 1
        assert "carts" in await service.reader.tables.sizes()
        await write_row(cluster, SETUP_TABLE, DRILL_KEY, b"")
        await trio.sleep(60)
        assert service.reader.first_seq > 1
        assert "carts" not in await service.reader.tables.sizes()


async def test_a_node_that_has_yet_to_apply_entries_does_not_know_whether_it_is_a_drill(
    autojump_clock, monkeypatch
) -> None:
    async with log_cluster(1) as cluster:
        await write_row(cluster, "carts", "anna", b"tea")
        node = cluster.leader
        mark, engine = DrillMark(node.driver, node.service.reader), node.driver.replica.engine
        with monkeypatch.context() as patch:
            patch.setattr(type(engine), "commit", engine.applied + 1)
            assert mark.is_drill() is None
        assert mark.is_drill() is False
