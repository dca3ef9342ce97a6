"""Who may read history and counts, and how much work a request and a user get."""

from __future__ import annotations

import pytest
import trio
from support.log.conditional_batches import message, write
from support.memory_service import MemoryLogService
from support.session.school import is_forbidden, school

from lanyinglog.access.rights import ALL, Rights
from lanyinglog.errors import BadRequest, NoLeader
from lanyinglog.format.history import PageEnd
from lanyinglog.format.rooms import ROOMS_TOPIC
from lanyinglog.session import history
from lanyinglog.wire.history import CountReply, CountRequest, HistoryReply, HistoryRequest

pytestmark = pytest.mark.trio
READS = [
    pytest.param(lambda *filters: HistoryRequest(filters, 50), HistoryReply, id="history"),
    pytest.param(lambda *filters: CountRequest(tuple(((one,), 0) for one in filters), 50), CountReply, id="count"),
]


@pytest.mark.parametrize(("read", "reply"), READS)
async def test_a_room_is_read_from_the_addition_to_the_removal(autojump_clock, read, reply):
    async with school(follows=False) as at:
        anna = await at.connect()
        await write(at.cluster, [message("room.7b.chat.ben"), message("room.8a.chat.ben")])
        await is_forbidden(anna, read("room.7b.>"))
        for room in ("7b", "*", "8a.chat"):
            await at.add(room)
        await anna.send(read("room.7b.>"), 1)
        await anna.expect(reply, 1)
        for other in ("room.8a.>", "room.*.>", "room.8a.chat.>", "room.>", ">", ROOMS_TOPIC):
            await is_forbidden(anna, read("room.7b.>", other))
        await at.remove("7b")
        await trio.sleep(1)
        await is_forbidden(anna, read("room.7b.>"))


@pytest.mark.parametrize(("read", "reply"), READS)
async def test_a_user_who_is_removed_during_a_read_gets_nothing(autojump_clock, monkeypatch, read, reply):
    async with school(follows=False) as at:
        await at.add("7b")
        anna, reader = await at.connect(), at.node.context.reader
        step_back = reader.step_back

        async def step_after_removal(count):
            await at.remove("7b")
            await trio.sleep(1)
            await step_back(count)

        monkeypatch.setattr(reader, "step_back", step_after_removal)
        await is_forbidden(anna, read("room.7b.>"))


class SlowDisk(MemoryLogService):
    """Each step passes one seq in a second, and steps wait for each other."""

    last_seq = 100

    def __init__(self):
        super().__init__()
        self._disk = trio.Lock()

    async def step_back(self, count):
        async with self._disk:
            await trio.sleep(1)
        count.end, count.steps = count.end - 1, count.steps + 1


async def test_many_requests_of_one_user_delay_another_by_one_step(autojump_clock):
    log = SlowDisk()
    greedy, other = (Rights(subscribe=[">"], owner=f"token:web:{user}") for user in ("ben", "anna"))
    async with trio.open_nursery() as nursery:
        for _ in range(30):
            nursery.start_soon(history.count, CountRequest(((("*.a",), 0),), 50), log, greedy)
        await trio.sleep(0.5)
        await history.count(CountRequest(((("a",), 99),), 50), log, other)
        assert trio.current_time() == 2
        nursery.cancel_scope.cancel()


async def test_a_user_pauses_after_each_long_step_and_a_backend_does_not(autojump_clock):
    for rights, pauses in ((Rights(subscribe=[">"], owner="token:web:ben"), 3), (ALL, 0)):
        began = trio.current_time()
        await history.count(CountRequest(((("*.a",), 98), (("*.b",), 98)), 50), SlowDisk(), rights)
        assert trio.current_time() - began == pytest.approx(4 + pauses * history.PAUSE_S_MAX)


async def test_a_long_search_ends_a_page_early_and_never_gives_a_wrong_count(autojump_clock, monkeypatch):
    monkeypatch.setattr(history, "PAGE_STEPS_MAX", 10)
    monkeypatch.setattr(history, "COUNT_STEPS_MAX", 10)
    page = await history.read_page(HistoryRequest(("*.a",), 50), SlowDisk(), ALL)
    assert (page.end, page.before, page.next) == (PageEnd.SEARCHING, "main:91", "main:101")
    with pytest.raises(BadRequest, match=r"counting \*\.b takes too long"):
        await history.count(CountRequest(((("*.a",), 94), (("*.b",), 94)), 50), SlowDisk(), ALL)


async def test_a_seq_beyond_the_end_of_the_log_is_refused_and_not_counted_as_all_read(autojump_clock):
    log = MemoryLogService()
    assert (await history.count(CountRequest(((("a",), 0),), 50), log, ALL)).counts == (0,)
    with pytest.raises(NoLeader, match="log main up to seq 0, not yet 500"):
        await history.count(CountRequest(((("a",), 0), (("b",), 500)), 50), log, ALL)
    with pytest.raises(NoLeader, match="log main up to seq 0, not yet 500"):
        await history.read_page(HistoryRequest(("a",), 50, "501"), log, ALL)
