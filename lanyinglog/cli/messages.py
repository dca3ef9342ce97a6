"""Messages on the command line: reads their headers and payloads, parses ``--from``, and prints them."""

from __future__ import annotations

import os
import re
import select
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any

import click

from lanyinglog.cli.terminal import output, stdio
from lanyinglog.errors import BadBatch, ConfigError
from lanyinglog.format.batch import BATCH_BYTES_MAX, MESSAGE_BYTES_MAX, Message
from lanyinglog.format.json_lines import to_line, to_parts
from lanyinglog.format.positions import names_logs
from lanyinglog.format.readable import readable
from lanyinglog.format.routes import MAIN
from lanyinglog.platforms import IS_POSIX
from lanyinglog.text import values
from lanyinglog.text.escaping import visible, visible_json
from lanyinglog.text.text_files import LineRecoder, NotText

BLOCK_BYTES = 1 << 19
"""The most bytes per read. A block as large as the maximum message could contain an oversized line, and every line's
length would have to be checked.
"""
_POLL_MS = 500
"""How often to check for a publisher failure while waiting for input."""
_MILLISECONDS = len("2026-12-17 07:27:52.816")


def parse_headers(_ctx: click.Context, param: click.Parameter, value: tuple[str, ...]) -> dict[str, str]:
    """Parses the values of ``--header``."""
    headers = {}
    for text in value:
        name, equals, content = text.partition("=")
        if not equals or not name:
            raise click.BadParameter(f"{text!r} is not NAME=VALUE", param=param)
        if name in headers:
            raise click.BadParameter(f"header {name!r} is given more than once", param=param)
        headers[name] = content
    return headers


def read_payload(payload_max: int) -> bytes:
    """Reads all of standard input. Raises `BadBatch` if that is more than ``payload_max`` bytes."""
    pieces: list[bytes] = []
    size = 0
    while piece := read_block(stdio.STDIN):
        pieces.append(piece)
        size += len(piece)
        if size > payload_max:
            raise too_long("standard input", size, payload_max, ended=False)
    return b"".join(pieces)


def read_block(descriptor: int, check: Callable[[], None] = lambda: None) -> bytes:
    """Reads the next block. Blocks even if another process has made the stream non-blocking."""
    if not IS_POSIX:  # Windows polls only sockets, and its console gives UTF-8 only through Python's own stream
        if descriptor == stdio.STDIN and sys.stdin.isatty():
            return sys.stdin.buffer.readline(BLOCK_BYTES)
        return os.read(descriptor, BLOCK_BYTES)
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    try:
        while True:
            while not poll.poll(_POLL_MS):
                check()
            with suppress(BlockingIOError):
                return os.read(descriptor, BLOCK_BYTES)
    except OSError as error:
        if descriptor == stdio.STDIN:
            error.filename = "standard input"
        raise


def recoded(blocks: Iterable[bytes]) -> Iterator[tuple[bytes, int]]:
    """Yields the ``blocks`` of a file of lines as `LineRecoder` converts them, each with its size before. Raises
    `BadBatch`.
    """
    recoder = LineRecoder()
    try:
        for block in chain(blocks, [b""]):
            yield recoder.recode(block), len(block)
    except NotText as error:
        raise BadBatch(str(error)) from None


def too_long(what: str, size: int, payload_max: int, *, ended: bool) -> BadBatch:
    """The error for a payload that is too long. Unless it has ``ended``, ``size`` is only what was read of it."""
    or_more = "" if ended else " or more"
    return BadBatch(
        f"{what} has {size} bytes{or_more}; at most {max(0, payload_max)} are allowed, because a"
        f" message has at most {MESSAGE_BYTES_MAX} with its topic, key and headers"
    )


