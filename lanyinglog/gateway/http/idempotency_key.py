"""Reads a request's ``Idempotency-Key``. Its text is the key that a client over TCP would pass."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import unquote

from lanyinglog.errors import BadRequest

NAME = "Idempotency-Key"
OTHER_NAME = "x-idempotency-key"
"""Some libraries add this header to every request, so it counts only where a key is taken and `NAME` is missing."""
ENCODING = "lanyinglog-key-encoding"
"""With the value ``percent``, the key is percent-encoded. The Java client can send only ASCII in a header."""
CHARS_MAX = 255
_QUOTED = re.compile(r'"((?:[^"\\]|\\["\\])*)"')
"""A string of RFC 8941 (3.3.3), as which the IETF's draft writes the header."""
_ESCAPED = re.compile(r"\\(.)")


def header_of(headers: Mapping[str, str]) -> str | None:
    """The header that has the key of a request which takes one, if any. Raises `BadRequest` if it is invalid."""
    header = headers.get("idempotency-key")
    if header is None:
        header = headers.get(OTHER_NAME)
    if header is None:
        return None
    if "\n" in header:  # see `headers.combined`
        raise BadRequest("the header X-Idempotency-Key is repeated with different values: send one")
    if headers.get(ENCODING, "percent") != "percent":
        raise BadRequest("the header Lanyinglog-Key-Encoding must be percent or absent")
    length = len(text_of(header, headers))
    if not 1 <= length <= CHARS_MAX:
        raise BadRequest(f"an Idempotency-Key has 1 to {CHARS_MAX} characters, not {length}")
    return header


def text_of(header: str, headers: Mapping[str, str]) -> str:
    """The key that ``header`` stands for. Raises `BadRequest` if it is not encoded as ``headers`` say."""
    if not header.isascii():
        with suppress(UnicodeError):  # otherwise it is Latin-1, as which headers are decoded
            header = header.encode("latin-1").decode()
    if ENCODING in headers:
        try:
            return unquote(header, errors="strict")
        except UnicodeDecodeError:
            raise BadRequest("the Idempotency-Key is not percent-encoded UTF-8") from None
    quoted = _QUOTED.fullmatch(header)
    if quoted is None:
        return header
    return _ESCAPED.sub(r"\1", quoted[1])
