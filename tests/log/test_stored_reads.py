"""A reader of history while the log goes on: it neither skips what changes meanwhile nor takes it for damage."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from support.encoded_runs import encode_columns
from support.log.single_node import publish, with_log

from lanyinglog.errors import Trimmed
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.log import applier
from lanyinglog.log.disk_reads import ThreadUsage
from lanyinglog.log.service import LogService
from lanyinglog.log.stored_reads import History
from lanyinglog.store.lmdb_store import LmdbStore
from lanyinglog.store.stored_log import StoredLog

pytestmark = pytest.mark.trio


@pytest.fixture(autouse=True)
def _frequent_checkpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applier, "CHECKPOINT_S", 0.1)


class Between:
    """A store that lets ``happens`` run once, after a thread's first call of ``method``."""

    def __init__(self, store: LmdbStore, method: str, happens: Callable[[], Awaitable[None]]) -> None:
        self._store = store
        self._method = method
        self._happens = happens
        self.happened = False

    def __getattr__(self, name: str) -> object:
        method = getattr(self._store, name)
        if name != self._method or self.happened:
            return method

        def call(*arguments: Any, **named: Any) -> object:
            result = method(*arguments, **named)
            self.happened = True
            trio.from_thread.run(self._happens)
            return result

        return call


async def interrupted(service: LogService, method: str, happens: Callable[[], Awaitable[None]]) -> Between:
    """Publishes twenty messages that are only on disk, and lets ``happens`` run in the middle of the next look at
    them."""
    await publish(service, 20)
    await until_stored(service)
    service.reader._driver.core.applier.tail.holds = lambda seq: False  # type: ignore[method-assign]
    service.reader._driver.core.applier.tail.seq_at_time = lambda timestamp: None  # type: ignore[method-assign]
    between = Between(cast(LmdbStore, service.reader._store), method, happens)
    service.reader._history = History(cast(StoredLog, between), service.index)
    return between


async def until_stored(service: LogService) -> None:
    while service.reader._store.applied() < service.reader._driver.core.applier.machine.applied:
        await service.reader._driver.wait_turn()


async def publish_to(service: LogService, topic: str) -> None:
    run = encode_columns(topic, [b"x"])
    batch = parse_batch(encode_batch(os.urandom(16), 1, [run]))
    await service.proposer.submit(batch, received=trio.current_time()).wait()


def trimming(service: LogService) -> Callable[[], Awaitable[None]]:
    async def trim() -> None:
        async with trio.open_nursery() as nursery:  # this task is the interrupted reader's
            nursery.start_soon(lambda: service.admin.log_set(messages=5))
        while service.reader._store.bounds()[0] < 15:
            await service.reader._driver.wait_turn()

    return trim


@pytest.mark.parametrize("method", ["index_of_seq", "entries"])
async def test_a_reader_is_notified_of_a_concurrent_trim(method: str, tmp_path: Path) -> None:
    async def use(service: LogService) -> None:
        between = await interrupted(service, method, trimming(service))
        with pytest.raises(Trimmed, match="begins at"):
            await service.reader.read(after=0, filters=(">",), messages_max=1_000, bytes_max=1 << 20)
        assert between.happened

    await with_log(tmp_path / "main", use)


async def test_a_time_that_a_trim_passes_during_the_search_counts_as_trimmed(tmp_path: Path) -> None:
    async def use(service: LogService) -> None:
        between = await interrupted(service, "index_of_time", trimming(service))
        assert await service.reader.seq_at_time(1) < service.reader.first_seq, "a read from there is Trimmed"
        assert between.happened

    await with_log(tmp_path / "main", use)


@pytest.mark.parametrize("pattern", ["new", "new.*"])
async def test_a_topic_that_appears_while_history_is_read_is_not_skipped(pattern: str, tmp_path: Path) -> None:
    topic = pattern.replace("*", "one")

    async def use(service: LogService) -> None:
        async def appear() -> None:
            await publish_to(service, topic)
            await until_stored(service)

        between = await interrupted(service, "index_of_seq", appear)
        after, found = 0, []
        while after < service.reader.last_seq:
            page = await service.reader.read(after=after, filters=(pattern,), messages_max=1_000, bytes_max=1 << 20)
            found += [item.first_seq for item in page.items]
            after = page.through
        assert between.happened
        assert found == [21]

    await with_log(tmp_path / "main", use)


async def test_a_cached_page_is_read_at_once_from_the_store_and_from_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lanyinglog.log.disk_reads.INLINE_S", 3600.0)

    async def use(service: LogService) -> None:
        reader = service.reader
        reader._disk._usage = lambda: ThreadUsage(0.0, 0)
        for topic in "abba":
            await publish_to(service, topic)
        await until_stored(service)
        tail = reader._driver.core.applier.tail
        tail._start = len(tail._records)  # evicts them
        await publish_to(service, "a")
        wanted: dict[str, Any] = {"after": 0, "filters": ("a",), "messages_max": 9, "bytes_max": 999}
        assert reader.read_now(**wanted) is None  # no read has shown yet that the cache is warm
        page = await reader.read(**wanted)
        assert ([item.first_seq for item in page.items], page.through) == ([1, 4, 5], 5)
        assert reader.read_now(**wanted) == page

    await with_log(tmp_path / "main", use)
