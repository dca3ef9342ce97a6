"""Whatever part of a run is sent alone, its messages are those of the run, and nothing else."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.encoded_runs import INVALID_HEADERS, OutgoingMessage, encode_run, run_with_headers

from lanyinglog.errors import BadBatch
from lanyinglog.format import codec
from lanyinglog.format.batch import COLUMNS, NO_KEY, Message, decode_run, wrap_body
from lanyinglog.format.compression import CODEC_NUMBERS
from lanyinglog.format.decoded_run import DecodedRun

MESSAGES = st.lists(
    st.builds(
        OutgoingMessage,
        st.binary(max_size=9),
        st.none() | st.binary(max_size=5),
        st.none() | st.dictionaries(st.text("ab"), st.text("ab"), max_size=2),
    ),
    min_size=1,
    max_size=9,
)


def _run(messages: list[OutgoingMessage], codec: int) -> tuple[bytes, list[Message]]:
    run = encode_run("orders.eu", messages, compression=codec)
    return run, decode_run(run, first_seq=1, timestamp=1)


def _content(messages: list[Message]) -> list[tuple[object, ...]]:
    return [message[2:] for message in messages]


@given(MESSAGES, st.sampled_from(sorted(CODEC_NUMBERS)), st.data())
def test_a_selection_has_just_these_messages(messages: list[OutgoingMessage], codec: int, data: st.DataObject) -> None:
    run, whole = _run(messages, codec)
    opened = DecodedRun(memoryview(run))
    places = sorted(data.draw(st.sets(st.integers(0, len(whole) - 1), min_size=1)))
    picked = decode_run(opened.picked(places), first_seq=1, timestamp=1)
    assert _content(picked) == [_content(whole)[place] for place in places]
    piece = decode_run(opened.extract(places[0], places[-1] + 1), first_seq=1, timestamp=1)
    assert _content(piece) == _content(whole)[places[0] : places[-1] + 1]
    assert [opened.key(index) for index in range(opened.count)] == [message.key for message in whole]


def test_the_whole_run_goes_as_its_producer_made_it() -> None:
    run, _ = _run([OutgoingMessage(b"a"), OutgoingMessage(b"b")], 1)
    assert DecodedRun(run).extract(0, 2) == run


def test_a_slice_ends_where_its_bytes_do_but_has_one_message() -> None:
    run, _ = _run([OutgoingMessage(b"x" * 100)] * 8, 0)
    opened = DecodedRun(run)
    assert opened.fitting(0, 8, 250) == 2
    assert opened.fitting(3, 8, 1) == 4
    assert opened.fitting(3, 8, 10_000) == 8


def test_a_damaged_run_is_not_opened() -> None:
    run, _ = _run([OutgoingMessage(b"abc")], 0)
    with pytest.raises(BadBatch, match="CRC32C"):
        DecodedRun(run[:-1] + b"X")


def test_a_run_that_no_worker_could_read_is_not_opened() -> None:
    body = struct.pack("<B3I", COLUMNS, 1, NO_KEY, NO_KEY) + b"x"
    run = b"".join(wrap_body("orders.eu", 1, body))
    for read in (DecodedRun, lambda run: decode_run(run, first_seq=1, timestamp=1)):
        with pytest.raises(BadBatch):
            read(run)


@pytest.mark.parametrize("invalid", INVALID_HEADERS, ids=repr)
def test_a_worker_gets_a_run_without_its_invalid_headers(invalid: bytes) -> None:
    valid = codec.pack({"a": "b"})
    opened = DecodedRun(run_with_headers("t", [valid, invalid], key=b"k")).for_workers()
    assert opened.extract(0, 2) == run_with_headers("t", [valid, b""], key=b"k")
