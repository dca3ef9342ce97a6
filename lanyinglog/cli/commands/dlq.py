"""The ``dlq`` commands, for the dead letters of a consumer group."""

from __future__ import annotations

import re
import shutil
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import wraps
from itertools import islice
from typing import TYPE_CHECKING, Any

import click

from lanyinglog.cli.connect import Client
from lanyinglog.cli.dead_letters import Action, PendingLetters
from lanyinglog.cli.group_status import of_group, print_group
from lanyinglog.cli.options import Command, Count, Decorator, parsed_by, stacked
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.terminal_table import CUT_MARK, shortened, width_left
from lanyinglog.cli.terminal.units import counted
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.format.dead_letters import SEQS_AT_ONCE_MAX, LetterFilter, pattern_of, reason_in
from lanyinglog.format.groups import DEAD_TIME, DEAD_TRACE
from lanyinglog.format.routes import MAIN
from lanyinglog.text.values import parse_time

if TYPE_CHECKING:
    from lanyinglog import Message

PATTERNS_MAX = 10_000
_LETTER_COLUMNS = ("seq", "time", "topic", "of_seq", "deliveries", "reason", "payload")
_SHOWN = 60
"""How much of a payload is listed without ``--full``: bytes in JSON, and columns in a table."""
_PAYLOAD_BYTES_DECODED = 4 * (_SHOWN + 1)  # more characters than are shown, so that a longer payload gets its mark
_REASON_WIDTH_MIN = 30
_NOT_PENDING = "the others were no longer pending"
_DONE = {"redrive": "redriven", "drop": "dropped"}


@click.group()
def dlq() -> None:
    """List, redrive and drop the dead letters of a consumer group."""


def _time_ns(text: str) -> int:
    time_ns = parse_time(text, now_ns=time.time_ns(), is_local=True)
    if time_ns is None:
        raise ConfigError(f"{text!r:.99} is not a time such as 2026-05-01, 2026-05-01T12:00Z or -2h")
    return time_ns


def _condition(flag: str, metavar: str, parse: Callable[[str], object] = str, *, help: str) -> Decorator[Any]:
    """An option of the filter. It refuses a second value, where click would silently ignore the first."""

    def callback(context: click.Context, option: click.Parameter, values: Sequence[str]) -> object:
        if not values:
            return None
        if len(values) > 1:
            raise click.BadParameter("it can't be repeated: run the command once for each value")
        if not values[0]:
            raise click.BadParameter("an empty value selects no dead letter")
        return parsed_by(parse)(context, option, values[0])

    return click.option(flag, metavar=metavar, multiple=True, callback=callback, help=help)


def _with_filter(function: Callable[..., None]) -> Callable[..., None]:
    """Passes the filter options as ``wanted``."""

    @wraps(function)
    def callback(**options: Any) -> None:
        wanted = LetterFilter(
            reason=options.pop("reason"),
            pattern=options.pop("pattern"),
            topic=options.pop("topic"),
            key=options.pop("key"),
            since_ns=options.pop("since"),
            until_ns=options.pop("until"),
        )
        function(wanted=wanted, **options)

    return callback


_selectors = stacked(
    click.option("--seq", "seqs", type=Count(1), multiple=True, help="Only the dead letter with this seq. Repeatable."),
    _condition("--reason", "TEXT", help="Only dead letters whose reason contains TEXT."),
    _condition("--pattern", "TEXT", help="Only dead letters that dlq reasons counts under this pattern."),
    _condition("--topic", "FILTER", help="Only dead letters whose original topic matches FILTER."),
    _condition("--key", "KEY", help="Only dead letters with this message key."),
    _condition("--since", "TIME", _time_ns, help="Only those that became dead letters from TIME on, such as -2h."),
    _condition("--until", "TIME", _time_ns, help="Only those that became dead letters before TIME."),
    _with_filter,
)


def _none_found(name: str, *, is_selection: bool) -> str:
    if is_selection:
        return f"no dead letter of {name} matches"
    return f"{name} has no dead letters"


