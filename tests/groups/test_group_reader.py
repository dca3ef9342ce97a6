"""Consumer groups open a large run once, and the cache never gives what a read of the log would not."""

from __future__ import annotations

import pytest
import trio
from session.harness import FIRST, fill, open_sessions
from support.encoded_runs import OutgoingMessage, encode_run
from support.memory_service import MemoryLease, MemoryLogService
from support.tight_budget import allow_one_step_a_pass

from lanyinglog.errors import Trimmed
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.groups import group_reader
from lanyinglog.groups.coordinator import CoordinatorTerm
from lanyinglog.groups.group_reader import GroupReader
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.machine.purge import Purged
from lanyinglog.session.handlers.groups import SETTLE_WORK_MAX
from lanyinglog.wire.groups import AckKind, AckRange, Deliver, Settle, Settled, Work, Working

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("in_virtual_time")]
MESSAGES = 1_000


def log_with(runs):
    service, run = MemoryLogService(), encode_run("a", [OutgoingMessage(b"x")] * MESSAGES)
    fill(service, [encode_batch(bytes(16), number, [run]) for number in range(1, runs + 1)])
    return service


@pytest.fixture
def opened(monkeypatch):
    runs, original = [], DecodedRun.__init__

    def init(self, run):
        runs.append(self)
        original(self, run)

    monkeypatch.setattr(DecodedRun, "__init__", init)
    return runs


async def test_a_run_is_opened_once_for_all_its_messages(opened):
    reader = GroupReader(log_with(1), WorkBudget())
    for seq in range(1, MESSAGES, 100):
        (found,), through, _ = await reader.page("g", seq - 1, ("a",), 1)
        assert (found.first_seq, through) == (1, MESSAGES)
        assert await reader.run_with(seq, ("a",)) == found
    assert len(opened) == 1


async def test_the_cache_forgets_the_run_that_was_used_longest_ago(opened, monkeypatch):
    reader = GroupReader(log_with(3), WorkBudget())
    first = await reader.run_with(1, ("a",))
    monkeypatch.setattr(group_reader, "CACHE_BYTES_MAX", 2 * first.run.memory_bytes)
    for run, opened_by_now in ((1, 2), (0, 2), (2, 3), (0, 3), (1, 4)):
        assert (await reader.run_with(run * MESSAGES + 7, ("a",))).first_seq == run * MESSAGES + 1
        assert len(opened) == opened_by_now


async def test_a_cached_run_is_only_for_filters_that_match():
    reader = GroupReader(log_with(1), WorkBudget())
    assert await reader.run_with(1, ("a",))
    assert await reader.page("g", 0, ("b",), 1) == ([], MESSAGES, False)


async def test_a_cached_run_is_gone_once_it_is_purged_or_trimmed():
    service = log_with(2)
    reader = GroupReader(service, WorkBudget())
    assert len((await reader.page("g", 0, ("a",), 2 * MESSAGES))[0]) == 2
    service.trim(MESSAGES + 1)
    with pytest.raises(Trimmed):
        await reader.run_with(1, ("a",))
    service.purged = Purged({"a": 2 * MESSAGES})
    assert await reader.run_with(MESSAGES + 1, ("a",)) is None


async def test_workers_that_fail_all_their_messages_at_once_take_turns(monkeypatch):
    allow_one_step_a_pass()
    service, passes, said_in = log_with(1), 0, []
    service.led, acknowledge = MemoryLease(), CoordinatorTerm.acknowledge
    monkeypatch.setattr(
        CoordinatorTerm, "acknowledge", lambda *arguments: (said_in.append(passes), acknowledge(*arguments))
    )

    async def count_passes():
        nonlocal passes
        while len(said_in) < 8:
            await trio.lowlevel.checkpoint()
            passes += 1

    async with open_sessions(service) as at:
        at.nursery.start_soon(at.context.coordinator.run)
        clients = [await at.client() for _ in range(8)]
        for number, client in enumerate(clients):
            await client.ask(Work(f"g{number}", "w", {"filters": ["a"]}, FIRST, MESSAGES, 1 << 20), 3, Working)
            await client.expect(Deliver, 3)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(count_passes)
            for client in clients:
                failed = Settle(1, (AckRange(AckKind.FAIL, 1, SETTLE_WORK_MAX + 2, 60_000),))
                tasks.start_soon(client.ask, failed, 3, Settled)
    assert max(said_in) - min(said_in) >= 6
    assert {len(group.failed) for group in service.group_table.values()} == {SETTLE_WORK_MAX + 1}
