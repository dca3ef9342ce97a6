"""A mixed run has exactly the messages of the runs that it was made of, and is never taken for a run of a batch."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.encoded_runs import OutgoingMessage, encode_run, forged_run
from support.mixed_runs import LONGEST_TOPIC, packed, small_items, subscribed

from lanyinglog.errors import BadBatch
from lanyinglog.format.batch import (
    CODEC_AT,
    KIND_MIXED,
    NO_KEY,
    RUN_HEADER_BYTES,
    check_run,
    decode_headers,
    decode_run,
    decoded_size,
    encode_batch,
    parse_published,
    wrap_body,
)
from lanyinglog.format.compression import CODEC_LZ4, CODEC_NONE, CODEC_ZSTD
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.mixed_run import decode_mixed, encode_mixed, messages_of, only_message_of


def forged_mixed(body, *, count=1, topic=""):
    return b"".join(wrap_body(topic, count, body, kind=KIND_MIXED))


def body_of(lengths, values):
    return struct.pack("<QIIII", 7, *lengths) + values


@given(small_items())
def test_a_mixed_run_has_what_a_subscriber_reads(items):
    messages = packed(items)
    run = encode_mixed(messages)
    assert list(decode_mixed(run, [message.seq for message in messages])) == subscribed(items)
    if run[CODEC_AT] == CODEC_NONE:
        assert decoded_size(run) <= RUN_HEADER_BYTES + sum(message.size for message in messages)


@given(small_items())
def test_a_message_as_a_run_of_its_own_is_the_same_and_has_valid_headers(items):
    for message, expected in zip(packed(items), subscribed(items), strict=True):
        run = message.as_run()
        assert decode_run(run, first_seq=message.seq, timestamp=message.timestamp) == [expected]
        assert decode_headers(DecodedRun(run).packed_headers(0) or b"\x80") == expected.headers
        assert (message.values()[0], message.key()) == (expected.payload, expected.key)
        assert len(run) <= message.size


def test_the_layout_is_the_documented_one():
    first = only_message_of(encode_run("a", [OutgoingMessage(b"pay", b"k", {"h": "v"})]), 1, 5)
    second = only_message_of(encode_run("bb", [OutgoingMessage(b"")]), 2, 9)
    run = encode_mixed([first, second])
    assert run[8:RUN_HEADER_BYTES] == struct.pack("<BBHII", 2, 0, 0, 2, 60)
    assert run[RUN_HEADER_BYTES:] == struct.pack("<2Q8I", 5, 9, 1, 3, 1, 5, 2, 0, NO_KEY, 0) + b"apayk\x81\xa1h\xa1vbb"


def test_the_longest_topics_fit_however_many_there_are():
    message = only_message_of(encode_run(LONGEST_TOPIC, [OutgoingMessage(b"7")]), 1, 1)
    decoded = decode_mixed(encode_mixed([message] * 1_000), range(1_000))
    assert [topic for _, _, topic, *_ in decoded] == [LONGEST_TOPIC] * 1_000


@pytest.mark.parametrize("codec", [CODEC_NONE, CODEC_ZSTD, CODEC_LZ4])
def test_messages_that_were_stored_compressed_travel_compressed(codec):
    runs = [encode_run("a", [OutgoingMessage(bytes(999))], compression=used) for used in (CODEC_NONE, codec)]
    assert encode_mixed([only_message_of(run, 1, 1) for run in runs])[CODEC_AT] == codec


@pytest.mark.parametrize("topic", ["", "a"])
@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize(
    "read",
    [
        pytest.param(lambda run: parse_published(encode_batch(bytes(16), 1, [run])), id="published"),
        pytest.param(lambda run: decode_run(run, first_seq=1, timestamp=1), id="subscribed"),
        pytest.param(lambda run: only_message_of(run, 1, 1), id="joined"),
        check_run,
        DecodedRun,
    ],
)
def test_no_reader_of_stored_runs_takes_a_mixed_one(read, count, topic):
    ordinary_body = encode_run("a", [OutgoingMessage(b"x")] * count)[RUN_HEADER_BYTES + 1 :]
    for body in (ordinary_body, body_of((1, 1, NO_KEY, 0), b"ax")):
        with pytest.raises(BadBatch):
            read(forged_mixed(body, count=count, topic=topic))


VALID = forged_mixed(body_of((1, 1, NO_KEY, 0), b"ax"))


@pytest.mark.parametrize(
    ("run", "why"),
    [
        (VALID[:10], "cut off"),
        (VALID[:-1] + b"y", "CRC32C"),
        (encode_run("a", [OutgoingMessage(b"x")]), "not a mixed run"),
        (forged_mixed(VALID[RUN_HEADER_BYTES:], topic="a"), "not a mixed run"),
        (forged_mixed(b"", count=0), "0 messages"),
        (forged_mixed(VALID[RUN_HEADER_BYTES:], count=2), "2 messages"),
        (forged_mixed(body_of((1, 2, NO_KEY, 0), b"ax")), "do not add up"),
        (forged_mixed(body_of((1, 0, NO_KEY, 0), b"ax")), "do not add up"),
        (forged_mixed(body_of((1, NO_KEY, 1, 0), b"ax")), "do not add up"),
        (forged_mixed(body_of((0, 2, NO_KEY, 0), b"ax")), "no topic"),
        (forged_mixed(body_of((1, 1, NO_KEY, 0), b"\xffx")), "not UTF-8"),
    ],
)
def test_a_malformed_mixed_run_is_refused_before_its_first_message(run, why):
    with pytest.raises(BadBatch, match=why):
        decode_mixed(run, [1])


@given(
    columns=st.integers(0, 4),
    lengths=st.lists(st.sampled_from([0, 1, 2, NO_KEY]), max_size=3),
    values=st.binary(max_size=4),
    size_error=st.sampled_from([0, 0, 0, 1]),
)
def test_the_fast_path_refuses_the_same_bodies_as_the_general_one(columns, lengths, values, size_error):
    def outcome(read):
        try:
            return [(message.lengths, message.topic, message.values()) for message in read()]
        except BadBatch:
            return None

    body = struct.pack(f"<B{len(lengths)}I", columns, *lengths) + values
    run = forged_run("a", 1, body, size=len(body) + size_error)
    assert outcome(lambda: [only_message_of(run, 1, 1)]) == outcome(lambda: messages_of(run, 1, 1))


def test_a_damaged_message_gets_no_new_checksum():
    run = encode_run("a", [OutgoingMessage(b"x")])
    with pytest.raises(BadBatch, match="CRC32C"):
        only_message_of(run[:-1] + b"y", 1, 1)
