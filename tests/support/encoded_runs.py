"""Runs in one piece, for tests that cut, damage or forward them. Clients encode theirs in parts."""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from lanyinglog.format.batch import crc32c, encode_body, encode_in_parts, wrap_body
from lanyinglog.format.compression import CODEC_NONE


class OutgoingMessage(NamedTuple):
    """A message to be published."""

    payload: bytes
    key: bytes | None = None
    headers: Mapping[str, str] | None = None


def encode_run(topic: str, messages: Sequence[OutgoingMessage], *, compression: int = CODEC_NONE) -> bytes:
    """``messages`` of one ``topic`` as a run."""
    payloads, keys, headers = (list(column) for column in zip(*messages, strict=True)) if messages else ([], [], [])
    return encode_columns(topic, payloads, keys, headers, compression=compression)


def encode_columns(
    topic: str,
    payloads: Sequence[bytes],
    keys: Sequence[bytes | None] | None = None,
    headers: Sequence[Mapping[str, str] | None] | None = None,
    *,
    compression: int = CODEC_NONE,
) -> bytes:
    """The same from columns."""
    return b"".join(encode_in_parts(topic, payloads, keys, headers, compression=compression))


def forged_run(topic: str, count: int, body: bytes, *, codec: int = CODEC_NONE, size: int | None = None) -> bytes:
    """A run with a right checksum around any ``body``. Its header says that the body decompresses to ``size``."""
    name = topic.encode()
    rest = struct.pack("<BBHII", 1, codec, len(name), count, len(body) if size is None else size) + name + body
    return struct.pack("<II", len(rest) + 4, crc32c(rest)) + rest


INVALID_HEADERS = (
    b"\xc1",
    b"\x01",
    b"\xc0",
    b"\x91\xa1a",
    b"\x81\xa1h\x01",
    b"\x81\xa1h\xa1\xff",
    b"\x82\xa1a\xa1b\xa1a\xa1c",
)


def run_with_headers(
    topic: str, packed: Sequence[bytes], *, key: bytes | None = None, compression: int = CODEC_NONE
) -> bytes:
    """A message ``odd`` for each of the ``packed`` headers, which nothing checks."""
    count = len(packed)
    body = encode_body([b"odd"] * count, [key] * count, packed, [3] * count)
    return b"".join(wrap_body(topic, count, body, compression=compression))
