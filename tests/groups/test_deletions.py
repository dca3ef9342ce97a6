"""Deleting messages in a real log, in virtual time: what readers and groups get, and what becomes of the copies."""

import itertools
import random
from contextlib import asynccontextmanager

import pytest
import trio
from support.groups.shop import Shop
from support.log.compacting_log import compacting_log, messages_in
from support.watermarks import expire

from lanyinglog.errors import BadBatch, BadRequest, StorageFull
from lanyinglog.format.batch import decode_run, encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.compression import CODEC_LZ4, CODEC_NONE, CODEC_ZSTD
from lanyinglog.format.deletions import deletion
from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.groups.coordinator import GroupCoordinator
from lanyinglog.groups.copies import letters, pages, sweeper
from lanyinglog.log import core
from lanyinglog.log.conditions.reads import read_for_conditions
from lanyinglog.log.page import BackwardCount, BackwardPage
from lanyinglog.mqtt.protocol.messages import InboundMessage, batch_of
from lanyinglog.mqtt.protocol.packets import PublishPacket
from lanyinglog.wire.groups import AckKind

pytestmark = pytest.mark.trio
_producers = itertools.count(1)


class Chat:
    """A log whose nodes sweep, with the group ``billing`` of ``orders.>``."""

    def __init__(self):
        self.shops = {}

    async def serve(self, node):
        shop = self.shops[node] = Shop(node, GroupCoordinator(node.service))
        async with trio.open_nursery() as tasks:
            tasks.start_soon(read_for_conditions, node.driver, node.service.reader)
            tasks.start_soon(shop.coordinator.run)
            tasks.start_soon(shop.sweeper.run)

    @property
    def shop(self):
        return self.shops[self.log.node]

    @property
    def reader(self):
        return self.log.service.reader

    def submit(self, *runs, producer=None, number=1):
        batch = encode_batch(producer or next(_producers).to_bytes(16), number, runs)
        return self.log.service.proposer.submit(parse_batch(batch), received=trio.current_time())

    async def publish(self, topic, *payloads, compression=CODEC_NONE):
        return (await self.submit(encode_in_parts(topic, payloads, compression=compression)).wait()).first_seq

    async def delete(self, topic, *seqs):
        return await self.submit(deletions(topic, *seqs)).wait()

    async def retain(self, *pairs):
        """Stores one batch as MQTT does for retained messages, and returns its first seq."""
        packets = [PublishPacket(topic, payload, 1, 1, True, False, {}) for topic, payload in pairs]
        batch = parse_batch(batch_of(InboundMessage.of(packet, packet.topic, None) for packet in packets))
        return (await self.submit(*(batch.encoded[run.start : run.stop] for run in batch.runs)).wait()).first_seq

    async def retained(self, key):
        return [row.value for row in (await self.reader.tables.get(RETAINED_TABLE, [key.encode()])).rows]

    async def payloads(self, *filters):
        return [payload for _, _, _, payload in await messages_in(self.reader, *filters)]

    async def compact(self):
        await self.shop.sweeper.finish()
        await self.log.compact()

    async def give_up(self, *seqs):
        """Makes dead letters of the jobs ``seqs``, and returns the seqs of all that are pending."""
        worker = await self.shop.worker()
        await worker.take()
        for seq in seqs:
            await worker.end(seq, AckKind.REJECT)
        await worker.die()
        return self.pending

    @property
    def pending(self):
        return [seq for start, stop in self.shop.group.letters for seq in range(start, stop)]


async def hang(*_):
    await trio.sleep_forever()


def deletions(topic, *seqs):
    return encode_in_parts(deletion(topic, 1).topic, [b"%d" % seq for seq in seqs])


@asynccontextmanager
async def open_chat(size=1, directory=None):
    chat = Chat()
    async with compacting_log(size, directory=directory, serve=chat.serve) as chat.log:
        await chat.log.cluster.until(lambda: chat.reader.level >= 18)
        await (await chat.shop.coordinator.term()).find("billing", {"filters": ["orders.>"]}, 0)
        yield chat


