"""Output formatting: tables on a terminal, and one JSON object per line elsewhere.

``--format auto`` checks whether standard output is a terminal. Errors go to standard error as text, or with ``--format
json`` as one object with ``error``, ``outcome``, ``message`` and ``advice``. The first two use the protocol's values
(`lanyinglog.errors`), plus ``usage`` for an invalid command line.

Human-readable output goes through this module, which escapes control characters (`text.escaping`). JSON gets this
extra escaping only on a terminal; a pipe receives the text unchanged.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any, TextIO

import click

from lanyinglog.cli.terminal.terminal_table import table_lines
from lanyinglog.errors import (
    CAUSAL_READ_HINT,
    BadRequest,
    BadTopic,
    ConfigError,
    Conflict,
    LanyingError,
    NotLeader,
    OutcomeUnknown,
    Unavailable,
)
from lanyinglog.format.routes import AmbiguousLog
from lanyinglog.text import escaping
from lanyinglog.text.escaping import visible, visible_json
from lanyinglog.text.redaction import without_credentials

OK = 0
FAILED = 1
USAGE = 2
NO_QUORUM = 3
PROBLEM_FOUND = 4
OUTPUT_LOST = 5
CONFLICT = 6
INTERRUPTED = 130
TERMINATED = 143

Row = Mapping[str, Any]
MISSED_NOTE = "missed is an upper bound: it includes messages of other topics, so fewer may be lost, or none"
"""Explains the column ``missed`` of groups and webhooks."""


def is_table(form: str) -> bool:
    """Whether ``--format form`` selects a table for the current standard output."""
    return form == "table" or (form == "auto" and sys.stdout.isatty())


def print_json(row: Row) -> None:
    """Prints one object as one line, and flushes so that a pipe's reader sees it immediately."""
    sys.stdout.write(_json_line(row, sys.stdout))
    sys.stdout.flush()


def _json_line(row: Row, stream: TextIO) -> str:
    """``row`` as a JSON line, with non-ASCII characters escaped if the encoding of ``stream`` can't represent them."""
    line = json.dumps(row, ensure_ascii=False) + "\n"
    try:
        line.encode(stream.encoding or "utf-8")
    except UnicodeEncodeError:
        return json.dumps(row) + "\n"
    return visible_json(line) if stream.isatty() else line


def print_rows(
    rows: Iterable[Row], columns: Sequence[str], *, form: str, empty: str = "", droppable: Sequence[str] = ()
) -> None:
    """Prints ``rows`` as a table of ``columns``, or as JSON with all their fields.

    An empty table prints ``empty``. On a narrow terminal the columns in ``droppable`` are omitted, in that order.
    """
    rows = list(rows)
    if not is_table(form):
        for row in rows:
            print_json(row)
    elif rows:
        print_table(rows, columns, droppable=droppable)
    else:
        echo(empty)


def note_more(what: str, form: str) -> None:
    """Says below a table that ``--limit`` has cut it."""
    if is_table(form):
        note(f"there are more {what}: raise --limit to see them")


def print_result(row: Row, summary: str, *, form: str) -> None:
    """Prints ``row`` as JSON, or ``summary`` as a note in place of a table."""
    if is_table(form):
        note(summary)
    else:
        print_json(row)


def print_table(rows: Sequence[Row], columns: Sequence[str], *, droppable: Sequence[str] = ()) -> None:
    """Prints a table on standard output, without truncating cells."""
    from rich.console import Console

    console = Console(file=sys.stdout)
    styled = console.color_system is not None and not console.no_color and not console.legacy_windows
    rule = "─" if console.encoding.startswith("utf") else "-"
    lines = table_lines(rows, columns, width=console.width, droppable=droppable, styled=styled, rule=rule)
    sys.stdout.write("\n".join(lines) + "\n")


def echo(line: str) -> None:
    """Prints one human-readable line on standard output."""
    sys.stdout.write(visible(line) + "\n")
    sys.stdout.flush()


