"""A real log on LMDB under a limit. Its file stays small, readers are told what is gone, and a restart forgets
nothing."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from support.log.single_node import MESSAGE, publish, with_log
from support.log_backup import back_up

from lanyinglog.cli.recovery.backup_contents import finish_trim, replay
from lanyinglog.errors import BadRequest, Trimmed
from lanyinglog.format.ranges import RangeSet
from lanyinglog.log import applier, trimmer
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import Driver
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.service import LogService
from lanyinglog.log.status import NodeEnvironment
from lanyinglog.machine.commands import KIND_GROUP, KIND_SETTLEMENT
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.groups import Settlement, encode_change, encode_settlements
from lanyinglog.machine.members import Members
from lanyinglog.node import erasing
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.messages import Heartbeat, Joined, Offer
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.verify import verify

pytestmark = pytest.mark.trio

LIMIT = 4 << 20


async def read(service: LogService, after: int) -> list[int]:
    page = await service.reader.read(after=after, filters=(">",), messages_max=1, bytes_max=1)
    return [item.first_seq for item in page.items]


async def test_retention_waits_for_a_group_that_wants_it_and_says_what_that_costs(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(trimmer, "HELD_S_MIN", 0)

    async def use(service: LogService) -> None:
        while (await service.admin.log_info())["level"] < FeatureLevel.KNOWN:
            await publish(service, 1)
        await service.proposer.commit(KIND_GROUP, encode_change("create", "mail", {"filters": ["t"], "hold": True}, 1))
        await service.admin.log_set(bytes=LIMIT)
        await publish(service, 90)
        info = await service.admin.log_info()
        assert info["first_seq"] == 1
        assert info["held_by"] == "mail"
        assert 3 << 20 < info["held_bytes"] < 90 * MESSAGE - (3 << 20)
        number = service.reader.group_table["mail"].number
        await service.proposer.commit(
            KIND_SETTLEMENT, encode_settlements([Settlement("mail", number, RangeSet([(1, 81)]))])
        )
        await publish(service, 10)
        info = await service.admin.log_info()
        assert info["first_seq"] > 40
        assert info["held_bytes"] == 0

    await with_log(tmp_path / "main", use)


async def test_a_file_stays_near_its_limit_and_readers_learn_of_trims(tmp_path: Path) -> None:
    directory = tmp_path / "main"

    async def use(service: LogService) -> None:
        await service.admin.log_set(bytes=LIMIT)
        for _ in range(10):
            await publish(service, 30)
            info = await service.admin.log_info()
            assert info["file_bytes"] < 2 * LIMIT + (8 << 20)
        assert LIMIT <= info["bytes"] < 1.5 * LIMIT
        assert info["first_seq"] > 200
        # Another trim may be due, which would move the log's start between the reads below.
        info = await service.admin.log_set(bytes=100 * LIMIT)
        with pytest.raises(Trimmed, match=f"begins at {info['first_seq']}") as caught:
            await read(service, 0)
        assert caught.value.hint == str(info["first_seq"])
        assert await read(service, info["first_seq"] - 1) == [info["first_seq"]]
        [oldest] = (
            await service.reader.read(after=info["first_seq"] - 1, filters=[">"], messages_max=1, bytes_max=1)
        ).items
        assert await service.reader.seq_at_time(1) < info["first_seq"]
        assert await service.reader.seq_at_time(oldest.timestamp) == info["first_seq"]
        (topic,) = (await service.reader.topics())["rows"]
        assert topic["messages"] < 60
        await service.admin.log_set(bytes=LIMIT)

    await with_log(directory, use)
    assert (directory / "data.mdb").stat().st_size < 2 * LIMIT + (16 << 20)
    report = verify(directory)
    assert report.ok, report.problems
    before = report.first

    async def again(service: LogService) -> None:
        assert (await service.admin.log_info())["max_bytes"] == LIMIT
        assert (await service.admin.log_info())["first_index"] >= before
        await publish(service, 5)

    await with_log(directory, again)


async def test_a_time_that_retention_has_passed_lies_before_the_log_while_trimmed_entries_are_still_stored(
    tmp_path: Path,
) -> None:
    async def use(service: LogService) -> None:
        await publish(service, 1)
        service.reader._driver.core.applier.trimmer.step = lambda goal, *, bytes_added: None  # type: ignore[method-assign]
        await service.admin.log_set(bytes=LIMIT)
        await publish(service, 100)
        with trio.fail_after(20):
            while service.reader.first_seq == 1:
                await publish(service, 1)
        assert (await service.admin.log_info())["first_index"] == 1, "nothing is removed"
        assert await service.reader.seq_at_time(1) == 1

    await with_log(tmp_path / "main", use)


async def test_a_backup_lacks_the_trimmed_entries_that_its_node_still_had(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier, "CHECKPOINT_S", 0.1)
    oldest = []

    async def use(service: LogService) -> None:
        monkeypatch.setattr(service.reader._driver.core, "_trim_goal", lambda: 0)  # as for a follower that lags
        await publish(service, 6)
        oldest.append(service.reader._driver.core.replica.journal.entry(service.admin.stored_commit - 5).command[-100:])
        await service.admin.log_set(messages=2)
        while service.reader.first_seq < 5:
            await service.reader._driver.wait_turn()

    await with_log(tmp_path / "main", use)
    assert oldest[0] in (tmp_path / "main" / "data.mdb").read_bytes()
    copy = tmp_path / "backup"
    manifest = back_up(
        tmp_path / "main", copy, committed=0, made="", content=lambda *log: replay(*log)[0], trim=finish_trim
    )
    assert oldest[0] not in (copy / "data.mdb").read_bytes()
    report = verify(copy)
    assert (report.ok, report.first, report.messages) == (True, manifest.first, 2)
    assert (manifest.first_seq, manifest.last_seq) == (5, 6)


async def test_a_running_log_erases_what_it_has_trimmed_also_when_it_is_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier, "CHECKPOINT_S", 0.1)
    monkeypatch.setattr(erasing, "POLL_S", 0.02)
    monkeypatch.setattr(erasing, "PASS_PAUSES", 0)

    async def use(service: LogService) -> None:
        driver = service.reader._driver
        task = erasing.Erasing(driver._store, driver)
        await publish(service, 6)
        oldest = driver.core.replica.journal.entry(service.admin.stored_commit - 5).command[-100:]
        await service.admin.log_set(messages=2)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(task.run)
            while task.erased_seq < 4:
                await driver.wait_turn()
            nursery.cancel_scope.cancel()
        assert oldest not in (tmp_path / "main" / "data.mdb").read_bytes()
        assert await read(service, 4) == [5]

    await with_log(tmp_path / "main", use)


async def test_age_empties_an_idle_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applier, "CHECKPOINT_S", 0.1)

    async def use(service: LogService) -> None:
        await publish(service, 3)
        await service.admin.log_set(age_s=1)
        while service.reader.first_seq <= 3:
            await service.reader._driver.wait_turn()
        assert (await service.admin.log_info())["messages"] == 0
        assert service.reader.last_seq == 3
        with pytest.raises(Trimmed):
            await read(service, 2)
        await publish(service, 1)
        assert await read(service, 3) == [4]

    await with_log(tmp_path / "main", use)


@pytest.mark.parametrize("changes", [{}, {"bytes": 5}, {"colour": 1}, {"messages": 0}, {"age_s": True}], ids=repr)
async def test_a_limit_that_makes_no_sense_is_refused(tmp_path: Path, changes: dict[str, int]) -> None:
    async def use(service: LogService) -> None:
        before = await service.admin.log_info()
        with pytest.raises(BadRequest):
            await service.admin.log_set(**changes)
        assert (await service.admin.log_info())["max_bytes"] == before["max_bytes"]

    await with_log(tmp_path / "main", use)


async def test_a_node_describes_what_it_lacks(tmp_path: Path) -> None:
    store = LmdbStore.open(tmp_path / "main", node="n1", map_bytes=1 << 30)
    core = LogCore(
        node="n1",
        members=Members.of({"n1": "n1:1", "n2": "n2:1", "n3": "n3:1"}),
        store=store,
        timing=ElectionTiming(),
        uniform=lambda low, high: low,
        now=0.0,
        newcomer=True,
        hooks=CoreHooks(),
    )
    loop = Driver(core=core, store=store, send=lambda to, message: None)
    service = LogService(
        "main",
        driver=loop,
        store=store,
        environment=NodeEnvironment("x:1", "x:2"),
    )
    number = core.replica.joining.question(0).number if core.replica.joining else 0
    assert "learnt from n2, n3 which" in str(service.reader.status().replica.catch_up)
    core.receive("n2", Joined(3, number, blank=False, leads=True, last=900, votes=True), 0.0)
    assert "learnt from n3 which" in str(service.reader.status().replica.catch_up)
    core.receive("n3", Joined(3, number, blank=False, leads=False, last=900, votes=True), 0.0)
    assert "does not vote until it has caught up" in str(service.reader.status().replica.catch_up)
    core.receive("n2", Heartbeat(3, 900), 0.0)
    core.receive("n2", Offer(3, 500, 480, 4_800, 50), 0.0)
    assert str(service.reader.status().replica.catch_up) == "it has received 0 % of a snapshot"
    loop.loop.installing = True
    assert str(service.reader.status().replica.catch_up) == "it is installing a snapshot"
    store.close()
