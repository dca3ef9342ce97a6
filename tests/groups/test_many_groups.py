"""Operations on all groups neither hold the event loop, nor need a pass of it for each group."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from lanyinglog.groups import backlog_age
from lanyinglog.groups.owner_admin import SEARCH_STEP, owned_keys

pytestmark = pytest.mark.trio


async def test_others_run_and_may_change_the_table_while_an_owners_share_is_searched() -> None:
    table = {key: SimpleNamespace(owner="ab"[key % 2]) for key in range(4 * SEARCH_STEP)}

    async def remove_last() -> None:
        table.popitem()

    async with trio.open_nursery() as tasks:
        tasks.start_soon(remove_last)
        assert await owned_keys(table, "b", "ab") == list(range(1, 4 * SEARCH_STEP - 1, 2))


async def test_a_listing_that_has_no_time_to_search_does_not_wait(monkeypatch) -> None:
    monkeypatch.setattr(backlog_age, "LISTING_S_MAX", 0)
    with trio.testing.assert_no_checkpoints():
        await backlog_age.BacklogAge(None).for_listing(trio.sleep_forever)