def local_time(timestamp: int) -> str:
    """``timestamp`` (ns since the epoch) as local time to the microsecond; `subscribe.parse_start` reads it back."""
    seconds, nanoseconds = divmod(timestamp, 1_000_000_000)
    try:
        return f"{datetime.fromtimestamp(seconds):%Y-%m-%d %H:%M:%S}.{nanoseconds // 1000:06}"
    except (OverflowError, ValueError, OSError):
        return f"{timestamp}ns"


def local_second(seconds: float) -> str:
    """``seconds`` since the epoch as local time, without the fraction."""
    return local_time(int(seconds) * 10**9).partition(".")[0]


def exit_code(error: LanyingError) -> int:
    if isinstance(error, ConfigError | BadTopic):
        return USAGE
    if isinstance(error, Unavailable | OutcomeUnknown | NotLeader):
        return NO_QUORUM
    if isinstance(error, Conflict):  # not `UnverifiableCondition`: a script that repeats would never get past that
        return CONFLICT
    return FAILED


_ADVICE: dict[type[LanyingError], str] = {AmbiguousLog: "to choose one log, give --log NAME"}
"""Replaces advice that is meant for programs."""


def print_error(error: LanyingError, *, form: str) -> None:
    message = without_credentials(error.message).removesuffix(CAUSAL_READ_HINT)  # commands have no such argument
    advice = error.advice_in(_ADVICE)
    if form == "json":
        row: Row = {"error": error.code, "outcome": str(error.outcome), "message": message, "advice": advice}
        sys.stderr.write(_json_line({**row, "seq": error.seq} if isinstance(error, Conflict) else row, sys.stderr))
        return
    adds_nothing = isinstance(error, ConfigError | BadRequest) and advice == type(error).advice
    note(f"lanyinglog: {message}" + ("" if adds_nothing else f"\n  advice: {advice}"))


def print_wrong_usage(message: str, usage: str, *, form: str) -> None:
    message = without_credentials(message)
    if form == "json":
        row = {"error": "usage", "outcome": "definite", "message": message, "advice": f"usage: {usage}"}
        sys.stderr.write(_json_line(row, sys.stderr))
        return
    note(f"lanyinglog: {message}\n  usage: {usage}  (more with --help)")


def warn(message: str, *, form: str) -> None:
    """Prints a warning on standard error: the command continues, but not exactly as requested."""
    if form == "json":
        sys.stderr.write(_json_line({"warning": message}, sys.stderr))
    else:
        note(f"lanyinglog: {message}")


def confirm(question: str) -> None:
    """Asks ``question`` on the terminal, waits, and aborts unless the answer is yes. Without a terminal: `ConfigError`.

    A command that would destroy more than its arguments name calls this before it changes anything, unless it has
    ``--yes``. The question says what would go, and from where.
    """
    if not sys.stdin.isatty():
        raise ConfigError(f"{question} Confirm with --yes")
    _prompt(f"{visible(question)} [y/N]: ")
    # Asking again would read on in a script that was pasted into the terminal, until some line says yes.
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise click.Abort


def _prompt(text: str) -> None:
    """Writes to the terminal whose answer is awaited. In a redirected standard error, nobody would see the question."""
    if not sys.stderr.isatty():
        with suppress(OSError):  # the terminal was opened only for reading
            os.write(sys.stdin.fileno(), text.encode(sys.stdin.encoding, "replace"))
            return
    sys.stderr.write(text)
    sys.stderr.flush()


def command(subcommand: str, directory: Path, *arguments: object) -> str:
    """``lanyinglog COMMAND --dir DIRECTORY ARGUMENTS``, quoted for pasting into a shell."""
    return escaping.command(subcommand, *arguments, options=("--dir", directory))


def note(text: str) -> None:
    """Prints a human-readable note on standard error."""
    sys.stderr.write(visible(text, keep="\n") + "\n")
    sys.stderr.flush()
