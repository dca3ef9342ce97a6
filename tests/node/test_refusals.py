"""A node takes its own directory for the wrong one only if most of the nodes that it knows keep another log."""

from __future__ import annotations

import pytest

from lanyinglog.errors import StoreError, Unauthorized
from lanyinglog.node.handshake import ForeignLog
from lanyinglog.node.refusals import Refusals


@pytest.mark.trio
async def test_members_that_a_stale_list_leaves_out_count_for_the_own_log(autojump_clock) -> None:
    refusals, error = Refusals(), Unauthorized("another log")
    error.__cause__ = ForeignLog()
    for name in ("n2", "n3"):
        refusals.note(name, error)
    refusals.check_own_log(["n1", "n2", "n3"], linked=["n4", "n5"])
    with pytest.raises(StoreError, match="keep another log"):
        refusals.check_own_log(["n1", "n2", "n3"], linked=[])