# ------------------------------------------------------------------------------------------------------------- readers
@pytest.mark.parametrize("compression", [CODEC_NONE, CODEC_ZSTD, CODEC_LZ4])
async def test_every_read_lacks_the_deleted_messages_before_and_after_their_erasure(
    autojump_clock, tmp_path, compression
):
    chance = random.Random(compression)
    async with open_chat(directory=tmp_path) as chat:
        kept = {}
        for count in (1, 200, 1, 7, 3):
            payloads = [chance.randbytes(40) for _ in range(count)]
            kept |= dict(enumerate(payloads, await chat.publish("chat", *payloads, compression=compression)))
        gone = []

        async def check():
            assert {seq: payload for seq, _, _, payload in await messages_in(chat.reader, "chat")} == kept
            assert [
                (stat.messages, stat.last_seq) for stat in await chat.reader.catalog.page(filters=["chat"], count=9)
            ] == [(len(kept), max(kept))]
            bounds = {"end": chat.reader.last_seq, "left": 999, "filters": ["chat"], "purged": chat.reader.purged}
            count, page = BackwardCount(**bounds), BackwardPage(bytes_max=1 << 20, **bounds)
            for backward in (count, page):
                while not backward.is_done:
                    await chat.reader.step_back(backward)
            runs = [decode_run(item.run, first_seq=item.first_seq, timestamp=0) for item in page.items]
            assert {message.seq: message.payload for run in runs for message in run} == kept
            assert 999 - count.left == len(kept)
            after = 0
            while after < chat.reader.last_seq:  # each seq is delivered or announced, however small the pages are
                part = await chat.reader.read(after=after, filters=[">"], messages_max=2, bytes_max=1 << 20)
                assert part.messages + part.purged == part.through - after
                after = part.through

        # The second round deletes from blocks, and from runs that have blank messages already.
        for seqs in ([1, 2, 80, 81, 83, 201, 210, 211, 212], [3, 82, 202, 209]):
            await chat.delete("chat", *seqs)
            gone += [kept.pop(seq) for seq in seqs]
            await check()
            await chat.compact()
            await check()
            runs = [run for block in chat.log.blocks() for run in block.runs()]
            stored = {message.payload for run in runs for message in decode_run(run.encoded, first_seq=1, timestamp=0)}
            assert stored.isdisjoint(gone) and stored >= {*kept.values()}
            await chat.log.restart()
            await check()


async def test_a_deletion_is_erased_within_a_day_without_a_request(autojump_clock, monkeypatch):
    monkeypatch.setattr("lanyinglog.log.compaction_plan.RECENT_S", 5)
    monkeypatch.setattr("lanyinglog.log.cleaner.PURGE_SCAN_S", 30)
    async with open_chat() as chat:
        seq = await chat.publish("chat", b"first", b"second", b"third")
        for deleted, left in ((seq, [b"", b"second", b"third"]), (seq + 1, [b"", b"", b"third"])):
            await chat.delete("chat", deleted)
            await trio.sleep(100)
            run = chat.log.blocks()[0].runs()[0]
            assert [message.payload for message in decode_run(run.encoded, first_seq=1, timestamp=0)] == left


@pytest.mark.parametrize("is_compacted", [False, True], ids=["from memory", "from a block"])
async def test_a_seq_of_another_topic_fails_its_batch_and_one_that_is_gone_does_not(autojump_clock, is_compacted):
    async with open_chat() as chat:
        order, purged, line = [await chat.publish(topic, b"x") for topic in ("orders.1", "old", "chat")]
        await chat.shop.purge("old")
        if is_compacted:
            await chat.compact()
            await chat.log.restart()
        last_seq = chat.reader.last_seq
        for seq, why in ((order, "belongs to another topic"), (last_seq + 2, f"ends at seq {last_seq}")):
            with pytest.raises(BadBatch, match=why) as refusal:
                await chat.submit(encode_in_parts("notes", [b"x"]), deletions("chat", line, seq)).wait()
            assert "orders" not in refusal.value.message
        assert chat.reader.last_seq == last_seq and not chat.reader.purged.deleted
        await chat.delete("chat", line, line, purged)
        await chat.delete("chat", line)
        assert [topic for _, _, topic, _ in await messages_in(chat.reader)] == ["orders.1"]


async def test_deletions_follow_the_purges_and_the_rule_of_their_topic(autojump_clock):
    async with open_chat() as chat:
        for topic in ("a", "b", "c"):
            await chat.delete(topic, await chat.publish(topic, b"x"))
        await chat.shop.purge("$sys.>")
        await chat.shop.purge("a")
        await chat.log.service.admin.rule_set("b", age_s=5)
        await trio.sleep(90)
        assert [topic for _, _, topic, _ in await messages_in(chat.reader, "$sys.deleted.>")] == ["$sys.deleted.c"]
        await chat.compact()
        assert chat.log.topics_in_blocks() == {"$sys.deleted.c"}
        for refused in (chat.shop.purge("$sys.deleted.c"), chat.log.service.admin.rule_set("$sys.deleted.c", age_s=5)):
            with pytest.raises(BadRequest, match="deletions"):
                await refused


