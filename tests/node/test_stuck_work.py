"""Each task of a node is blocked in turn, on a real log in virtual time. The watchdog finds it, and no other."""

import re
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from support.log.clock_site import site  # noqa: F401

from lanyinglog.access import issuers
from lanyinglog.access.rejections import Overloaded
from lanyinglog.diagnostics import checks
from lanyinglog.diagnostics.stuck_work import TASKS
from lanyinglog.errors import BadRequest, CorruptEntry, StorageFull
from lanyinglog.log.admin import LogAdmin
from lanyinglog.log.reader import LogReader
from lanyinglog.machine.mqtt.outbox import OutboxProgress
from lanyinglog.machine.tokens.access import JWKS
from lanyinglog.machine.tokens.key import Key
from lanyinglog.node import erasing, task_probes
from lanyinglog.process import watchdog
from lanyinglog.process.metrics import stuck_metric

pytestmark = pytest.mark.trio
LIMIT_S = 10
CAUSE = "the cause"


@pytest.fixture
def watched(site, monkeypatch):  # noqa: F811
    for name, task in TASKS.items():
        monkeypatch.setitem(TASKS, name, task._replace(limit_s=LIMIT_S))
    monkeypatch.setattr(watchdog, "_warnings", {})

    @asynccontextmanager
    async def start():
        async with site.running(), trio.open_nursery() as tasks:
            log, driver, store = site.log, site.log._driver, site.log._store
            eraser = erasing.Erasing(store, driver)
            dog = watchdog.Watchdog(task_probes.task_probes(log, driver, eraser, site.authenticator))
            for run in (eraser.run, dog.run):
                tasks.start_soon(run)
            parts = {"log": log, "driver": driver, "core": driver.core, "store": store, "sessions": log.mqtt.sessions}
            yield SimpleNamespace(**parts, site=site, tasks=tasks, stuck=dog.stuck, patch=monkeypatch.setattr)
            tasks.cancel_scope.cancel()

    return start


def raising(error):
    def fail(*_):
        raise error

    return fail


async def repeat(action):
    while True:
        action()
        await trio.sleep(1)


def warn(task):
    watchdog.remember_warning(None, "warning", {"event": TASKS[task].event, "why": CAUSE})


async def test_the_probes_follow_the_core_that_a_snapshot_brings(site, monkeypatch):  # noqa: F811
    async with site.running():
        driver, store = site.log._driver, site.log._store
        probes = task_probes.task_probes(site.log, driver, erasing.Erasing(store, driver), site.authenticator)
        renewed = Mock()
        renewed.replica.repair.damaged = [7]
        with monkeypatch.context() as patch:
            patch.setattr(driver.loop, "core", renewed)
            assert probes["repair"]() == 7
            assert probes["retention"]()


async def block_requests(node):
    node.tasks.start_soon(repeat, lambda: node.site.authenticator.rejections.note(Overloaded()))


async def block_applying(node):
    node.patch(LogAdmin, "stored_commit", property(lambda _: 1 << 40))


async def checkpoint(node):
    await node.site.publish()
    node.core.applier.checkpoint_soon()
    node.driver.wake()
    await node.driver.wait_checkpoint()


async def block_repair(node):
    await checkpoint(node)
    assert node.core.replica.repair.want(2)  # no other node has a copy


async def block_retention(node):
    node.core.applier.trimmer.obstacle = CorruptEntry("entry 2 is damaged")


async def block_row_expiry(node):
    node.log.reader.tables.expiry_problem = "the disk is full"


async def block_topic_index(node):
    node.patch(task_probes, "UNINDEXED_ENTRIES_MAX", 1)  # and the indexer does not run here
    await checkpoint(node)


async def block_erasure(node):
    def erase():
        yield erasing.ErasureNeed.NOTHING
        raise StorageFull(CAUSE)

    node.patch(erasing, "PASS_PAUSE_S_MAX", 1)
    node.patch(node.store, "splices", 1)
    node.patch(node.store, "erase", erase)


async def block_delayed_messages(node):
    node.patch(LogReader, "delayed_batch", lambda *_: None)
    await node.site.delay(delay=1)


async def block_jwks(node):
    node.patch(issuers, "_download", raising(BadRequest(CAUSE)))
    node.log.reader.access.keys["idp"] = Key(JWKS, jwks_url="https://idp.example/keys")
    with pytest.raises(BadRequest):
        await node.site.authenticator.issuers.fetch("https://idp.example/keys")


async def block_mqtt_wills(node):
    node.sessions.wills.due[7] = None  # and the leader's duties do not run here


async def block_mqtt_timers(node):
    node.sessions.table.timers.add((1_000, 7))


async def block_mqtt_outbox(node):
    node.patch(LogReader, "routes", [SimpleNamespace(id="quotes")])
    node.sessions.outbox.by_log["quotes"] = OutboxProgress(last_seq=2, forwarded=1)


async def block_mqtt_shared(node):
    node.tasks.start_soon(repeat, lambda: warn("mqtt_shared"))


@pytest.mark.parametrize("task", TASKS)
async def test_a_blocked_task_is_a_finding_with_its_cause_and_has_a_metric(task, watched, autojump_clock):
    async with watched() as node:
        await globals()[f"block_{task}"](node)
        warn(task)
        await trio.sleep(LIMIT_S - 1)
        assert node.stuck() == []
        await trio.sleep(6)
        stuck = node.stuck()
    assert [(row["task"], row["cause"]) for row in stuck] == [(task, CAUSE if TASKS[task].event else None)]
    assert {sample.labels["task"] for sample in stuck_metric(stuck).samples if sample.value} == {task}
    findings = [(one.ok, one.found.endswith(CAUSE)) for one in checks.check_stuck("n1", stuck)]
    assert findings == ([(False, bool(TASKS[task].event))] if TASKS[task].advice else [])


async def test_work_that_is_not_due_or_that_advances_is_not_stuck(watched, autojump_clock):
    async with watched() as node:
        await node.site.delay(delay=3_600 * 10**9)
        for epoch in range(3 * LIMIT_S):
            node.sessions.wills.due = {epoch: None, epoch + 1: None}
            await node.site.publish()
            await trio.sleep(1)
            assert node.stuck() == []


async def test_the_finding_ends_with_its_cause(watched, autojump_clock):
    async with watched() as node:
        await block_mqtt_wills(node)
        await trio.sleep(2 * LIMIT_S)
        assert node.stuck()
        node.sessions.wills.due.clear()
        await trio.sleep(2)
        assert node.stuck() == []


async def test_the_manual_lists_each_task_and_the_product_logs_each_event():
    root = Path(__file__).parents[2]
    section = (root / "docs" / "doctor.md").read_text().partition("## Stuck work")[2]
    limits = {name: float(s.replace(",", "")) for name, s in re.findall(r"^\| `(\w+)` \| ([\d,]+) s", section, re.M)}
    assert limits == {name: task.limit_s for name, task in TASKS.items()}
    events = (root / "docs" / "log-events.md").read_text()
    assert all(f"`{task.event}`" in events for task in TASKS.values() if task.event)
