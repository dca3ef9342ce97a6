"""The core of a log of one node, which a test steps."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.memory_store import MemoryDisk, MemoryStore

from lanyinglog.format.batch import Message, decode_run, encode_batch, parse_batch
from lanyinglog.format.results import Item, Page, Stored
from lanyinglog.format.topics import matcher
from lanyinglog.log.core import LogCore
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.page import BackwardCount, PageBuilder
from lanyinglog.log.stored_reads import History
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.machine.members import Members
from lanyinglog.machine.purge import Purge
from lanyinglog.raft.election import ElectionTiming
from support.encoded_runs import encode_columns

Runs = Sequence[tuple[str, int]]
"""Topic and number of messages of each run of a batch."""


class OneLog:
    """A log on a node of its own with almost no memory, and the messages that it must hold."""

    def __init__(self, *, cache_bytes_max: int = 1_900) -> None:
        self.cache_bytes_max = cache_bytes_max
        self.disk = MemoryDisk()
        self.wall_ns = 10**18
        self.batches = 0
        self.messages: list[tuple[str, bytes]] = []
        self.timestamps: list[int] = []
        self.purged: dict[int, int] = {}  # place of a message -> the purge that removed it
        self.purges = 0
        self.start()

    def start(self) -> None:
        self.store = MemoryStore(self.disk)
        self.core = LogCore(
            node="n1",
            members=Members.of({"n1": "n1:1"}),
            store=self.store,
            timing=ElectionTiming(),
            uniform=lambda low, high: high,
            now=0.0,
            cache_bytes_max=self.cache_bytes_max,
            checkpoint_entries=7,
            hooks=CoreHooks(),
        )
        self.index = TopicIndex(self.store)
        self.history = History(self.store, self.index)
        self.now = 0.0
        self.turn(2.0)
        assert self.core.replica.leads

    def turn(self, seconds: float = 0.0) -> None:
        """Lets time pass until all is on disk."""
        until = self.now + seconds
        while self.now <= until:
            self.core.advance(self.now, self.wall_ns)
            while self.core.wants_write:
                writes = self.core.begin_write()
                self.store.write(writes)
                self.core.end_write(writes, self.now)
                self.core.advance(self.now, self.wall_ns)
            self.now += 0.5
        self.now = until

    def publish(self, runs: Runs, *, again: bool = False) -> None:
        self.batches += 1
        number = len(self.messages)
        payloads = [[b"%d" % (number + place) for place in range(count)] for _, count in runs]
        encoded = [encode_columns(topic, column) for (topic, _), column in zip(runs, payloads, strict=True)]
        view = parse_batch(encode_batch(self.batches.to_bytes(16, "big"), 1, encoded))
        tickets = [self.core.submit(view, self.now) for _ in range(1 + again)]
        self.turn()
        result = tickets[0].result
        assert isinstance(result, Stored) and result.first_seq == number + 1
        for (topic, _), column in zip(runs, payloads, strict=True):
            self.messages += [(topic, payload) for payload in column]
        self.timestamps += range(result.timestamp, result.timestamp + result.count)
        self.wall_ns += 1_000

    def purge(self, pattern: str, *, again: bool = False) -> None:
        self.purges += not again
        if not again:
            matches = matcher((pattern,))
            self.purged |= {place: self.purges for place, (topic, _) in enumerate(self.messages) if matches(topic)}
        ticket = self.core.purge(Purge(pattern, self.purges), self.now)
        self.turn()
        assert isinstance(ticket.result, Stored)

    def checkpoint(self) -> None:
        writes = self.core.begin_write(checkpoint=True)
        self.store.write(writes)
        self.core.end_write(writes, self.now)
        self.index.step(self.core.applier.tail.runs_after(self.index.last_index))

    # ------------------------------------------------------------------------------------------------------- reading
    def page(self, after: int, filters: Sequence[str], messages_max: int, bytes_max: int) -> Page:
        """One page, read as `LogReader.read` does it."""
        if after >= self.core.applier.tail.last_seq:
            return Page((), after, 0, 0)
        purged = self.core.applier.machine.purges.purged
        page = PageBuilder(after=after, filters=filters, purged=purged, messages_max=messages_max, bytes_max=bytes_max)
        (self.core.applier.tail if self.core.applier.tail.holds(after + 1) else self.history).read(page)
        return page.page()

    def read(self, after: int, filters: Sequence[str], messages_max: int, bytes_max: int) -> list[Message]:
        """All messages up to the end of the log, read page by page."""
        found: list[Message] = []
        while after < self.core.applier.tail.last_seq:
            page = self.page(after, filters, messages_max, bytes_max)
            assert page.through > after, "a page that leads nowhere"
            assert page.messages == sum(item.count for item in page.items)
            bounded = page.items[:-1]
            assert sum(item.count for item in bounded) < messages_max, "a page ends with the run that fills it"
            assert sum(len(item.run) for item in bounded) < bytes_max
            new = [message for item in page.items for message in decoded(item) if message.seq > after]
            assert ">" not in filters or len(new) + page.purged == page.through - after
            found += new
            after = page.through
        return found

    def expected(self, after: int, filters: Sequence[str]) -> list[tuple[int, int, str, bytes]]:
        matches = matcher(filters)
        whole = zip(self.messages, self.timestamps, strict=True)
        return [
            (seq, timestamp, topic, payload)
            for seq, ((topic, payload), timestamp) in enumerate(whole, start=1)
            if seq > after and matches(topic) and seq - 1 not in self.purged
        ]

    def check(self, after: int, filters: Sequence[str], messages_max: int, bytes_max: int) -> None:
        found = self.read(after, filters, messages_max, bytes_max)
        tail, purged = self.core.applier.tail, self.core.applier.machine.purges.purged
        count = BackwardCount(end=tail.last_seq, left=len(found), filters=filters, purged=purged)
        while count.left:
            (tail if tail.holds(count.end) else self.history).count_back(count)
        assert count.end + 1 == (found[0].seq if found else tail.last_seq + 1)
        assert [(m.seq, m.timestamp, m.topic, m.payload) for m in found] == self.expected(after, filters)


def decoded(item: Item) -> list[Message]:
    return decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp)