async def test_a_log_refuses_deletions_beyond_its_limit(autojump_clock, monkeypatch):
    monkeypatch.setattr(core, "DELETED_MAX", 2)
    async with open_chat() as chat:
        seq = await chat.publish("chat", b"1", b"2", b"3")
        await chat.delete("chat", seq, seq + 1)
        with pytest.raises(StorageFull, match="2 messages of this log are deleted"):
            await chat.delete("chat", seq + 2)


# -------------------------------------------------------------------------------------------------------------- groups
async def test_the_open_jobs_of_deleted_messages_are_settled_and_none_counts_as_missed(autojump_clock):
    async with open_chat() as chat:
        first = await chat.publish("orders.1", *[b"x"] * 150)
        failed, rejected, held, queued = first, first + 1, first + 2, first + 120
        worker = await chat.shop.worker()
        assert len(await worker.take()) == 100
        await worker.end(failed, AckKind.FAIL, delay_s=86_400)
        await chat.delete("orders.1", failed, rejected, held, queued)
        assert not chat.shop.unfinished(failed)
        await worker.end(rejected, AckKind.REJECT)
        await worker.die()
        other, delivered = await chat.shop.worker(), []
        while seqs := await other.take():
            delivered += seqs
            for seq in seqs:
                await other.end(seq)
        assert sorted(delivered) == sorted({*range(first, first + 150)} - {failed, rejected, held, queued})
        assert not chat.shop.unfinished(failed, rejected, held, queued)
        assert (chat.shop.group.missed, chat.pending) == (0, [])


async def test_deletions_that_a_group_has_not_read_leave_its_buffer_alone(autojump_clock):
    async with open_chat() as chat:
        await chat.publish("orders.1", *[b"x"] * 150)
        worker = await chat.shop.worker()
        await worker.take()
        reading = (await chat.shop.coordinator.term()).active("billing").dispatcher.reading
        generation = reading._generation
        await chat.delete("chat", await chat.publish("chat", b"x"))
        await worker.take()
        assert reading._generation == generation


async def test_a_backlog_does_not_count_deleted_jobs(autojump_clock):
    async with open_chat() as chat:
        first = await chat.publish("orders.1", *[b"x"] * 5)
        assert (await chat.shop.admin.group_info("billing"))["behind"] == 5
        await chat.delete("orders.1", first, first + 3)
        assert (await chat.shop.admin.group_info("billing"))["behind"] == 3


# -------------------------------------------------------------------------------------------------------------- copies
@pytest.mark.parametrize("by", ["deletion", "purge"])
async def test_dead_letters_go_with_their_message_whether_pending_dropped_or_redriven(autojump_clock, by):
    async with open_chat() as chat:
        hers = [await chat.publish("orders.anna", text) for text in (b"pending", b"dropped", b"redriven")]
        his = await chat.publish("orders.ben", b"kept")
        _, dropped, redriven, kept = await chat.give_up(*hers, his)
        await chat.shop.letters.letters_drop_seqs("billing", [dropped])
        await chat.shop.letters.letters_redrive_seqs("billing", [redriven])
        await (chat.delete("orders.anna", *hers) if by == "deletion" else chat.shop.purge("orders.anna"))
        assert await chat.payloads("$dead.>") == [b"kept"]
        assert chat.pending == [kept] and not chat.shop.group.failed
        await chat.compact()
        assert [run.last_seq for block in chat.log.blocks() for run in block.runs() if run.topic[:5] == "$dead"] == [
            kept
        ]


async def test_naming_an_expired_message_under_another_topic_leaves_its_dead_letter(autojump_clock):
    async with open_chat() as chat:
        order = await chat.publish("orders.1", b"an order")
        await chat.give_up(order)
        await expire(chat.log.service, "orders.>", order)
        await chat.delete("chat", order)
        assert await chat.payloads("$dead.>") == [b"an order"]
        await chat.delete("orders.1", order)
        assert await chat.payloads("$dead.>") == []


