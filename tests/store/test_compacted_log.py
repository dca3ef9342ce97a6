"""All that protects a log covers its blocks: real logs on LMDB, in virtual time."""

from __future__ import annotations

import random
import shutil
from contextlib import closing

import lmdb
import pytest
from support.log.compacting_log import MAP_BYTES, compacting_log, found_in_files, messages_in, open_lmdb

from lanyinglog.errors import CorruptEntry
from lanyinglog.log.scrub import Scrub
from lanyinglog.node.erasing import Erasing
from lanyinglog.store import layout
from lanyinglog.store.blocks import PAGE_BYTES, CorruptBlock
from lanyinglog.store.types import Splice, Writes
from lanyinglog.store.verify import verify

pytestmark = pytest.mark.trio
META_BYTES = 2 * PAGE_BYTES


def open_raw(directory):
    return lmdb.open(str(directory), max_dbs=16, map_size=MAP_BYTES, lock=False, lib_version=layout.LMDB_VERSION)


def format_and_databases(directory):
    with open_raw(directory) as env, env.begin() as txn:
        stored = txn.get(layout.FORMAT_KEY, db=env.open_db(layout.META, txn=txn, create=False))
        return int.from_bytes(stored[layout.SEAL_BYTES :], "little"), layout.databases_in(txn.get)


async def compacted(log, rounds=60):
    await log.trade(rounds)
    await log.expire("chat")
    await log.compact()


# ------------------------------------------------------------------------------------------------------ power cuts
def cut_power_at_each_write(store, folder):
    """Returns a list that gets the files as a power cut may leave them, during and after each write of blocks."""
    cuts, write, chance = [], store.write, random.Random(1)

    def files():
        return {name: (folder / name).read_bytes() for name in (layout.DATA_FILE, layout.WAL_FILE)}

    def write_and_cut(writes):
        if writes.trim is None and not writes.changes_blocks:
            write(writes)
            return
        write(Writes())  # so the write is a single transaction
        before = files()
        write(writes)
        after = files()
        old, new = before[layout.DATA_FILE], after[layout.DATA_FILE]
        old = old.ljust(len(new), b"\0")
        # LMDB writes a meta page only when the other pages are synced, and those reach the disk in any order.
        pages = [chance.choice((old, new))[at : at + PAGE_BYTES] for at in range(META_BYTES, len(new), PAGE_BYTES)]
        cuts.extend([before | {layout.DATA_FILE: b"".join([old[:META_BYTES], *pages])}, after])

    store.write = write_and_cut
    return cuts


@pytest.mark.parametrize("work", ["compaction", "cleaning"])
async def test_a_power_cut_at_any_write_loses_nothing_and_the_work_ends_later(autojump_clock, tmp_path, work):
    async with compacting_log(directory=tmp_path) as log:
        await log.trade(70, size=400)
        await log.expire("chat")
        if work == "cleaning":
            await log.compact()
        await log.purge("cards.>")
        cuts = cut_power_at_each_write(log.node.store, log.node.folder)
        request = await log.compact()
    assert len(cuts) >= 6
    for files in cuts:
        (tmp_path / "cut/n1").mkdir(parents=True)
        for name, content in files.items():
            (tmp_path / "cut/n1" / name).write_bytes(content)
        async with compacting_log(directory=tmp_path / "cut") as again:
            assert await again.read() == log.kept
            await again.cluster.until(lambda: again.node.core.applier.cleaner.cleaned.requested_at == request)
            assert [run.first_seq for block in again.blocks() for run in block.runs()] == [seq for seq, *_ in log.kept]
        shutil.rmtree(tmp_path / "cut")


