"""A backup and an archive of a compacted log keep its seqs and timestamps, and none of the bytes that it has erased."""

from __future__ import annotations

import random
from contextlib import closing

import pytest
from support.archive.growth import OLD
from support.log.compacting_log import found_in_files
from support.log_backup import back_up

from lanyinglog.archive.extraction import Extraction
from lanyinglog.archive.layout import NS
from lanyinglog.cli.recovery.backup_contents import finish_trim, replay
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.levels import COMPACTION_SINCE
from lanyinglog.machine.commands import KIND_BATCH, KIND_COMPACT, KIND_LEVEL, KIND_PURGE, encode_entry
from lanyinglog.machine.compaction import Compact
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.purge import Purge
from lanyinglog.store import backup
from lanyinglog.store.layout import Identity
from lanyinglog.store.lmdb_store import LmdbStore

TOPICS = ("orders", "chat", "cards")
SEALING = {"made": "now", "content": lambda *arguments: replay(*arguments).summary, "trim": finish_trim}


class Shop:
    """``written`` has the seq, timestamp, topic and payload of each message of ``log``."""

    def __init__(self, log):
        self.log, self.written, self.now, self._chance = log, [], 10, random.Random(1)
        self.command(KIND_LEVEL, encode_level(COMPACTION_SINCE, "test"))

    def command(self, kind, body):
        self.now += 1
        self.log.append(encode_entry(self.now * NS, [(kind, body)]))

    def trade(self):
        for topic in TOPICS * 20:
            payload = self._chance.randbytes(300)
            self.command(KIND_BATCH, encode_batch(self._chance.randbytes(16), 1, [encode_in_parts(topic, [payload])]))
            self.log.last_seq += 1
            self.written.append((self.log.last_seq, self.now * NS, topic, payload))

    def erase(self, topic):
        self.command(KIND_PURGE, Purge(topic, self.now).encode())
        self.command(KIND_COMPACT, Compact(self.log.commit, is_request=True).encode())

    def check(self, directory, **names):
        """Asserts that the log in ``directory`` has the orders in blocks, and no byte of the other messages."""
        with closing(LmdbStore.open(directory, **names)) as store, store.blocks() as blocks:
            runs = [run for block in blocks.following(0, blocks.state.base_seq) for run in block.runs()]
        orders = [message for message in self.written if message[2] == "orders"]
        assert [(run.first_seq, run.timestamp, run.topic, run.encoded[-300:]) for run in runs] == orders
        assert found_in_files(directory, [message[3] for message in self.written if message[2] != "orders"]) == []


@pytest.fixture
def shop(new_log):
    """Its node has compacted it once. Then cards were purged, which are in blocks and in entries."""
    shop = Shop(new_log(OLD))
    shop.trade()
    shop.erase("chat")
    finish_trim(shop.log.store, shop.log.commit)
    assert shop.log.store.has_blocks()
    shop.log.first = shop.log.store.bounds()[0]
    shop.log.run_once(shop.now)
    shop.trade()
    shop.erase("chat")
    shop.erase("cards")
    return shop


def test_a_backup_finishes_the_compaction_and_the_cleaning_and_is_restored(shop, tmp_path):
    shop.log.store.close()
    manifest = back_up(tmp_path / OLD, tmp_path / "backup", committed=shop.log.commit, **SEALING)
    assert (manifest.first_seq, manifest.last_seq, manifest.topics) == (1, 120, 1)
    shop.check(tmp_path / "backup", node="n1", cluster="c")
    backup.copy_data(tmp_path / "backup", manifest, tmp_path / "restored")
    backup.adopt(tmp_path / "restored", Identity("main", "m1", "new"), commit=shop.log.commit, term=2, commands=[])
    shop.check(tmp_path / "restored", node="m1", cluster="new")


def test_a_log_that_is_rebuilt_from_an_archive_is_compacted_and_cleaned(shop, tmp_path):
    shop.log.run_once(shop.now + 1)
    (tmp_path / "rebuilt").mkdir()
    cut = {"time": None, "seqs": {}, "era": None}
    Extraction(shop.log.archive, tmp_path / "rebuilt", **cut, skip=(), progress=lambda _: None).run()
    backup.seal(tmp_path / "rebuilt/main", shop.log.commit, **SEALING)
    shop.check(tmp_path / "rebuilt/main", node="n1", cluster="c")
