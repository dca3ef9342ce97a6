"""Sets up the standard streams so that they are always open, write completely, and fail distinguishably.

A closed stream is replaced by a descriptor that fails on use. Otherwise the next file or socket would get its number,
and Python's stream object would be None.

A write to standard output completes or raises: `ReaderGone` for a broken pipe, which is not a failure, and `OutputLost`
otherwise. Neither is an ``OSError``, because the operation being reported may have succeeded. A write to standard error
never raises, since there is nowhere to report that.
"""

from __future__ import annotations

import errno
import io
import os
import select
import stat
import sys
import time
from typing import Any, TextIO

from lanyinglog.errors import LanyingError, Outcome
from lanyinglog.platforms import IS_POSIX

STDIN = 0
STDOUT = 1
STDERR = 2
_PAUSE_S_MIN = 0.000_02
_PAUSE_S_MAX = 0.02


class ReaderGone(Exception):
    """The reader closed standard output, as ``head`` does."""


class OutputLost(LanyingError):
    """Standard output could not be written."""

    code = "output"
    outcome = Outcome.UNKNOWN
    advice = "the operation may have succeeded: check before you repeat it"


class _Stream(io.FileIO):
    """An unbuffered stream that completes partial writes. A buffer would repeat a write that Ctrl-C interrupted."""

    def write(self, piece: Any) -> int:
        left = memoryview(piece)
        while left:
            written = super().write(left)
            if written is None:  # another process sharing the stream made it non-blocking
                select.select((), (self,), ())
            else:
                left = left[written:]
        return len(piece)


class _Output(_Stream):
    def write(self, piece: Any) -> int:
        try:
            return super().write(piece)
        except OSError as error:
            if error.errno == errno.EPIPE or (error.errno == errno.EINVAL and not IS_POSIX):
                raise ReaderGone from None
            raise OutputLost(f"standard output: {error.strerror}") from error


class _Errors(_Stream):
    def write(self, piece: Any) -> int:
        try:
            return super().write(piece)
        except OSError:
            return len(piece)


def prepare() -> None:
    """Replaces the standard streams. Call it once, before any file is opened."""
    _open_closed()
    sys.stdin = sys.stdin or open(STDIN, closefd=False)  # noqa: SIM115
    if not IS_POSIX and os.isatty(STDIN) and not _is_windows_console(sys.stdin):
        empty, end = os.pipe()  # in place of NUL, which calls itself a terminal, so that commands would ask questions
        os.close(end)
        os.dup2(empty, STDIN)
    sys.stdout = _text(_Output(STDOUT, "w", closefd=False), sys.stdout)
    sys.stderr = _text(_Errors(STDERR, "w", closefd=False), sys.stderr)


def _is_windows_console(stream: TextIO) -> bool:
    return not isinstance(getattr(stream.buffer, "raw", stream.buffer), io.FileIO)


def _open_closed() -> None:
    for number, mode in ((STDIN, os.O_WRONLY), (STDOUT, os.O_RDONLY), (STDERR, os.O_RDONLY)):
        try:
            os.fstat(number)
        except OSError:
            opened = os.open(os.devnull, mode)  # opposite mode, so it fails as the closed one would
            os.dup2(opened, number)
            if opened != number:
                os.close(opened)


def _text(raw: io.FileIO, replaced: Any) -> io.TextIOWrapper:
    """A text stream that escapes what it can't encode, so that printing a topic name never fails."""
    encoding = getattr(replaced, "encoding", None)
    if not IS_POSIX:
        if isinstance(replaced, io.TextIOWrapper) and _is_windows_console(replaced):
            return replaced  # a console shows Unicode only through Python's own stream
        if "PYTHONIOENCODING" not in os.environ:
            encoding = None  # commands read UTF-8, so they could not read their own output in a code page
    errors = getattr(replaced, "errors", None) or "strict"
    return io.TextIOWrapper(
        raw,
        encoding=encoding or "utf-8",
        newline="\n",
        errors="backslashreplace" if errors == "strict" else errors,
        line_buffering=True,
    )


def argument_bytes(text: str) -> bytes:
    """An argument as UTF-8, whatever the terminal's encoding. Bytes that are no text there stay as they are."""
    return text.encode(errors="surrogateescape")


def give_up_stdout() -> None:
    """Redirects standard output to /dev/null, so that the interpreter's flush at exit can't fail."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, STDOUT)
    os.close(nowhere)


def raise_if_reader_gone() -> None:
    """Raises `ReaderGone` if the reader closed standard output. Call it while idle, when no write would detect that."""
    if not IS_POSIX:
        return  # the next write detects it
    output = select.poll()
    output.register(STDOUT, 0)  # errors only: pipes and sockets report one when the reader is gone
    if output.poll(0):
        raise ReaderGone


def wait_until_read() -> None:
    """Waits until all output has been read, if it goes into a pipe. Raises `ReaderGone` if some never will be.

    No event tells that a pipe is empty, so it polls, ever less often.
    """
    if not IS_POSIX or sys.platform != "linux":  # others do not tell a pipe's writer how much is unread
        return
    if not stat.S_ISFIFO(os.fstat(STDOUT).st_mode):
        return
    pause_s = _PAUSE_S_MIN
    while _unread_bytes():
        try:
            raise_if_reader_gone()
        except ReaderGone:
            if _unread_bytes():  # otherwise it has read the rest just before it left
                raise
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, _PAUSE_S_MAX)


def _unread_bytes() -> int:
    import fcntl  # Windows has neither
    import termios

    return int.from_bytes(fcntl.ioctl(STDOUT, termios.FIONREAD, bytes(4)), sys.byteorder)