def message_writer(form: str) -> Callable[[list[Message]], None]:
    """Returns a function that prints a list of messages and flushes, so that a pipe's reader sees them immediately."""
    lines: dict[str, Callable[[Message], bytes]] = {"raw": _raw_line, "table": _terminal_line, "json": to_line}
    if sys.stdout.isatty():
        lines |= {"raw": _raw_terminal_line, "json": _json_terminal_line}
    if form == "auto":
        form = "table" if output.is_table(form) else "json"
    line = lines[form]

    def write(messages: list[Message]) -> None:
        if sum(map(_size, messages)) <= BATCH_BYTES_MAX:
            sys.stdout.buffer.write(b"".join(map(line, messages)))
        else:
            for message in messages:
                sys.stdout.buffer.writelines(_in_parts(message, line))
        sys.stdout.buffer.flush()

    return write


def _size(message: Message) -> int:
    return len(message.payload) + len(message.key or b"")


def _in_parts(message: Message, line: Callable[[Message], bytes]) -> Iterator[bytes]:
    """Yields ``line(message)`` in parts, to bound memory: an oversized message from an earlier release can take
    hundreds of MiB when escaped. Human-readable output is truncated.
    """
    key = message.key
    payload = message.payload
    if _size(message) <= BATCH_BYTES_MAX:
        yield line(message)
    elif line is _raw_line:
        yield from (payload, b"\n")
    elif line in (to_line, _json_terminal_line):
        read_key = None
        if key is not None:
            read_key = partial(bytes, key)
        for part in to_parts(message, read_key, lambda: payload):
            if line is to_line:
                yield part
            else:
                yield visible_json(part.decode()).encode()
        yield b"\n"
    else:
        yield line(message._replace(key=key and key[:BATCH_BYTES_MAX], payload=payload[:BATCH_BYTES_MAX]))
        output.note(f"message {message.seq} has {_size(message)} bytes and is truncated: --format json shows all of it")


def _raw_line(message: Message) -> bytes:
    return message.payload + b"\n"


def _raw_terminal_line(message: Message) -> bytes:
    text = message.payload.decode(errors="backslashreplace").replace("\r\n", "\n")
    return visible(text, keep="\n\t").encode() + b"\n"


def _json_terminal_line(message: Message) -> bytes:
    return visible_json(to_line(message).decode()).encode()


def _terminal_line(message: Message) -> bytes:
    """Formats a message as exactly one line, whatever it contains."""
    if message.log == MAIN:
        seq = str(message.seq)
    else:
        seq = f"{message.log}:{message.seq}"
    topic = visible(readable(message.topic))
    shown = [f"{seq:>10}  {output.local_time(message.timestamp)[:_MILLISECONDS]}  {topic}"]
    if message.key is not None:
        shown.append(f"[{_visible(message.key)}]")
    shown += [f"{_visible(name.encode())}={_visible(value.encode())}" for name, value in message.headers.items()]
    shown.append(_visible(message.payload))
    return ("  ".join(shown) + "\n").encode(errors="replace")


def _visible(value: bytes) -> str:
    return visible(value.decode(errors="backslashreplace"))


def parse_start(text: str, *, now_ns: int) -> dict[str, Any]:
    """Parses ``--from`` into keyword arguments for `Client.subscribe`. Relative times count back from ``now_ns``.
    Raises `ConfigError`.
    """
    text = text.strip()
    if text in ("first", "new") or "@" in text or names_logs(text):
        return {"start": text}
    if re.fullmatch(r"-[1-9][0-9]{0,4}", text):
        return {"start": int(text)}
    if re.fullmatch(r"[0-9]{1,19}", text) and int(text) <= values.TIME_NS_MAX:
        return {"start": max(int(text), 1)}
    timestamp = values.parse_time(text, now_ns=now_ns, is_local=True)
    if timestamp is None:
        raise ConfigError(
            "--from must be first, new, a seq, -50 for the last 50 messages, an ISO-8601 time from 1970 to 2262,"
            f" nanoseconds, or a time ago such as -5m, not {text!r}"
        )
    return {"start_timestamp": timestamp}
