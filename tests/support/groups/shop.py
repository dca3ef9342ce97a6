"""A real log with one consumer group and its coordinator, in virtual time."""

from __future__ import annotations

import itertools
from contextlib import asynccontextmanager

import trio

from lanyinglog.format.batch import encode_batch
from lanyinglog.format.groups import DEAD
from lanyinglog.format.owners import BACKEND
from lanyinglog.format.ranges import RangeSet
from lanyinglog.groups.admin import GroupAdmin
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.copies.sweeper import Sweeper
from lanyinglog.groups.letter_admin import LetterAdmin
from lanyinglog.groups.purge_admin import PurgeAdmin
from lanyinglog.groups.rejection_admin import RejectionAdmin
from lanyinglog.log.trimmer import HELD_S_MIN
from lanyinglog.machine.commands import KIND_BATCH, KIND_SETTLEMENT, KIND_TRANSACTION, join_transaction
from lanyinglog.machine.groups import Settlement, encode_settlements
from lanyinglog.machine.transaction import Preconditions
from lanyinglog.wire.groups import AckKind, AckRange, Begin, Work
from lanyinglog.wire.requests import Origin, Start
from support.encoded_runs import OutgoingMessage, encode_run
from support.log_cluster import log_cluster

LIMIT = 20


class ShopWorker:
    """A member of ``billing`` that does only what a test tells it."""

    address = "127.0.0.1:1"

    def __init__(self, term):
        self._term = term

    async def join(self, id):
        work = Work("billing", id, {}, Start(Origin.FIRST), 100, 1 << 20)
        self._active, self._member, _ = await self._term.join(work, 0, self)

    async def take(self):
        """Returns the seqs that it is given within a second."""
        await self._take_runs()
        return sorted(self._member.held)

    async def take_mixed(self):
        """Offers to read mixed runs, and returns the runs that it is given within a second."""
        self._member.reads_mixed = True
        return await self._take_runs()

    async def _take_runs(self):
        await trio.sleep(1)
        runs = self._term.take(self._active, self._member)  # this only notices a purge, if there was one
        await trio.sleep(0.1)
        return runs + self._term.take(self._active, self._member)

    def begin(self, seq):
        self._active.begin(self._member, Begin(RangeSet.of_numbers([seq])))

    async def end(self, seq, kind=AckKind.ACK, delay_s=None):
        ack = AckRange(kind, seq, seq + 1, delay_s and delay_s * 1_000, "the database is down")
        self._term.acknowledge(self._active, self._member, seq, [ack])
        await trio.sleep(0.5)

    async def die(self):
        self._active.leave(self._member, self, goodbye=False)
        await trio.sleep(4)

    def confirm(self, number, lost):
        pass

    def reclaim(self, request):
        pass


class Shop:
    """A log that keeps `LIMIT` messages, with the group ``billing`` of ``orders.>``, which has no worker."""

    def __init__(self, node, coordinator):
        self.node, self.service = node, node.service
        self.admin = GroupAdmin(node.service, coordinator)
        self.coordinator = coordinator
        self.rejections = RejectionAdmin(node.service, coordinator)
        self.letters = LetterAdmin(node.service, coordinator)
        self.sweeper = Sweeper(node.service, coordinator, self.letters, None)
        self.purge_admin = PurgeAdmin(node.service, coordinator, self.letters, self.sweeper, self._purge_retained)
        self._number = 0
        self._workers = itertools.count()
        self._purges = itertools.count(1)

    async def worker(self):
        worker = ShopWorker(await self.coordinator.term())
        await worker.join(f"w{next(self._workers)}")
        return worker

    async def _purge_retained(self, **arguments):
        return await self.purge_admin.retained_purge(**arguments)

    async def purge(self, pattern):
        await self.purge_admin.topic_purge(pattern, next(self._purges))

    @property
    def group(self):
        return self.service.reader.group_table["billing"]

    def _batch(self, topic, count=1):
        self._number += 1
        return encode_batch(bytes(16), self._number, [encode_run(topic, [OutgoingMessage(b"x", b"anna")] * count)])

    async def publish(self, topic, count=1):
        return (await self.service.proposer.commit(KIND_BATCH, self._batch(topic, count), messages=count)).first_seq

    async def pass_the_limit(self):
        """Publishes other topics, and returns `log_info` once a hold would be reported."""
        for _ in range(10):
            await self.publish("clicks", LIMIT // 2)
        await trio.sleep(10 + HELD_S_MIN)
        return await self.service.admin.log_info()

    async def settle(self, *done, failed=()):
        failures = [(seq, 1, 1 << 62, 10**6) for seq in failed]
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
async def open_shop(*, limit=LIMIT, creator=BACKEND, **options):
    async with log_cluster(1) as cluster:
        coordinator = GroupCoordinator(cluster.leader.service)
        cluster.nursery.start_soon(coordinator.run)
        cluster.nursery.start_soon(cluster.leader.service.watermarks.run)
        term = await coordinator.term()
        shop = Shop(cluster.leader, coordinator)
        cluster.nursery.start_soon(shop.sweeper.run)
        options = {"filters": ["orders.>"], **options}
        await term.find("billing", options, 0, creator=creator)
        await shop.service.admin.log_set(messages=limit)
        yield shop