async def test_a_deletion_reads_only_the_dead_letters_near_its_message(autojump_clock, monkeypatch):
    for module in (pages, letters):
        monkeypatch.setattr(module, "PAGE_MESSAGES_MAX", 2)
    async with open_chat() as chat:
        first = await chat.publish("orders.1", *[b"%d" % number for number in range(20)])
        await chat.give_up(*range(first, first + 20))
        await chat.delete("orders.1", first)
        read, decode = [], letters.decode
        monkeypatch.setattr(letters, "decode", lambda item: read.append(item) or decode(item))
        await chat.delete("orders.1", first + 9)
        assert len(await chat.payloads("$dead.>")) == 18 and len(read) < 8


async def test_a_new_leader_deletes_the_copies_that_its_predecessor_has_left(autojump_clock, monkeypatch):
    async with open_chat(3) as chat:
        seqs = [await chat.publish(f"orders.{name}", b"x") for name in ("anna", "ben")]
        await chat.give_up(*seqs)
        monkeypatch.setattr(chat.shop.sweeper._writer, "delete", hang)
        await chat.delete("orders.anna", seqs[0])
        await chat.shop.purge("orders.ben")
        assert len(await chat.payloads("$dead.>")) == 2
        await chat.log.service.admin.transfer()
        await trio.sleep(5 * sweeper.CHECK_S)
        assert await chat.payloads("$dead.>") == [] == chat.pending
        state = chat.reader.machine.deletions
        assert state.swept_seq >= state.last_seq and not state.unswept_purges


async def test_a_producer_gets_its_results_in_order_while_a_deletion_waits_for_its_sweep(autojump_clock, monkeypatch):
    async with open_chat() as chat:
        seq = await chat.publish("chat", b"x")
        monkeypatch.setattr(chat.shop.sweeper, "_sweep", hang)
        first = chat.submit(deletions("chat", seq), producer=bytes(16))
        second = chat.submit(encode_in_parts("chat", [b"y"]), producer=bytes(16), number=2)
        await second.wait()
        assert first.result.first_seq == seq + 1


async def test_a_retained_message_goes_with_its_change_and_a_newer_one_stays(autojump_clock):
    history = f"$table.{RETAINED_TABLE}"
    async with open_chat() as chat:
        older = await chat.retain(("door", b"open"))
        newer = await chat.retain(("lamp", b"on"), ("door", b"shut"), ("door", b"open"))
        await chat.delete("door", older, newer + 1)
        assert (await chat.retained("door"), await chat.payloads(history)) == ([b"open"], [b"on", b"open"])
        await chat.delete("door", newer + 2)
        assert (await chat.retained("door"), await chat.payloads(history)) == ([], [b"on", b""])
        await expire(chat.log.service, "$table.mqtt.>", chat.reader.last_seq)
        await chat.compact()
        await chat.delete("lamp", newer)  # its row has outlived its change
        assert await chat.retained("lamp") == []


@pytest.mark.parametrize("deleted", [0, 1, 2])
async def test_equal_retained_messages_of_one_batch_each_take_their_own_change(autojump_clock, deleted):
    async with open_chat() as chat:
        first = await chat.retain(*[("door", b"open")] * 3)
        await chat.delete("door", first + deleted)
        assert list(chat.reader.purged.deleted) == [first + deleted, first + 3 + deleted]
        assert await chat.retained("door") == ([] if deleted == 2 else [b"open"])


async def test_a_purge_deletes_the_history_of_its_retained_messages_up_to_a_limit(autojump_clock, monkeypatch):
    history = f"$table.{RETAINED_TABLE}"
    async with open_chat() as chat:
        for payload in (b"1", b"2", b""):
            await chat.retain(("car/anna", payload), ("car/ben", b"ben"))
        await chat.shop.purge("car.anna")
        assert await chat.payloads(history) == [b"ben", b"ben", b"", b"ben"]
        monkeypatch.setattr(sweeper, "PURGED_COPIES_MAX", 3)
        await chat.shop.purge("car.ben")
        assert await chat.retained("car.ben") == [] and not chat.reader.machine.deletions.unswept_purges
        assert len(chat.reader.purged.deleted) == 2


async def test_the_leader_alone_deletes_in_reserved_topics(autojump_clock):
    async with open_chat() as chat:
        await chat.retain(("door", b"open"))
        run = encode_in_parts(f"$sys.deleted.$table.{RETAINED_TABLE}", [b"2"])
        with pytest.raises(BadBatch, match="reserved"):
            await chat.submit(run).wait()
