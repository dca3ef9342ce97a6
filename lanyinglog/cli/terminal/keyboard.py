"""Reads typed lines while the program draws a live display.

The terminal's echo would corrupt the display, so keys are read one at a time and the program shows `KeyboardLines.text`
itself. A pipe is read line by line. A background process reads nothing, because the kernel would stop it (SIGTTIN).
"""

from __future__ import annotations

import os
import select
import termios
import time
import tty
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from lanyinglog.cli.terminal.stdio import STDIN

LINE_MAX = 200
_ERASE = ("\x7f", "\b")


class KeyboardLines:
    """The lines of standard input, created by `typed`. ``changed`` is called whenever `text` changes."""

    def __init__(self, changed: Callable[[str], None]) -> None:
        self.text = ""
        """The line that is not finished yet."""
        self._changed = changed
        self.is_open = True
        self._finished: deque[str] = deque()

    def lines(self, within_s: float) -> Iterator[str]:
        """Yields the lines completed within ``within_s``. Always takes the full time."""
        deadline = time.monotonic() + within_s
        while (left_s := deadline - time.monotonic()) > 0:
            if self._finished:
                yield self._finished.popleft()
            elif not self.is_open:
                time.sleep(left_s)
            elif select.select([STDIN], [], [], left_s)[0]:
                self._take(self._read())

    def _read(self) -> str:
        try:
            piece = os.read(STDIN, 4096)
        except OSError:
            piece = b""
        self.is_open = bool(piece)
        return piece.decode(errors="replace")

    def _take(self, piece: str) -> None:
        for key in piece:
            if key in "\r\n":
                line, self.text = self.text.strip(), ""
                if line:
                    self._finished.append(line)
            elif key in _ERASE:
                self.text = self.text[:-1]
            elif key.isprintable():
                self.text = (self.text + key)[:LINE_MAX]
        self._changed(self.text)


def _is_ours() -> bool:
    """Whether this process is in the terminal's foreground process group."""
    try:
        return os.tcgetpgrp(STDIN) == os.getpgrp()
    except OSError:  # not the controlling terminal
        return False


@contextmanager
def typed(changed: Callable[[str], None]) -> Iterator[KeyboardLines]:
    """Yields the `KeyboardLines` of standard input, with a terminal in cbreak mode until the context exits."""
    found = KeyboardLines(changed)
    try:
        before = termios.tcgetattr(STDIN)
    except (termios.error, OSError):  # no terminal
        yield found
        return
    if not _is_ours():
        found.is_open = False
        yield found
        return
    tty.setcbreak(STDIN)
    try:
        yield found
    finally:
        termios.tcsetattr(STDIN, termios.TCSADRAIN, before)
