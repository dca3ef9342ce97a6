"""What a node refuses in the bodies of a batch, and how much it expands to find out."""

from __future__ import annotations

import struct
from collections.abc import Sequence

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st
from support.encoded_runs import INVALID_HEADERS, encode_columns, forged_run, run_with_headers

from lanyinglog.errors import BadBatch
from lanyinglog.format import codec, message_limits
from lanyinglog.format.batch import (
    MESSAGE_BYTES_MAX,
    decode_run,
    encode_batch,
    encode_in_parts,
    pack_headers,
    parse_batch,
)
from lanyinglog.format.compression import CODEC_LZ4, CODEC_NONE, CODEC_ZSTD, CODECS, compress
from lanyinglog.format.message_limits import check_messages, expanded_bytes

ROOM = MESSAGE_BYTES_MAX - len("t")
COMPRESSED = pytest.mark.parametrize("compression", [CODEC_ZSTD, CODEC_LZ4], ids=["zstd", "lz4"])
BODY = b"\0" + struct.pack("<I", 95) + bytes(95)
UNSIZED = zstandard.ZstdCompressor(write_content_size=False)


def check(*runs: bytes) -> None:
    check_messages(parse_batch(encode_batch(bytes(16), 1, runs)))


@COMPRESSED
@pytest.mark.parametrize("part", ["payload", "key", "headers", "all"])
def test_a_compressed_message_among_small_ones_has_the_limit_to_the_byte(compression: int, part: str) -> None:
    def run(size: int) -> bytes:
        share = {"payload": (0, 0), "key": (size, 0), "headers": (0, size), "all": (size // 3, size // 3)}[part]
        headers = {"h": "x" * (share[1] - 8)} if share[1] else None
        assert headers is None or len(pack_headers(headers)) == share[1]
        keys: Sequence[bytes | None] = [None, bytes(share[0]), b"k"]
        payloads = [b"a", bytes(size - sum(share)), bytes(1_000)]
        return encode_columns("t", payloads, keys, [None, headers, None], compression=compression)

    check(run(ROOM))
    with pytest.raises(BadBatch, match=f"a message to 't' has {MESSAGE_BYTES_MAX + 1} bytes"):
        check(encode_columns("u", [b"fine"]), run(ROOM + 1))


def test_a_bare_payload_has_the_same_limit_although_the_batch_could_hold_more() -> None:
    check(encode_columns("t", [bytes(ROOM)]))
    with pytest.raises(BadBatch, match=f"has {MESSAGE_BYTES_MAX + 1} bytes"):
        check(encode_columns("t", [bytes(ROOM + 1)]))


@COMPRESSED
def test_a_run_whose_header_shows_an_oversized_message_is_not_expanded(
    compression: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = encode_columns("t", [bytes(3 << 20), b""], compression=compression)
    monkeypatch.delattr(message_limits, "decompress")
    with pytest.raises(BadBatch, match="has at least 157"):
        check(run)


@pytest.mark.parametrize(
    ("compression", "body", "size", "words"),
    [
        pytest.param(CODEC_ZSTD, UNSIZED.compress(BODY), 100, "differ about", id="zstd without a size"),
        pytest.param(CODEC_ZSTD, zstandard.compress(bytes(2 << 20)), 100, "differ about", id="zstd of another size"),
        pytest.param(
            CODEC_ZSTD,
            zstandard.compress(bytes(200)).replace(bytes([200]), bytes([100]), 1),
            100,
            "can't be decompressed",
            id="zstd that lies",
        ),
        pytest.param(CODEC_ZSTD, zstandard.compress(BODY) * 2, 100, "can't be decompressed", id="two zstd frames"),
        pytest.param(CODEC_LZ4, compress(CODEC_LZ4, bytes(2 << 20)), 100, "can't be decompressed", id="lz4 too long"),
        pytest.param(CODEC_LZ4, compress(CODEC_LZ4, BODY), 101, "has 100 bytes", id="lz4 too short"),
        pytest.param(CODEC_NONE, BODY, 64 << 20, "has 100 bytes", id="plain of another size"),
        pytest.param(CODEC_NONE, BODY[:-1], 99, "add up to 100", id="a payload is cut off"),
        pytest.param(CODEC_NONE, BODY[:3], 3, "cut off", id="a length is cut off"),
        pytest.param(CODEC_NONE, b"\4" + BODY[1:], 100, "unknown columns", id="unknown columns"),
        pytest.param(CODEC_NONE, b"", 0, "no body", id="no body"),
    ],
)
def test_a_body_that_is_not_what_its_header_says_is_refused(
    compression: int, body: bytes, size: int, words: str
) -> None:
    with pytest.raises(BadBatch, match=words):
        check(forged_run("t", 1, body, codec=compression, size=size))


def test_a_message_has_up_to_4096_headers() -> None:
    def run(count: int) -> bytes:
        packed = codec.pack({str(name): "" for name in range(count)})
        return forged_run("t", 2, b"\2" + struct.pack("<4I", 1, 1, 0, len(packed)) + b"ab" + packed)

    check(run(4_096))
    with pytest.raises(BadBatch, match="4097 headers"):
        check(run(4_097))


def test_the_work_of_a_check_is_the_sum_over_all_compressed_runs() -> None:
    runs = [encode_columns("t", [bytes(995)], compression=one) for one in CODECS.values()] * 300
    assert expanded_bytes(encode_batch(bytes(16), 1, runs)) == 600 * 1_000


@given(st.integers(1, 3), st.integers(0, 1), st.lists(st.sampled_from([0, 1, 2, 0xFFFF_FFFF]), max_size=6), st.data())
def test_exactly_the_bodies_that_a_subscriber_can_read_are_accepted(
    count: int, columns: int, lengths: list[int], data: st.DataObject
) -> None:
    body = bytes([columns]) + struct.pack(f"<{len(lengths)}I", *lengths) + data.draw(st.binary(max_size=4))
    run = forged_run("t", count, body)
    try:
        decode_run(run, first_seq=1, timestamp=1)
    except BadBatch:
        with pytest.raises(BadBatch):
            check(run)
    else:
        check(run)


@pytest.mark.parametrize("key", [None, b"", b"key"])
@pytest.mark.parametrize("headers", [None, {"h": "v"}])
def test_a_single_message_must_fill_its_body_exactly(key: bytes | None, headers: dict[str, str] | None) -> None:
    _, body = encode_in_parts("t", [b"payload"], [key], [headers])
    check(forged_run("t", 1, body))
    for wrong in (*(body[:length] for length in range(len(body))), body + b"\0", bytes([body[0] | 4]) + body[1:]):
        with pytest.raises(BadBatch):
            check(forged_run("t", 1, wrong))


@pytest.mark.parametrize("compression", [CODEC_NONE, CODEC_ZSTD])
@pytest.mark.parametrize("others", [[], [b""], [pack_headers({"h": ""})] * 2])
@pytest.mark.parametrize("invalid", [*INVALID_HEADERS, b"\x81\x01\xa1v"])
def test_headers_that_are_no_text_are_refused(invalid: bytes, others: list[bytes], compression: int) -> None:
    def check_with(packed: bytes) -> None:
        run = run_with_headers("主题", [*others, packed], key=b"k", compression=compression)
        check_messages(parse_batch(encode_batch(bytes(16), 1, [encode_columns("t", [b""]), run])), reads_headers=True)

    check_with(pack_headers({"h": "one\ntwo"}))
    with pytest.raises(BadBatch, match="a message's headers"):
        check_with(invalid)
