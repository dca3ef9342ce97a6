"""Decodes the text that users save: settings, keys, certificates and JSON Lines.

Text is UTF-8, with or without a byte order mark. Other encodings are refused by name: Windows PowerShell writes UTF-16,
older editors write a code page, and a guess at the code page would change the text. No error quotes a file's content,
because that may be a key.
"""

from __future__ import annotations

import codecs
import re
from pathlib import Path

from lanyinglog.errors import ConfigError

FILE_BYTES_MAX = 1 << 20
"""For settings and keys. A path such as /dev/zero must not fill the memory."""

# The mark of UTF-32 LE begins with that of UTF-16 LE. Without a mark, ASCII characters show by their zero bytes.
_WIDE_ENCODINGS = (
    ("UTF-32", re.compile(rb"\xff\xfe\0\0|\0\0\xfe\xff|(?:[\t-~]\0\0\0){2}|(?:\0\0\0[\t-~]){2}")),
    ("UTF-16", re.compile(rb"\xff\xfe|\xfe\xff|(?:[\t-~]\0){2}|(?:\0[\t-~]){2}|\0[\t-~]\0\Z")),
)
_PEM_LABEL = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----")
_RANDOM_TEXT = re.compile(
    r"(?:[0-9a-fA-F]{32}|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[A-Za-z0-9+/]{20}={1,2})\s*\Z"
)


def decode(content: bytes) -> str:
    """``content`` as text, without a byte order mark. `ValueError` names the encoding, and what to do."""
    if wide := _wide_encoding(content):
        raise ValueError(f"it is {wide}: save it as UTF-8")
    content = content.removeprefix(codecs.BOM_UTF8)
    try:
        return content.decode()
    except UnicodeDecodeError as error:
        if content.startswith(b"\x1f\x8b"):
            raise ValueError("it is compressed with gzip: decompress it first") from None
        line = content.count(b"\n", 0, error.start) + 1
        column = error.start - content.rfind(b"\n", 0, error.start)
        where = f"line {line}, byte {column}" if b"\n" in content else f"byte {column}"
        raise ValueError(f"it is not UTF-8 (at {where}), perhaps Windows-1252 or GBK: save it as UTF-8") from None


def is_blank(line: bytes) -> bool:
    """Whether ``line`` holds only whitespace, after an optional byte order mark."""
    return not line.removeprefix(codecs.BOM_UTF8).strip()


def why_not_json(body: bytes, error: Exception) -> str:
    """Describes an ``error`` of `json.loads`, naming the encoding if that is the cause."""
    if isinstance(error, UnicodeDecodeError):
        try:
            decode(body)
        except ValueError as cause:
            return str(cause)
    return str(error)


def _wide_encoding(content: bytes) -> str | None:
    return next((name for name, pattern in _WIDE_ENCODINGS if pattern.match(content)), None)


def invisible_bytes(secret: bytes) -> str | None:
    """Describes a byte order mark or wide encoding that an editor gave ``secret``. None if there is neither."""
    if secret.startswith(codecs.BOM_UTF8):
        return "begins with a UTF-8 byte order mark (BOM)"
    wide = _wide_encoding(secret)
    return None if wide is None else f"is {wide}"


def unreadable(path: object, error: OSError) -> str:
    """Says why ``path`` can't be read. A "path" that is a key or a secret itself is not repeated."""
    is_content = "-----BEGIN " in str(path) or (isinstance(error, FileNotFoundError) and _RANDOM_TEXT.search(str(path)))
    if is_content:
        return "there is no such file, and its name looks like a key or a secret: give the name of a file that holds it"
    return f"cannot read {path}: {error.strerror}"


def read_text(path: Path, bytes_max: int = FILE_BYTES_MAX) -> str:
    """The text of a small file, with ``\\n`` at the end of lines. `ConfigError`."""
    content = _read(path, bytes_max)
    try:
        return decode(content).replace("\r\n", "\n").replace("\r", "\n")
    except ValueError as error:
        raise ConfigError(f"cannot read {path}: {error}") from None


def _read(path: Path, bytes_max: int = FILE_BYTES_MAX) -> bytes:
    try:
        with path.open("rb") as file:
            content = file.read(bytes_max + 1)
    except OSError as error:
        raise ConfigError(unreadable(path, error)) from None
    if len(content) > bytes_max:
        raise ConfigError(f"{path} has more than {bytes_max:,} bytes: is it the right file?")
    return content


def read_pem(path: Path, label: str) -> str:
    """The text of a PEM file with a ``label``, such as ``PRIVATE KEY``. `ConfigError` says what it holds instead."""
    return decode_pem(_read(path), label, name=str(path))


def decode_pem(content: bytes, label: str, *, name: str) -> str:
    """The text of ``content``, which must be PEM with a ``label``. `ConfigError` says what the file ``name`` holds
    instead.
    """
    try:
        if re.match(rb"\x30(?:[\x81-\x83]|.\x30\x05|.\x02\x01|.\x30\x13)", content, re.DOTALL):
            raise ValueError("it is binary (DER or PKCS #12): convert it to PEM with openssl")
        text = decode(content)
        _check_pem(text, label)
    except ValueError as error:
        raise ConfigError(f"{name} is not a valid {label.lower()}: {error}") from None
    return text


def _check_pem(text: str, label: str) -> None:
    found = _PEM_LABEL.findall(text)
    if not found:
        raise ValueError("it is not PEM: it has no BEGIN line" if text.strip() else "it is empty")
    if label == "PUBLIC KEY" and any(found_label.endswith("PRIVATE KEY") for found_label in found):
        raise ValueError("it holds a private key; openssl pkey -pubout writes the public one")
    fitting = next((found_label for found_label in found if found_label.endswith(label)), None)
    if fitting is None:
        raise ValueError(f"it holds a {found[0].lower()}")
    if label == "PRIVATE KEY" and (fitting.startswith("ENCRYPTED") or "Proc-Type: 4,ENCRYPTED" in text):
        raise ValueError("it is encrypted; openssl pkey writes it without its password")
    if fitting.startswith("OPENSSH"):
        raise ValueError("it is in the format of OpenSSH, and PKCS #8 is needed")
    if f"{fitting}-----\\n" in text:
        raise ValueError("it has \\n in place of line breaks, as if it was copied from JSON")
    if f"-----END {fitting}-----" not in text:
        raise ValueError("it is cut off: its END line is missing")
