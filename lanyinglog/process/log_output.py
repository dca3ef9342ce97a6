"""Sets up the log output of a process: structured events on standard error, written without blocking."""

from __future__ import annotations

import logging
import os
import select
import sys
import time
from collections import UserString
from contextlib import suppress
from typing import Any, TextIO

import structlog

from lanyinglog.log_throttle import LogLimiter
from lanyinglog.process.watchdog import remember_warning
from lanyinglog.text.escaping import visible
from lanyinglog.text.redaction import without_tokens

log = structlog.get_logger()


def configure_logging(form: str = "auto", **fields: object) -> None:
    """Logs events to standard error, one per line (docs/log-events.md). ``form`` is ``json``, ``text`` (coloured on a
    terminal), or ``auto``: text on a terminal and JSON elsewhere. ``fields`` are added to each event.
    """
    terminal = sys.stderr.isatty()
    text = form == "text" or (form == "auto" and terminal)
    renderer: Any = _TextRenderer(colors=terminal) if text else structlog.processors.JSONRenderer()
    structlog.configure(
        processors=[
            lambda _logger, _level, event: {**fields, **event},
            remember_warning,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            renderer,
            lambda _logger, _level, line: without_tokens(str(line)),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.WriteLoggerFactory(_NonBlockingStream(sys.stderr)),  # type: ignore[arg-type]
        cache_logger_on_first_use=True,
    )
    logging.basicConfig(handlers=[_Forward()], level=logging.WARNING, force=True)


class _TextRenderer:
    """structlog's console renderer, with escaping. By itself it quotes only values with spaces, and would print control
    characters in names.
    """

    def __init__(self, *, colors: bool) -> None:
        self._render = structlog.dev.ConsoleRenderer(colors=colors)

    def __call__(self, logger: Any, level: str, event: dict[str, Any]) -> str:
        for key, value in event.items():
            if isinstance(value, str) and not value.isprintable():
                # Values other than str are rendered with repr. A traceback keeps its newlines.
                event[key] = visible(value, keep="\n") if key == "exception" else UserString(value)
        return self._render(logger, level, event)


class _NonBlockingStream:
    """Writes to ``file`` without blocking, and drops what does not fit. Otherwise a stalled log collector would stall
    the node, and with it the cluster.
    """

    def __init__(self, file: TextIO) -> None:
        self._descriptor, self._encoding = file.fileno(), file.encoding
        with suppress(OSError):  # a terminal may poll as writable and then accept only part of a line
            self._descriptor = os.open(os.ttyname(file.fileno()), os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK)
        self._writable = select.poll()
        self._writable.register(self._descriptor, select.POLLOUT)
        self._begin = b""  # a newline to terminate a partly written line

    def write(self, text: str) -> None:
        left = self._begin + text.encode(self._encoding, "backslashreplace")
        for at in range(0, len(left), select.PIPE_BUF):  # a writable pipe accepts this much without blocking
            if not self._writable.poll(0):
                return
            self._begin = b"\n"
            part = left[at : at + select.PIPE_BUF]
            try:
                if os.write(self._descriptor, part) < len(part):
                    return
            except BlockingIOError:
                return
        self._begin = b""

    def flush(self) -> None:
        """Does nothing: `write` is unbuffered."""


class _Forward(logging.Handler):
    """Forwards the `logging` messages of libraries as events. Each is logged at most once a minute, because trio
    reports running out of file descriptors ten times a second.
    """

    def __init__(self) -> None:
        super().__init__()
        self._limiter = LogLimiter()

    def emit(self, record: logging.LogRecord) -> None:
        key = f"{record.getMessage()} {record.exc_info and record.exc_info[1]!r}"
        if self._limiter.due(time.monotonic(), key):
            log.log(record.levelno, "said", logger=record.name, message=record.getMessage(), exc_info=record.exc_info)
