"""A reader gets exactly what is in the log: from memory, from disk and across both, from any place on, with any
filter."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from raft.audit import planted
from simulator.memory_store import MemoryDisk, MemoryStore
from support.encoded_runs import encode_columns

from lanyinglog.format.batch import Message, decode_run, encode_batch, parse_batch
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.format.results import Item, Page, Stored
from lanyinglog.format.topics import matcher
from lanyinglog.log import tail as tail_module
from lanyinglog.log import tail_index
from lanyinglog.log.core import LogCore
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.page import BackwardCount, PageBuilder
from lanyinglog.log.stored_reads import History
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.machine.members import Members
from lanyinglog.machine.purge import Purge
from lanyinglog.raft.election import ElectionTiming

TOPICS = ("a", "a.b", "b")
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


runs = st.lists(st.tuples(st.sampled_from(TOPICS), st.integers(1, 3)), min_size=1, max_size=3)
steps = st.one_of(
    st.tuples(st.just("publish"), runs),
    st.tuples(st.just("publish"), runs),
    st.tuples(st.just("publish twice"), runs),
    st.tuples(st.just("checkpoint"), st.none()),
    st.tuples(st.just("restart"), st.none()),
    st.tuples(st.sampled_from(["purge", "purge again"]), st.sampled_from([">", "a", "a.*", "b", "nothing"])),
)
reads = st.tuples(
    st.floats(0, 1),
    st.sampled_from([(">",), ("a",), ("a.*",), ("b", "a.b"), ("nothing",)]),
    st.integers(1, 6),
    st.integers(1, 200),
)
Step = tuple[str, Runs | str | None]
Read = tuple[float, Sequence[str], int, int]


def written(sequence: Sequence[Step], *, cache_bytes_max: int = 1_900) -> OneLog:
    log = OneLog(cache_bytes_max=cache_bytes_max)
    for step, what in sequence:
        if isinstance(what, str):
            again = step == "purge again" and log.purges > 0
            log.purge(what, again=again)
        elif what is not None:
            log.publish(what, again=step == "publish twice")
        elif step == "checkpoint":
            log.checkpoint()
        else:
            log.start()
    return log


def run(sequence: Sequence[Step], wanted: Sequence[Read]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tail_module, "HOT_ENTRIES_MAX", 4)
        patch.setattr(tail_module, "HOT_RUNS_MAX", 6)
        patch.setattr(tail_module, "SCANNED_MESSAGES_MAX", 1)
        patch.setattr(tail_index, "BLOCK_RUNS", 3)
        patch.setattr(tail_module, "_WORK_MAX", 5)
        log = written(sequence)
        log.check(0, (">",), 100, 1 << 20)
        for share, filters, messages_max, bytes_max in wanted:
            log.check(int(share * len(log.messages)), filters, messages_max, bytes_max)


ACROSS_THE_SEAM = [("publish", [("a", 2), ("b", 1)])] * 93
"""It ends with six entries behind the last checkpoint, of which memory keeps four."""


@settings(max_examples=50, deadline=None)
@given(st.lists(steps, max_size=25), st.lists(reads, max_size=4))
@example(ACROSS_THE_SEAM, [(0.1, ("a",), 3, 100), (0.5, ("b",), 100, 1 << 20)])
def test_what_is_read_is_the_log(sequence: Sequence[Step], wanted: Sequence[Read]) -> None:
    run(sequence, wanted)


@pytest.mark.parametrize("defect", ["tail_drops_unstored", "index_skips_too_far"])
def test_it_is_noticed_when_memory_or_index_lie(defect: str, monkeypatch: pytest.MonkeyPatch) -> None:
    planted(defect)(monkeypatch)
    with pytest.raises((AssertionError, KeyError)):
        run(ACROSS_THE_SEAM, [(0.0, ("b",), 100, 1 << 20)])
        run([*ACROSS_THE_SEAM[:9], ("checkpoint", None), *ACROSS_THE_SEAM], [(0.007, ("b",), 100, 1 << 20)])


def test_one_read_does_not_look_through_all_of_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client could send many subscriptions to which nothing matches, and the node would do nothing else."""
    log = written([("publish", [("a", 1), ("b", 1)])] * 99, cache_bytes_max=1 << 20)
    monkeypatch.setattr(tail_module, "_WORK_MAX", 50)
    assert log.page(0, ["*.nothing"], 1, 1).through == 50


@pytest.mark.parametrize("cold", [False, True], ids=["from memory", "from disk"])
def test_a_page_counts_compressed_runs_as_large_as_they_become(cold: bool) -> None:
    log = OneLog(cache_bytes_max=1 if cold else 1 << 20)
    run = encode_columns("a", [bytes(400_000)], compression=CODEC_ZSTD)
    log.core.submit(parse_batch(encode_batch(bytes(16), 1, [run] * 20)), log.now)
    log.turn()
    log.checkpoint()
    assert log.core.applier.tail.holds(1) != cold
    page = log.page(0, ["a"], 1_000, 1 << 20)
    assert (page.through, page.bytes) == (3, 3 * len(run))


@pytest.mark.parametrize(
    ("entries_max", "runs_max", "cache_bytes_max"),
    [(4, 1_000, 1 << 20), (1_000, 8, 1 << 20), (1_000, 1_000, 1_500)],
    ids=["entries", "runs", "bytes"],
)
def test_memory_is_bounded(
    entries_max: int, runs_max: int, cache_bytes_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tail keeps what is not in a checkpoint yet (seven entries at most), and no more of the rest than each
    bound."""
    monkeypatch.setattr(tail_module, "HOT_ENTRIES_MAX", entries_max)
    monkeypatch.setattr(tail_module, "HOT_RUNS_MAX", runs_max)
    log = written(ACROSS_THE_SEAM, cache_bytes_max=cache_bytes_max)
    tail = log.core.applier.tail
    assert tail.first_seq is not None
    assert len(log.messages) - tail.first_seq < 3 * (4 + 7 + 1)
    log.checkpoint()
    assert len(log.messages) - tail.first_seq < 3 * 5


@pytest.mark.parametrize("cold", [False, True], ids=["from memory", "from disk"])
def test_a_time_finds_the_first_message_at_or_after_it(cold: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if entries without messages come behind it."""
    if cold:
        monkeypatch.setattr(tail_module, "HOT_ENTRIES_MAX", 1)
    log = written([("publish", [("a", 3)]), ("publish", [("a", 1)]), ("purge", "b"), ("purge", "b")] * 10)
    log.checkpoint()
    for timestamp in [*log.timestamps, *(one + 1 for one in log.timestamps), log.timestamps[0] - 1]:
        found = log.core.applier.tail.seq_at_time(timestamp)
        if found is None:
            found = log.history.seq_at_time(timestamp)
        later = [seq for seq, one in enumerate(log.timestamps, start=1) if one >= timestamp]
        assert (found or len(log.timestamps) + 1) == min(later, default=len(log.timestamps) + 1)
