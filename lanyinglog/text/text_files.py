"""Decodes the text that users save: lists, JSON Lines, settings, keys and certificates.

A byte order mark of UTF-8 or UTF-16 decides the encoding. Without one it is the named encoding, or else UTF-8. Nothing
is guessed from the content. No error quotes a file's content, because that may be a key.
"""

from __future__ import annotations

import codecs
import re
from pathlib import Path

import webencodings

from lanyinglog.errors import ConfigError

FILE_BYTES_MAX = 1 << 20
"""For settings and keys. A path such as /dev/zero must not fill the memory."""

# Programs say GBK for its superset too. Python's incremental utf-16 demands a mark, which is gone when it is called.
_CODECS = {"gb2312": "gb18030", "gbk": "gb18030", "utf-16": "utf-16-le"}
_PEM_LABEL = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----")
_RANDOM_TEXT = re.compile(
    r"(?:[0-9a-fA-F]{32}|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[A-Za-z0-9+/]{20}={1,2})\s*\Z"
)


class NotText(ValueError):
    """Says which line of a file can't be decoded. ``flaw`` is the message without the line."""

    def __init__(self, line: int, flaw: str) -> None:
        super().__init__(f"line {line} {flaw}")
        self.flaw = flaw


class TextDecoder:
    """Decodes a file block by block. `NotText` names the line that is not text, and ends with the ``remedy``.

    ``encoding`` is one of Python's names. Those of webencodings lack ``cp936`` and others.
    """

    def __init__(self, encoding: str | None = None, remedy: str = "save it as UTF-8", errors: str = "strict") -> None:
        self._named = webencodings.UTF8 if encoding is None else _encoding_named(encoding)
        self._decoder = webencodings.IncrementalDecoder(self._named, errors)
        self._remedy = remedy
        self._line_feeds = self._returns = 0

    def decode(self, block: bytes, *, final: bool = False) -> str:
        try:
            text: str = self._decoder.decode(block, final)
        except UnicodeDecodeError as error:
            encoding = self._decoder.encoding
            line = self._line_after(encoding.codec_info.decode(error.object[: error.start], "replace")[0])
            raise NotText(line, f"is not {encoding.name.upper()}: {self._remedy}") from None
        if self._takes_any_bytes():
            return text
        # UTF-32 passes for UTF-16, and UTF-16 without a mark for UTF-8, but each then has NUL characters.
        if "\0" in text:
            line = self._line_after(text.partition("\0")[0])
            raise NotText(line, f"has a NUL character, as in UTF-32, unmarked UTF-16 or a binary file: {self._remedy}")
        self._line_after(text)
        return text

    def _takes_any_bytes(self) -> bool:
        return False

    def _line_after(self, text: str) -> int:
        """Counts the line ends of ``text``, and returns the number of the line in which it ends."""
        self._line_feeds += text.count("\n")
        self._returns += text.count("\r")
        return 1 + (self._line_feeds or self._returns)


class LineRecoder(TextDecoder):
    """Drops the byte order mark of a file of lines, and turns UTF-16 into UTF-8. All other bytes stay as they are."""

    def __init__(self) -> None:
        super().__init__("latin-1", errors="surrogateescape")  # Latin-1 has a character for each byte

    def recode(self, block: bytes) -> bytes:
        """Converts the next ``block``. An empty one ends the file."""
        # The decoder waits for three bytes, which would hold back a shorter first line of a pipe.
        is_short_line = self._decoder.encoding is None and len(block) < 3 and block.endswith(b"\n")
        text = self.decode(block, final=not block or is_short_line)
        return text.encode("latin-1" if self._decoder.encoding is self._named else "utf-8", "surrogateescape")

    def _takes_any_bytes(self) -> bool:
        return self._decoder.encoding in (self._named, webencodings.UTF8)


def _encoding_named(name: str) -> webencodings.Encoding:
    try:
        "".encode(name)  # unlike a lookup, this refuses codecs such as base64
        codec = codecs.lookup(name).name
    except (LookupError, ValueError):
        raise ValueError(f"{name!r:.40} is no encoding, such as gbk, big5, shift_jis or windows-1252") from None
    return webencodings.Encoding(name, codecs.lookup(_CODECS.get(codec, codec)))


def decode(content: bytes) -> str:
    """The text of a whole file. Raises `ValueError`."""
    return TextDecoder().decode(content, final=True)


def unreadable(path: object, error: OSError) -> str:
    """Says why ``path`` can't be read. A "path" that is a key or a secret itself is not repeated."""
    is_content = "-----BEGIN " in str(path) or (isinstance(error, FileNotFoundError) and _RANDOM_TEXT.search(str(path)))
    if is_content:
        return "there is no such file, and its name looks like a key or a secret: give the name of a file that holds it"
    return f"cannot read {path}: {error.strerror}"


def read_text(path: Path, bytes_max: int = FILE_BYTES_MAX) -> str:
    """The text of a small file, with ``\\n`` at the end of lines. `ConfigError`."""
    try:
        with path.open("rb") as file:
            content = file.read(bytes_max + 1)
    except OSError as error:
        raise ConfigError(unreadable(path, error)) from None
    if len(content) > bytes_max:
        raise ConfigError(f"{path} has more than {bytes_max:,} bytes: is it the right file?")
    try:
        return decode(content).replace("\r\n", "\n").replace("\r", "\n")
    except ValueError as error:
        raise ConfigError(f"cannot read {path}: {error}") from None


def read_pem(path: Path, label: str) -> str:
    """The text of a PEM file with a ``label``, such as ``PRIVATE KEY``. `ConfigError` says what it holds instead."""
    return check_pem(read_text(path), label, name=str(path))


def check_pem(text: str, label: str, *, name: str) -> str:
    """Returns ``text``, which must be PEM with a ``label``. `ConfigError` says what the file ``name`` holds instead."""
    try:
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