@dlq.command(cls=Command)
@_selectors
@of_group
def reasons(name: str, wanted: LetterFilter, seqs: Sequence[int], client: Client, form: str) -> None:
    """Count the pending dead letters of GROUP by reason, most frequent first.

    Reasons that differ only in ids and numbers share a pattern, which has * in their place.
    """
    counts: Counter[str] = Counter()
    uncounted = 0
    for letter in PendingLetters(client, name, form=form).matching(wanted, seqs):
        pattern = pattern_of(reason_in(letter.headers))
        if pattern in counts or len(counts) < PATTERNS_MAX:
            counts[pattern] += 1
        else:
            uncounted += 1
    rows = [{"letters": count, "pattern": pattern} for pattern, count in counts.most_common()]
    empty = _none_found(name, is_selection=bool(wanted.has_conditions or seqs))
    output.print_rows(rows, ("letters", "pattern"), form=form, empty=empty)
    if uncounted:
        output.warn(f"only {PATTERNS_MAX:,} patterns are listed; dead letters with others: {uncounted:,}", form=form)
    if rows and output.is_table(form):
        output.note("dlq list, redrive and drop select one of these rows with --pattern")


@dlq.command(name="list", cls=Command)
@_selectors
@click.option("--after", type=Count(0), default=0, metavar="SEQ", help="Begin after the dead letter with this seq.")
@click.option("--limit", type=Count(1, sys.maxsize), metavar="N", help="List only the first N.")
@click.option("--full", is_flag=True, help="Show the whole payload, message key, original time and stack trace.")
@of_group
def list_letters(
    name: str,
    wanted: LetterFilter,
    seqs: Sequence[int],
    after: int,
    limit: int | None,
    full: bool,
    client: Client,
    form: str,
) -> None:
    """List the pending dead letters of GROUP. Shows the original topic and seq of each, and why it failed."""
    with closing(PendingLetters(client, name, form=form).matching(wanted, seqs, after=after)) as letters:
        listed = islice(letters, limit)
        if not output.is_table(form):
            _print_as_json(listed, full=full)
            next(letters, None)  # at the end of the list, it warns of those that the log no longer has
            return
        if full:
            last_seq = _print_in_full(listed)
        else:
            last_seq = _print_table(listed)
        has_more = next(letters, None) is not None
    if last_seq is None:
        output.echo(_none_found(name, is_selection=bool(wanted.has_conditions or seqs or after)))
    if has_more:
        output.note(f"there are more dead letters: continue with --after {last_seq}")


def _row_of(letter: Message) -> output.Row:
    headers = letter.headers
    key = None
    if letter.key is not None:
        key = letter.key.decode(errors="backslashreplace")
    original_time = None
    if re.fullmatch(r"[0-9]{1,19}", headers.get(DEAD_TIME, "")):  # up to 0.8.0, it can be the publisher's own header
        original_time = output.local_time(int(headers[DEAD_TIME]))
    return {
        "seq": letter.seq,
        "time": output.local_time(letter.timestamp),
        "topic": headers.get("dead-topic"),
        "key": key,
        "of_seq": headers.get("dead-seq"),
        "original_time": original_time,
        "deliveries": headers.get("dead-deliveries"),
        "reason": headers.get("dead-reason"),
        "payload": ascii(letter.payload[:_SHOWN].decode(errors="replace"))[1:-1],
        "trace": headers.get(DEAD_TRACE),
    }


def _full_row_of(letter: Message) -> output.Row:
    row = {**_row_of(letter), "payload": letter.payload.decode(errors="backslashreplace")}
    if "dead-omitted" in letter.headers:
        row["omitted_bytes"] = letter.headers["dead-omitted"]
    return row


def _print_as_json(letters: Iterable[Message], *, full: bool) -> None:
    for letter in letters:
        if full:
            output.print_json(_full_row_of(letter))
        else:
            output.print_json(_row_of(letter))


def _print_in_full(letters: Iterable[Message]) -> int | None:
    """Prints each dead letter as it comes, because each may be large. Returns the last one's seq."""
    last_seq = None
    for letter in letters:
        for field, value in _full_row_of(letter).items():
            if value is None:
                continue
            label = field.replace("_", " ")
            for line in str(value).split("\n"):
                output.echo(f"{label:<15}{line}")
                label = ""
        output.echo("")
        last_seq = letter.seq
    return last_seq


