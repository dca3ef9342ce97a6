"""Retention waits for a group's own jobs and dead letters, and for nothing else. Real logs, in virtual time."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio
from support.encoded_runs import OutgoingMessage, encode_run
from support.log_cluster import log_cluster

from lanyinglog.errors import StorageFull
from lanyinglog.format.batch import encode_batch
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.admin import GroupAdmin
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.log.trimmer import HELD_S_MIN, Trimmer
from lanyinglog.machine.commands import KIND_BATCH, KIND_GROUP, KIND_SETTLEMENT, KIND_TRANSACTION, join_transaction
from lanyinglog.machine.groups import Settlement, encode_change, encode_settlements
from lanyinglog.machine.transaction import Preconditions

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("autojump_clock")]
LIMIT = 20


class Shop:
    """A log that keeps `LIMIT` messages, with the group ``billing`` of ``orders.>``, which has no worker."""

    def __init__(self, node, coordinator):
        self.node, self.service = node, node.service
        self.admin = GroupAdmin(node.service, coordinator)
        self._number = 0

    @property
    def group(self):
        return self.service.reader.group_table["billing"]

    def _batch(self, topic, count=1):
        self._number += 1
        return encode_batch(bytes(16), self._number, [encode_run(topic, [OutgoingMessage(b"x")] * count)])

    async def publish(self, topic, count=1):
        return (await self.service.proposer.commit(KIND_BATCH, self._batch(topic, count), messages=count)).first_seq

    async def pass_the_limit(self):
        """Publishes other topics, and returns `log_info` once a hold would be reported."""
        for _ in range(10):
            await self.publish("clicks", LIMIT // 2)
        await trio.sleep(10 + HELD_S_MIN)
        return await self.service.admin.log_info()

    async def settle(self, *done, failed=()):
        failures = [(seq, 1, 1 << 62, 1) for seq in failed]
        settlement = Settlement("billing", self.group.revision, RangeSet.of_numbers(done), failures=failures)
        await self.service.proposer.commit(KIND_SETTLEMENT, encode_settlements([settlement]))

    async def reject(self, seq):
        preconditions = Preconditions([("billing", self.group.revision, seq)], is_dead_letter=True).encode()
        letter = encode_batch(bytes(16), 1, [encode_run(DEAD + "billing", [OutgoingMessage(b"x")])])
        stored = await self.service.proposer.commit(
            KIND_TRANSACTION, join_transaction(preconditions, letter), messages=1
        )
        return stored.first_seq

    def unfinished(self, *seqs):
        return [seq for seq in seqs if self.group.is_open(seq)]


@asynccontextmanager
async def open_shop(*, limit=LIMIT, **options):
    async with log_cluster(1) as cluster:
        coordinator = GroupCoordinator(cluster.leader.service)
        cluster.nursery.start_soon(coordinator.run)
        await coordinator.term()
        shop = Shop(cluster.leader, coordinator)
        options = {"filters": ["orders.>"], **options}
        await shop.service.proposer.commit(KIND_GROUP, encode_change("create", "billing", options, 1))
        await shop.service.admin.log_set(messages=limit)
        yield shop


async def test_a_group_without_a_worker_holds_only_from_its_first_job():
    async with open_shop() as shop:
        info = await shop.pass_the_limit()
        assert (info["messages"], info["held_bytes"]) == (LIMIT, 0)
        order = await shop.publish("orders.eu")
        info = await shop.pass_the_limit()
        assert (info["first_seq"], info["held_by"], info["held_for"]) == (order, "billing", "jobs")
        assert info["held_bytes"] > 0
        row = await shop.admin.group_info("billing")
        assert (row["behind"], row["missed"]) == (1, 0)
        await shop.settle(order)
        assert (await shop.pass_the_limit())["messages"] == LIMIT
        assert (await shop.admin.group_info("billing"))["missed"] == 0


async def test_a_leader_that_does_not_trust_its_clock_yet_names_the_group_and_trims_nothing(monkeypatch):
    monkeypatch.setattr(Trimmer, "_steady_s", lambda *_: 0.0)
    async with open_shop(limit=None) as shop:
        await shop.service.admin.log_set(age_s=5)
        await shop.publish("clicks")
        await shop.publish("orders.eu")
        await shop.pass_the_limit()
        await trio.sleep(10)
        info = await shop.service.admin.log_info()
        assert (info["first_seq"], info["held_by"]) == (1, "billing")
        assert info["held_bytes"] > 0


async def test_a_hold_is_never_reported_for_messages_of_other_topics():
    async with open_shop() as shop:
        for _ in range(100):
            await shop.publish("clicks", LIMIT)
            await trio.sleep(0.2)
            assert (await shop.service.admin.log_info())["held_bytes"] == 0


async def test_a_pending_dead_letter_holds_until_it_is_dropped():
    async with open_shop() as shop:
        letter = await shop.reject(await shop.publish("orders.eu"))
        info = await shop.pass_the_limit()
        assert (info["first_seq"], info["held_for"]) == (letter, "dead_letters")
        await shop.admin.letters_drop("billing")
        assert (await shop.pass_the_limit())["messages"] == LIMIT


async def test_what_was_trimmed_before_a_group_got_hold_holds_nothing_and_stays_missed():
    async with open_shop(hold=False) as shop:
        await shop.reject(await shop.publish("orders.eu"))
        await shop.settle(failed=[await shop.publish("orders.eu")])
        await shop.pass_the_limit()
        missed = (await shop.admin.group_set("billing", hold=True))["missed"]
        assert (await shop.pass_the_limit())["messages"] == LIMIT
        assert (await shop.admin.group_info("billing"))["missed"] == missed > 2


async def test_a_full_log_names_the_group_and_more_space_first_and_can_give_the_backlog_up():
    async with open_shop() as shop:
        await shop.publish("orders.eu")
        await shop.pass_the_limit()
        shop.node.has_space = False
        await shop.publish("clicks")
        with pytest.raises(StorageFull, match=r"group billing: .*add disk space.*group set .*--no-hold"):
            await shop.publish("clicks")
        assert (await shop.service.admin.log_info())["full"]
        await shop.admin.group_set("billing", hold=False)
        await trio.sleep(10)
        assert shop.service.reader.first_seq > LIMIT
        assert (await shop.admin.group_info("billing"))["missed"] > 0


async def test_new_filters_count_the_jobs_that_they_discard_and_a_dry_run_changes_nothing():
    async with open_shop(limit=None) as shop:
        done, failed = await shop.publish("orders.us"), await shop.publish("orders.us")
        await shop.settle(done, failed=[failed])
        for topic in ("orders.us", "orders.eu", "clicks"):
            await shop.publish(topic, 3)
        row = await shop.admin.group_set("billing", dry_run=True, filters=["orders.eu"])
        assert (row["discarded"], row["missed"], row["filters"]) == (4, 0, ["orders.>"])
        assert (await shop.admin.group_set("billing", dry_run=True, filters=[">"]))["discarded"] == 0
        row = await shop.admin.group_set("billing", filters=["orders.eu"])
        assert (row["discarded"], row["missed"]) == (4, 3), "the failed job counts at its retry"
        assert (await shop.admin.group_set("billing", filters=["orders.eu"]))["missed"] == 3, "a retry of the request"


@pytest.mark.parametrize(
    ("done", "failed", "to", "unfinished"),
    [
        pytest.param([2, 3, 4, 5, 6], [1], "5", [1, 5], id="back, past a job that waits for its retry"),
        pytest.param([2, 3, 4, 5, 6], [], "5", [1, 5], id="back, past a job that is running"),
        pytest.param([2, 4, 6], [1, 3, 5], "3", [1, 3, 5], id="back, after all jobs have failed"),
        pytest.param([2, 3, 4, 5, 6], [1], "6", [1], id="back, to where no job follows"),
        pytest.param([2, 4, 6], [1], "2", [3, 5], id="forward, to skip a job that blocks the others"),
        pytest.param([2, 3, 4, 5, 6], [1], "new", [], id="forward, to the end"),
    ],
)
async def test_a_seek_back_finishes_no_job(done, failed, to, unfinished):
    async with open_shop(limit=None) as shop:
        for _ in range(3):
            await shop.publish("orders.eu")
            await shop.publish("clicks")
        await shop.settle(*done, failed=failed)
        await shop.admin.group_seek("billing", to, 7)
        assert shop.unfinished(1, 3, 5) == unfinished


async def test_a_seek_back_keeps_a_redriven_dead_letter():
    async with open_shop(limit=None) as shop:
        rejected, done = await shop.publish("orders.eu"), await shop.publish("orders.eu")
        await shop.settle(done)
        letter = await shop.reject(rejected)
        await shop.admin.letters_redrive("billing")
        await shop.admin.group_seek("billing", str(done), 7)
        assert (list(shop.group.failed), shop.unfinished(rejected, done)) == ([letter], [done])
