"""Topics like ``$price.eu`` wait for the feature level at which no member takes them for the log's own."""

from __future__ import annotations

import pytest
from session.harness import batch, fill
from support.encoded_runs import encode_columns
from support.log.elected_core import _elected
from support.memory_service import MemoryLogService

from lanyinglog.errors import UnsupportedVersion
from lanyinglog.format.batch import BatchView, encode_batch, parse_batch, topic_in
from lanyinglog.format.levels import DOLLAR_TOPICS_SINCE
from lanyinglog.groups.group_reader import GroupReader
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.machine.commands import KIND_PURGE, encode_entry
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.state_machine import StateMachine


def batch_of(*topics: str) -> BatchView:
    return parse_batch(encode_batch(bytes(16), 1, [encode_columns(topic, [b"x"]) for topic in topics]))


@pytest.mark.parametrize(("level", "is_taken"), [(2, True), (3, False), (8, False), (9, True)])
def test_they_are_refused_while_a_member_would_hide_them(level: int, is_taken: bool) -> None:
    core = _elected(5.0)
    core.applier.machine.parts[FeatureLevel].number = level
    core.submit(batch_of("a"), 5.1)
    if is_taken:
        assert core.submit(batch_of("a", "$price.eu"), 5.1).result is None
    else:
        with pytest.raises(UnsupportedVersion, match=r"upgrade or start n., n."):
            core.submit(batch_of("a", "$price.eu"), 5.1)


@pytest.mark.trio
@pytest.mark.usefixtures("in_virtual_time")
@pytest.mark.parametrize(("has_level", "topics"), [(False, ["a", "$named.a"]), (True, ["a", "$price.eu", "$named.a"])])
async def test_the_wildcard_of_a_group_matches_them_from_that_level_on(has_level: bool, topics: list[str]) -> None:
    service = MemoryLogService()
    service.level = DOLLAR_TOPICS_SINCE if has_level else DOLLAR_TOPICS_SINCE - 1
    fill(service, [batch(number, topic) for number, topic in enumerate(("a", "$price.eu", "$named.a", "$sys.a"), 1)])
    [found], through, _ = await GroupReader(service, WorkBudget()).page("g", 0, [">", "$named.*"], 99)
    assert ([topic_in(one.run) for one in found.run.delivered(range(found.run.count), 1)], through) == (topics, 4)


@pytest.mark.parametrize("level", [2, 8, 9])
def test_a_purge_of_everything_matches_the_same_at_every_level(level: int) -> None:
    machine, topics = StateMachine(), ("a", "$price.eu", "$sys.a")
    machine.parts[FeatureLevel].number = level
    machine.apply(1, encode_entry(1, [(1, batch_of(*topics).encoded), (KIND_PURGE, Purge(">", 1).encode())]))
    assert all(map(machine.purges.purged.seq_of, topics))
