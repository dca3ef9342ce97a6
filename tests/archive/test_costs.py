"""Requests must not grow with the age of an archive, nor round trips with the objects of a day."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest
import trio
from archive.memory_bucket import MemoryBucket
from support.archive.growth import OLD, extracted, grow

from lanyinglog.archive import archiver, log_archiver, read_ahead
from lanyinglog.archive.catalog import Folder, StoredRange
from lanyinglog.archive.layout import MANIFEST, NS, Base, Confirmation, EntryRange, write_object
from lanyinglog.format.archive_report import Schedule
from lanyinglog.net.address import Address
from lanyinglog.wire.backup import EntriesEnd

DAY, DAYS, ROUNDS = 86_400, 30, 17_280
FOLDER = f"main/{OLD}/"


@pytest.fixture
def archive():
    return MemoryBucket()


@pytest.fixture(scope="module")
def month():
    """An entry in each round of 5 s, a confirmation each minute, and a base each day. The last is a day old."""
    bucket, empty = MemoryBucket(), (b"", 1)
    bucket.stored.update((FOLDER + EntryRange(index, index).name, empty) for index in range(1, DAYS * ROUNDS + 1))
    confirmed = (Confirmation(index, 5 * index * NS) for index in range(12, DAYS * ROUNDS + 1, 12))
    bucket.stored.update((FOLDER + confirmation.name, empty) for confirmation in confirmed)
    for index in range(1, DAYS * ROUNDS, ROUNDS):
        base = Base("main", "c", [OLD], 5 * index * NS, index, index, 5 * index * NS, index, [], [])
        write_object(bucket, FOLDER + base.name + MANIFEST, base.encode())
    assert len(bucket.stored) > 500_000
    return bucket


class BusySource:
    commit = DAYS * ROUNDS

    async def confirm(self):
        self.commit += 1
        return (await self.read())[0], SimpleNamespace(cluster="c")

    async def read(self, **_):
        return EntriesEnd(None, OLD, self.commit, 1, self.commit, 1, 1, DAYS * DAY * NS), b"entries"


@pytest.mark.trio
async def test_uploads_begin_after_five_listings_and_wait_for_no_other(month, monkeypatch, nursery, autojump_clock):
    listings_at_upload, hung = [], []

    async def hang(call):
        hung.append(call)
        await trio.sleep_forever()

    async def in_thread(call, *arguments):
        if listings_at_upload and call is not write_object:
            await hang(call)
        listings_at_upload.extend([month.requests["list"]] * (call is write_object))
        return call(*arguments)

    monkeypatch.setattr(archiver, "in_thread", hang)
    monkeypatch.setattr(log_archiver, "in_thread", in_thread)
    context = log_archiver.ArchiveContext(month, Schedule(5, 1e12, DAYS * DAY))
    of_main = log_archiver.LogArchiver(context, BusySource(), name="main", id=None, cluster="c", eras=[OLD])
    whole = archiver.Archiver(context, [Address("127.0.0.1", 1)], None, ())
    whole._running, month.requests["list"] = {"main/": (of_main, None)}, 1  # with the one that tries the credentials
    nursery.start_soon(of_main.run)
    nursery.start_soon(whole._keep_pruning)
    await trio.sleep(52)
    assert listings_at_upload[0] <= 5
    assert len(hung) == 2 and len(listings_at_upload) >= 11  # pruning, and the search for deleted objects


def test_the_newest_day_is_found_without_listing_the_month(month):
    month.requests.clear()
    folder = Folder(month, FOLDER)
    assert folder.reach(next(folder.newest_bases()).commit) >= DAYS * ROUNDS
    assert month.requests["list"] < 3 * ROUNDS // 1_000 and month.requests["get"] == 1


def test_an_extraction_has_many_requests_under_way(new_log, archive):
    (log := new_log(OLD)).run_once(1)
    grow(log, *range(10, 10 + 2 * read_ahead.OBJECTS_MAX, 2))
    together = threading.Barrier(read_ahead.OBJECTS_MAX, timeout=20)
    archive.before = lambda verb, name: verb == "get" and "entries/" in name and together.wait()
    assert extracted(log) == read_ahead.OBJECTS_MAX + 1


@pytest.mark.parametrize(("size", "ahead"), [(100, read_ahead.OBJECTS_MAX), (8 << 20, 3)])
def test_reading_ahead_is_bounded(archive, size, ahead):
    objects = (StoredRange(index, index, size) for index in range(100))
    next(read_ahead.read_ahead(archive, FOLDER, objects))
    assert next(objects).first == ahead
