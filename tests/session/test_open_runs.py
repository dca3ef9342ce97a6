"""Readers that take a large run in small pieces decode it once, and the cache for that is bounded."""

from __future__ import annotations

from itertools import islice

import pytest
from support.work_count import lines_run

from lanyinglog.format.batch import encode_in_parts
from lanyinglog.format.results import Item
from lanyinglog.gateway.reads.message_json import messages_in
from lanyinglog.session import history, open_runs, pacing

MESSAGES, PIECE = 2_000, 10


def large_run(topic):
    return b"".join(encode_in_parts(topic, [bytes(50)] * MESSAGES, None, [{"a": "b"}] * MESSAGES))


def http_page(item, start):
    return len(list(islice(messages_in(bytes(item.run), first_seq=1, timestamp=1, skip=start), PIECE)))


def history_page(item, start):
    return history._cut(item, start, start + PIECE).count


def slow_push(item, start):
    return pacing._cuts(item, start, 1_024, 1)[0].count


@pytest.mark.parametrize("take", [http_page, history_page, slow_push])
def test_a_later_piece_does_not_decode_the_run_again(take):
    item = Item(1, 1, MESSAGES, memoryview(large_run(take.__name__)))
    assert 0 < take(item, 0) <= 2 * PIECE
    assert lines_run(lambda: take(item, 500)) < MESSAGES


@pytest.mark.parametrize("limit, value, kept", [("CACHED_RUNS_MAX", 3, 3), ("DECODED_BYTES_MAX", 300_000, 2)])
def test_the_least_recently_used_runs_are_dropped(limit, value, kept, monkeypatch):
    monkeypatch.setattr(open_runs, limit, value)
    runs = [large_run(f"{limit}{number}") for number in range(5)]
    for run in runs:
        open_runs.open_run(run)
    assert list(open_runs._runs) == runs[-kept:]
