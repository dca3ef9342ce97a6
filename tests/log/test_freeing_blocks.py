"""A full log frees itself by a rule and by a purge, although the messages that go lie between others that stay."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
from support.log.compacting_log import compacting_log

from lanyinglog.errors import StorageFull

pytestmark = pytest.mark.trio
BATCH_BYTES = 500_000


@pytest.mark.parametrize(
    ("how", "in_blocks", "size"),
    [("expire", False, 10_300), ("purge", False, 2_100), ("expire", True, 1_200), ("purge", True, 10_300)],
)
async def test_a_full_log_frees_itself_and_takes_large_batches_again(autojump_clock, tmp_path, how, in_blocks, size):
    topics = ["orders", "chat", "chat"] * (BATCH_BYTES // (3 * size))
    async with compacting_log(directory=tmp_path) as log:
        with suppress(StorageFull):
            while True:
                for _ in range(10):
                    await log.publish(*topics, size=size)
                if in_blocks:
                    await log.publish("cards")
                    await log.expire("cards")
                    await log.compact()
        await getattr(log, how)("chat")
        await log.cluster.until(lambda: not log.node.core.is_full, within_s=120)
        await trio.sleep(10)
        for _ in range(8):
            await log.publish("large", size=1_000_000)
        assert await log.read() == log.kept
