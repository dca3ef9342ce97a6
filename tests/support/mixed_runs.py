"""Stored runs of any shape, the mixed runs that a leader makes of them, and what a worker reads in a delivery."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import strategies as st

from lanyinglog.format.batch import Message, decode_run
from lanyinglog.format.compression import CODEC_NUMBERS
from lanyinglog.format.mixed_run import PackedMessage, decode_mixed, is_mixed
from lanyinglog.format.results import Item
from lanyinglog.format.topics import DELETED_PREFIX, TOPIC_BYTES_MAX
from lanyinglog.groups.delivery.stretch import SPLIT_MESSAGES_MAX, small_messages_of
from lanyinglog.wire.groups import DeliveredRun
from support.encoded_runs import INVALID_HEADERS, OutgoingMessage, encode_run, run_with_headers

LONGEST_TOPIC = DELETED_PREFIX + "t" * TOPIC_BYTES_MAX
_TOPICS = st.sampled_from(["a", "orders.u1", "订单.😀", "\ufeffa", "$table.stock", LONGEST_TOPIC])
_CODECS = st.sampled_from(sorted(CODEC_NUMBERS))
_KEYS = st.none() | st.binary(max_size=8)
_MESSAGES = st.builds(
    OutgoingMessage,
    st.binary(max_size=40),
    _KEYS,
    st.dictionaries(st.text(max_size=4), st.text(max_size=4), max_size=3),
)
_VALID_RUNS = st.builds(
    encode_run, _TOPICS, st.lists(_MESSAGES, min_size=1, max_size=SPLIT_MESSAGES_MAX), compression=_CODECS
)
_ODD_HEADERS = st.lists(st.sampled_from(INVALID_HEADERS), min_size=1, max_size=2)
_ODD_RUNS = st.builds(run_with_headers, _TOPICS, _ODD_HEADERS, key=_KEYS, compression=_CODECS)


@st.composite
def small_items(draw: st.DrawFn) -> list[Item]:
    """Small runs in log order, with gaps between their seqs and between their timestamps."""
    items = []
    seq, timestamp = 1, 1_800_000_000 * 10**9
    for run in draw(st.lists(_VALID_RUNS | _ODD_RUNS, min_size=1, max_size=8)):
        count = len(decode_run(run, first_seq=seq, timestamp=timestamp))
        items.append(Item(seq, timestamp, count, memoryview(run)))
        seq += count + draw(st.sampled_from([0, 1, 1_000]))
        timestamp += count + draw(st.integers(0, 10**15))
    return items


def packed(items: Sequence[Item]) -> list[PackedMessage]:
    return [message for item in items for message in small_messages_of(item)]


def subscribed(items: Sequence[Item]) -> list[Message]:
    """What a subscriber reads in ``items``."""
    runs = [decode_run(item.run, first_seq=item.first_seq, timestamp=item.timestamp) for item in items]
    return [message for run in runs for message in run]


def messages_of_delivery(delivered: DeliveredRun) -> list[Message]:
    seqs = [seq for start, stop in delivered.ranges for seq in range(start, stop)]
    if is_mixed(delivered.run):
        return list(map(Message._make, decode_mixed(delivered.run, seqs)))
    messages = decode_run(delivered.run, first_seq=0, timestamp=0)
    return [
        message._replace(seq=seq, timestamp=delivered.timestamp + seq - delivered.first_seq)
        for seq, message in zip(seqs, messages, strict=True)
    ]