# --------------------------------------------------------------------------------------------------------- formats
async def test_a_file_without_blocks_gains_their_database_and_keeps_its_format_until_it_has_one(
    autojump_clock, tmp_path
):
    folder = tmp_path / "n1"
    async with compacting_log(directory=tmp_path) as log:
        await log.trade(3)
        log.node.store.fold()
    with open_raw(folder) as env, env.begin(write=True) as txn:
        txn.drop(env.open_db(layout.BLOCKS, txn=txn), delete=True)
        meta = env.open_db(layout.META, txn=txn)
        state = layout.decode_state(txn.get(layout.STATE_KEY, db=meta))
        txn.put(layout.STATE_KEY, layout.encode_state(state._replace(transaction=txn.id())), db=meta)
    assert layout.BLOCKS not in format_and_databases(folder)[1]
    assert verify(folder).problems == ()

    async with compacting_log(directory=tmp_path) as again:
        assert await again.read() == log.kept
    assert format_and_databases(folder) == (layout.FORMAT_WITH_WAL, list(layout.DATABASES))

    async with compacting_log(directory=tmp_path) as again:
        await again.purge("chat")
        await again.compact()
    assert format_and_databases(folder)[0] == layout.FORMAT_WITH_BLOCKS_AND_WAL
    with closing(open_lmdb(folder)) as store:
        store.fold()
    assert format_and_databases(folder)[0] == layout.FORMAT_WITH_BLOCKS


# ---------------------------------------------------------------------------------------------------------- damage
def spoil(store, block, how):
    changed = block.value[:100] + bytes([block.value[100] ^ 1]) + block.value[101:]
    with store._env.begin(write=True) as txn:
        if how == "damaged":
            txn.put(block.key, changed, db=store._databases[layout.BLOCKS])
        else:
            txn.delete(block.key, db=store._databases[layout.BLOCKS])
    store.write(Writes(splice=Splice(0, 0)))  # the state must name the last transaction


def scrubbed(store):
    scrub, found = Scrub(store), []
    while (step := scrub.step())[1]:
        found += [step[0]] if step[0] else []
    return found


@pytest.mark.parametrize("how", ["damaged", "missing"])
async def test_verify_finds_a_block_that_is(autojump_clock, tmp_path, how):
    async with compacting_log(directory=tmp_path) as log:
        await compacted(log)
        blocks = log.blocks()
        shutil.copytree(log.node.folder, tmp_path / "intact")
        spoil(log.node.store, blocks[2], how)
    intact = verify(tmp_path / "intact")
    assert (intact.problems, intact.blocks, intact.messages) == ((), len(blocks), len(log.kept))
    assert "block" in verify(tmp_path / "n1").counts


@pytest.mark.parametrize(("how", "place"), [("damaged", 0), ("missing", 2), ("missing", -1)])
async def test_the_scrub_finds_and_a_peer_repairs_a_block_that_is(autojump_clock, tmp_path, how, place):
    async with compacting_log(3, directory=tmp_path) as log:
        await compacted(log, rounds=40)
        node = log.cluster.followers[0]
        block = log.blocks(node)[place]
        spoil(node.store, block, how)
        [damage] = scrubbed(node.store)
        assert isinstance(damage, CorruptBlock)
        assert (damage.after, damage.last_seq) == (block.after, block.end.seq)
        assert node.core.want_repair(damage)
        await log.cluster.until(lambda: not node.core.is_repairing(damage))
        assert scrubbed(node.store) == []
        await log.restart()
        assert await messages_in(node.service.reader) == log.kept


async def test_a_read_fails_at_a_missing_block_and_never_takes_it_for_a_gap(autojump_clock, tmp_path):
    async with compacting_log(directory=tmp_path) as log:
        await compacted(log)
        spoil(log.node.store, log.blocks()[2], "missing")
        for filters in ([">"], ["orders.u1"]):
            with pytest.raises(CorruptEntry):
                await log.read(*filters)


# --------------------------------------------------------------------------------------------------------- erasure
@pytest.mark.parametrize("where", ["entries", "blocks"])
async def test_erasure_leaves_no_purged_byte_in_the_files(autojump_clock, tmp_path, where):
    async with compacting_log(directory=tmp_path) as log:
        erasing = Erasing(log.node.store, log.node.driver)
        log.cluster.nursery.start_soon(erasing.run)
        await log.trade(60)
        await log.publish("cards.u1", size=20_000)
        if where == "blocks":
            await log.expire("chat")
            await log.compact()
        assert found_in_files(tmp_path, log.payloads("cards.u1")) == log.payloads("cards.u1")
        gone = await log.purge("cards.u1")
        request = await log.compact()
        await log.cluster.until(lambda: erasing.requested_at == request)
        assert found_in_files(tmp_path, gone) == []
        assert await log.read() == log.kept
