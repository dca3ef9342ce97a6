"""The ``dlq`` commands, for the dead letters of a consumer group."""

from __future__ import annotations

from typing import Any

import click

from lanyinglog.cli import output
from lanyinglog.cli.commands.groups import of_group, print_group
from lanyinglog.cli.connect import Client
from lanyinglog.cli.options import Command, Count, command_here
from lanyinglog.errors import BadRequest, Trimmed
from lanyinglog.format.groups import DEAD
from lanyinglog.format.ranges import RangeSet
from lanyinglog.format.routes import MAIN
from lanyinglog.wire.fields import SEQ_MAX

_LETTER_COLUMNS = ("seq", "time", "topic", "of_seq", "deliveries", "reason", "payload")
_SHOWN = 60


@click.group()
def dlq() -> None:
    """List, redrive and drop the dead letters of a consumer group."""


_seq_option = click.option("--seq", type=Count(1), help="Only the dead letter with this seq.  [all of them]")


@dlq.command(name="list", cls=Command)
@of_group
def list_letters(name: str, client: Client, form: str) -> None:
    """List the pending dead letters of GROUP. Shows the original topic and seq of each, and why it failed."""
    row = client.ask("group_info", group=name)
    waiting = RangeSet.of_flat(row["letter_seqs"])
    rows = _read_letters(client.log(row.get("log", MAIN)), name, waiting)
    droppable = ("time", "deliveries", "of_seq", "payload")
    output.print_rows(rows, _LETTER_COLUMNS, form=form, empty=f"{name} has no dead letters", droppable=droppable)
    if waiting.count < row["letters"]:
        shown = f"only the oldest {waiting.count:,} of {row['letters']:,} dead letters are listed"
        output.warn(f"{shown}: redrive or drop them to see the rest", form=form)
    gone = row.get("letters_missed", 0) + waiting.count - len(rows)
    if gone:
        output.warn(f"pending dead letters that the log no longer has: {gone:,}", form=form)


def _read_letters(log: Client, name: str, waiting: RangeSet) -> list[dict[str, Any]]:
    """Those of ``waiting`` that the log has. Retention may remove some meanwhile, and an older leader names those."""
    rows: list[dict[str, Any]] = []
    start = 0
    while left := waiting.within(start, SEQ_MAX):
        try:
            with log.subscribe(DEAD + name, start=left[0][0], until=left[-1][1] - 1) as letters:
                for letter in letters:
                    start = letter.seq + 1
                    if letter.seq in waiting:
                        rows.append(_letter(letter))
            break
        except Trimmed:
            start = max(start + 1, log.log_info()["first_seq"])
    return rows


def _letter(letter: Any) -> dict[str, Any]:
    headers = letter.headers
    return {
        "seq": letter.seq,
        "time": output.local_time(letter.timestamp),
        "topic": headers.get("dead-topic"),
        "of_seq": headers.get("dead-seq"),
        "deliveries": headers.get("dead-deliveries"),
        "reason": headers.get("dead-reason"),
        "payload": ascii(letter.payload[:_SHOWN].decode(errors="replace"))[1:-1],
    }


def _check_letter(client: Client, name: str, seq: int | None) -> None:
    """Raises `BadRequest` if ``seq`` is not a pending dead letter. The node would silently ignore it."""
    if seq is None:
        return
    row = client.ask("group_info", group=name)
    pending = RangeSet.of_flat(row["letter_seqs"])
    if seq not in pending and pending.count == row["letters"]:  # otherwise the list is truncated
        where = f"their seqs are in the first column of {command_here('dlq list', name)}"
        raise BadRequest(f"{seq} is not a pending dead letter of {name}: {where}")


@dlq.command(cls=Command)
@_seq_option
@of_group
def redrive(name: str, seq: int | None, client: Client, form: str) -> None:
    """Redeliver dead letters to GROUP only. Fix the cause of the failure first.

    It stops when 10,000 messages of the group wait for redelivery, and warns how many dead letters are left.
    """
    _check_letter(client, name, seq)
    row = client.ask("letters_redrive", group=name, first=seq, last=seq)
    print_group(row, form)
    if row["letters"] and (seq is None or seq in RangeSet.of_flat(row["letter_seqs"])):
        left = f"dead letters left: {row['letters']:,}. Only so many messages can wait for redelivery"
        output.warn(f"{left}, so run this command again when the workers have caught up", form=form)


@dlq.command(cls=Command)
@_seq_option
@of_group
def drop(name: str, seq: int | None, client: Client, form: str) -> None:
    """Discard pending dead letters of GROUP. They stay readable in their topic until retention removes them."""
    _check_letter(client, name, seq)
    print_group(client.ask("letters_drop", group=name, first=seq, last=seq), form)
