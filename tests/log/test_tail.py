"""A reader gets exactly what is in the log: from memory, from disk and across both, from any place on, with any
filter."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from raft.audit import planted
from support.encoded_runs import encode_columns
from support.log.one_log import OneLog, Runs

from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.log import tail as tail_module
from lanyinglog.log import tail_index

TOPICS = ("a", "a.b", "b")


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
