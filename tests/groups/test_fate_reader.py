"""A search that runs out of time says so."""

from types import SimpleNamespace

import pytest
import trio
from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.results import Item
from lanyinglog.groups.fate_reader import FateReader
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.machine.groups import Group, Groups
from lanyinglog.machine.purge import Purged


class SlowLog:
    """Has the dead letters 11 to 20 of the messages 1 to 10. Reading one takes a second."""

    first_seq, last_seq, purged = 11, 20, Purged()

    def __init__(self):
        self.machine = SimpleNamespace(groups=Groups())
        self.group_table = {"g": Group(GroupSettings(("orders",)), 1, RangeSet(), dead=10)}

    async def step_back(self, page):
        await trio.sleep(1)
        letter = OutgoingMessage(b"x", b"%d" % page.end, {"dead-seq": str(page.end - 10)})
        page.add_item(Item(page.end, 0, 1, memoryview(encode_run("$dead.g", [letter]))))


@pytest.mark.trio
async def test_a_key_beyond_the_deadline_is_unknown(autojump_clock):
    reader = FateReader(SlowLog(), WorkBudget())
    assert await reader.search("$dead.g", b"11", 1) == ([], 3, False)
    assert await reader.search("$dead.g", b"19", 1) == ([(19, 0)], 2, True)
    assert await reader.search("$dead.g", b"19", 2) == ([(19, 0)], 2, False)


@pytest.mark.trio
async def test_dead_letters_beyond_the_deadline_are_read_in_the_background(autojump_clock):
    log = SlowLog()
    reader, group = FateReader(log, WorkBudget()), log.group_table["g"]
    await reader.index_letters("g", group, 1, trio.current_time() + 6)
    assert not reader.knows_letters("g", group, 1)
    with trio.move_on_after(60):
        await reader.run()
    assert reader.knows_letters("g", group, 1)
    assert [letter.seq for letter in reader.letter_index.letters_of(("g", 1), [1])] == [11]
