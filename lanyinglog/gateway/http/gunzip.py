"""Decompresses a gzip request body incrementally, with limits against decompression bombs."""

from __future__ import annotations

import zlib
from http import HTTPStatus

from lanyinglog.errors import BadRequest
from lanyinglog.gateway.http.responses import Refused

PIECE_BYTES = 1 << 16
RATIO_MAX = 200
"""The maximum expansion ratio. Real messages rarely compress by more than 50:1."""
FREE_BYTES = 4 << 20
"""Output allowed regardless of the ratio, because a single message may be all zeros."""
_GZIP = 16 + zlib.MAX_WBITS


class Gunzip:
    """An incremental gzip decoder. It accepts concatenated gzip members, as `cat` produces."""

    def __init__(self) -> None:
        self._folded = b""
        self._file: zlib._Decompress | None = None
        self._allowed = FREE_BYTES
        self.is_hungry = True
        """Whether it needs more input."""

    def feed(self, folded: bytes) -> None:
        """Supplies more input. Call it only while `is_hungry`."""
        self._folded = folded
        self._allowed += RATIO_MAX * len(folded)
        self.is_hungry = False

    def piece(self) -> bytes:
        """The next output, 0 to `PIECE_BYTES` bytes. Raises `BadRequest` for invalid gzip or excessive expansion."""
        file = self._file = self._file or zlib.decompressobj(_GZIP)
        try:
            piece = file.decompress(self._folded, PIECE_BYTES)
        except zlib.error as error:
            raise BadRequest(f"the body is not valid gzip, despite its Content-Encoding: {error}") from error
        self._folded = file.unconsumed_tail or file.unused_data
        if file.eof:
            self._file = None
        self.is_hungry = not self._folded and (file.eof or len(piece) < PIECE_BYTES)
        self._allowed -= len(piece)
        if self._allowed < 0:
            message = f"the body expands to more than {RATIO_MAX} times its gzip size: send it uncompressed"
            raise Refused(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, message)
        return piece

    def end(self) -> None:
        """Raises `BadRequest` if the input is truncated."""
        if self._file is not None:
            raise BadRequest("the gzip body is truncated")