def _print_table(letters: Iterable[Message]) -> int | None:
    """Prints a line for each dead letter, in which long texts are cut. Returns the last one's seq."""
    rows: list[dict[str, Any]] = []
    for letter in letters:
        beginning = letter.payload[:_PAYLOAD_BYTES_DECODED].decode(errors="backslashreplace")
        rows.append({**_row_of(letter), "payload": shortened(beginning, _SHOWN), "trace": None})
    if not rows:
        return None
    left = width_left(rows, ("seq", "topic"), width=shutil.get_terminal_size().columns)
    for row in rows:
        if row["reason"] is not None:
            row["reason"] = shortened(row["reason"], max(left, _REASON_WIDTH_MIN))
    output.print_table(rows, _LETTER_COLUMNS, droppable=("time", "deliveries", "of_seq", "payload"))
    if any(str(row[column]).endswith(CUT_MARK) for row in rows for column in ("reason", "payload")):
        output.note("--full shows whole reasons and payloads")
    return int(rows[-1]["seq"])


@dlq.command(cls=Command)
@_selectors
@of_group
def redrive(name: str, wanted: LetterFilter, seqs: Sequence[int], client: Client, form: str) -> None:
    """Redeliver dead letters to GROUP only: all, or those that the options select. Fix the cause first.

    It stops when 10,000 messages of the group wait for redelivery, and warns how many dead letters are left.
    """
    if wanted.has_conditions or seqs:
        _change_selection("redrive", name, wanted, seqs, client, form)
        return
    row = client.ask("letters_redrive", group=name, first=None, last=None)
    _print_change("redrive", row, form)
    if row["letters"]:
        _warn_of_no_room(f"{row['letters']:,}", form)


@dlq.command(cls=Command)
@_selectors
@click.option("--yes", is_flag=True, help="Do not ask before dropping all dead letters.")
@of_group
def drop(name: str, wanted: LetterFilter, seqs: Sequence[int], yes: bool, client: Client, form: str) -> None:
    """Discard the pending dead letters of GROUP that the options select, or all of them after confirmation.

    They stay readable in their topic until retention removes them.
    """
    if wanted.has_conditions or seqs:
        _change_selection("drop", name, wanted, seqs, client, form)
        return
    if not yes:
        row = client.ask("group_info", group=name)
        if row["letters"]:
            output.confirm(f"Drop all dead letters of {name} ({row['letters']:,}) in the log {row.get('log', MAIN)}?")
    _print_change("drop", client.ask("letters_drop", group=name, first=None, last=None), form)


def _print_change(action: Action, row: dict[str, Any], form: str) -> None:
    print_group(row, form)
    if "done" in row and output.is_table(form):
        output.note(f"{_DONE[action]}: {row['done']:,}")


def _change_selection(
    action: Action, name: str, wanted: LetterFilter, seqs: Sequence[int], client: Client, form: str
) -> None:
    pending = PendingLetters(client, name, form=form)
    selected = pending.among(seqs)
    if wanted.has_conditions:
        selected = [letter.seq for letter in pending.matching(wanted, seqs)]
    done, left = _change_in_parts(action, pending, selected, form)
    print_group({**client.ask("group_info", group=name), "selected": len(selected)}, form)
    if not selected:
        output.warn(f"no dead letter of {name} matches, so none was {_DONE[action]}", form=form)
    elif left:
        _warn_of_no_room(f"{left:,} of the {len(selected):,} selected", form)
    elif done < len(selected):
        output.warn(f"{done:,} of the {len(selected):,} selected were {_DONE[action]}: {_NOT_PENDING}", form=form)
    elif output.is_table(form):
        output.note(f"{counted(done, 'dead letter')} {_DONE[action]}")


def _change_in_parts(action: Action, pending: PendingLetters, selected: list[int], form: str) -> tuple[int, int]:
    """Redrives or drops the ``selected`` dead letters in parts. Returns how many the leader has changed, and how many
    are left because a redrive ran out of room.
    """
    done = 0
    for start in range(0, len(selected), SEQS_AT_ONCE_MAX):
        stop = start + SEQS_AT_ONCE_MAX
        try:
            changed, left = pending.change(action, selected[start:stop])
        except LanyingError:
            if done:
                output.warn(f"at least {done:,} of the {len(selected):,} selected were {_DONE[action]}", form=form)
            raise
        done += changed
        if left:
            return done, left + len(selected[stop:])
    return done, 0


def _warn_of_no_room(how_many: str, form: str) -> None:
    left = f"dead letters left: {how_many}. Only so many messages can wait for redelivery"
    output.warn(f"{left}, so run this command again when the workers have caught up", form=form)
