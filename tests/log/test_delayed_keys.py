"""A retry of a delayed batch gets the id and the due time of its first attempt."""

import pytest
from support.log.clock_site import Site
from support.machine.owned_batches import batch

from lanyinglog.errors import KeyReused, StorageFull
from lanyinglog.wire.requests import Delay

pytestmark = pytest.mark.trio
KEY = b"k" * 16
HOUR_NS = 3_600 * 10**9


def delay(producer, key, *, has_alias=False):
    """Each producer derives another id."""
    encoded = batch("", producer=producer)
    if has_alias:
        return Delay(producer, encoded, None, HOUR_NS, "main", key, (1).to_bytes(16) + KEY, alias_id=1)
    return Delay(producer, encoded, None, HOUR_NS, "main", key)


WAYS = {
    "tcp": delay(1, KEY),
    "old edge": delay(2, b"f" * 16),
    "web port": delay(2, b"f" * 16, has_alias=True),
    "another secret": delay(3, b"o" * 16, has_alias=True),
}


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize(
    ("first", "retry"), [*(("web port", way) for way in WAYS), ("tcp", "web port"), ("old edge", "web port")]
)
async def test_a_retry_gets_the_first_id(tmp_path, autojump_clock, first, retry, is_full):
    site = Site(tmp_path, autojump_clock)
    async with site.running():
        stored = await site.coordinator.delay(WAYS[first])
        assert stored.delayed_id == WAYS[first].id
        site.log.proposer._driver.core.storage_full = is_full
        assert await site.coordinator.delay(WAYS[retry]) == stored
        assert len(site.log.reader.delayed.sizes) == 1


async def test_a_full_log_refuses_only_a_new_key_as_full(tmp_path, autojump_clock):
    site = Site(tmp_path, autojump_clock)
    async with site.running():
        await site.coordinator.delay(delay(1, KEY))
        site.log.proposer._driver.core.storage_full = True
        with pytest.raises(KeyReused):
            await site.coordinator.delay(delay(2, KEY))
        with pytest.raises(StorageFull):
            await site.coordinator.delay(delay(2, b"n" * 16))
