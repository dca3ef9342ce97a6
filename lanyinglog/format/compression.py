"""Compression of runs. Clients choose a codec for each batch, and nodes store and forward it compressed.

| codec | number | log lines, on one core | choose it for |
|---|---|---|---|
| none | 0 | | random bytes, images, data that is already compressed |
| zstd | 1 | a twelfth, at 540 MB/s | slow disks and networks |
| lz4 | 2 | a seventh, at 1,100 MB/s | clients with a busy processor |

zstd bodies are one frame, level 1, which states its content size. lz4 bodies are one block, without a frame or a
length. The run's header has the decompressed length (`format.batch`). It is limited before anything is decompressed,
and then compared with the real one.
"""

from __future__ import annotations

import threading

import lz4.block
import zstandard

from lanyinglog.errors import BadBatch

CODEC_NONE = 0
CODEC_ZSTD = 1
CODEC_LZ4 = 2
CODECS = {"none": CODEC_NONE, "zstd": CODEC_ZSTD, "lz4": CODEC_LZ4}
"""Names for users -> numbers in a run."""
CODEC_NUMBERS = frozenset(CODECS.values())
_WINDOW_LOG = 26  # 64 MiB, the largest body


class _Compressors(threading.local):
    """Holds zstd's contexts for each thread, because one can serve one thread only, and has tables of a megabyte."""

    def __init__(self) -> None:
        self.zstd = zstandard.ZstdCompressor(level=1, write_content_size=True)
        self.unzstd = zstandard.ZstdDecompressor()


_compressors = _Compressors()


def compress(codec: int, body: bytes) -> bytes:
    """``body`` compressed with ``codec``. It may get a little longer. `BadBatch` for an unknown codec."""
    if codec == CODEC_NONE:
        return body
    if codec == CODEC_ZSTD:
        return _compressors.zstd.compress(body)
    if codec == CODEC_LZ4:
        compressed: bytes = lz4.block.compress(body, store_size=False)
        return compressed
    raise BadBatch(f"unknown codec {codec}")


def compress_to_fit(body: bytes, bytes_max: int) -> bytes:
    """``body`` as a zstd frame of at most ``bytes_max``, or `BadBatch`. It finds repetitions at any distance, and may
    take seconds if the quick level is not enough."""
    for level in (1, 19):
        parameters = zstandard.ZstdCompressionParameters.from_level(
            level, source_size=len(body), enable_ldm=True, window_log=_WINDOW_LOG, write_content_size=True
        )
        compressed: bytes = zstandard.ZstdCompressor(compression_params=parameters).compress(body)
        if len(compressed) <= bytes_max:
            return compressed
    raise BadBatch(f"a message of {len(body)} bytes can't be compressed to {bytes_max}")


def decompress(codec: int, body: bytes, decoded_bytes: int) -> bytes:
    """Decompresses ``body`` with ``codec``. It never allocates more than ``decoded_bytes``.

    Raises `BadBatch` if the body is corrupt, the result has another length, or the codec is unknown.
    """
    if codec == CODEC_NONE:
        plain = body
    elif codec == CODEC_ZSTD:
        plain = _unzstd(body, decoded_bytes)
    elif codec == CODEC_LZ4:
        plain = _unlz4(body, decoded_bytes)
    else:
        raise BadBatch(f"unknown codec {codec}")
    if len(plain) != decoded_bytes:
        raise BadBatch(f"a run's body has {len(plain)} bytes, its header says {decoded_bytes}")
    return plain


def _unzstd(body: bytes, decoded_bytes: int) -> bytes:
    try:
        # zstd allocates the size that the frame states, so it must be the one that was limited before.
        if zstandard.frame_content_size(body) != decoded_bytes:
            raise BadBatch("a run's zstd frame and its header differ about the decompressed length")
        return _compressors.unzstd.decompress(body, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise BadBatch(f"a run's body can't be decompressed: {error}") from error


_LZ4_SHRINKS_MAX = 255
"""A block can't shrink by more, because each of its bytes stands for 255 at most."""


def _unlz4(body: bytes, decoded_bytes: int) -> bytes:
    # lz4 allocates all that the header claims before it reads a byte, so refuse what is impossible.
    if decoded_bytes > _LZ4_SHRINKS_MAX * len(body):
        raise BadBatch(f"a run's lz4 block of {len(body)} bytes can't have {decoded_bytes} decoded bytes")
    try:
        plain: bytes = lz4.block.decompress(body, uncompressed_size=decoded_bytes)
    except (lz4.block.LZ4BlockError, ValueError) as error:
        raise BadBatch(f"a run's body can't be decompressed: {error}") from error
    return plain
