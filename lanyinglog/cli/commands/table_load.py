"""The ``table load`` command: puts the rows that ``table list --format json`` has printed."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import IO

import click

from lanyinglog.cli.connect import Client, Connect, with_connect
from lanyinglog.cli.messages import BLOCK_BYTES, recoded
from lanyinglog.cli.options import Command
from lanyinglog.cli.terminal import output
from lanyinglog.errors import BadBatch, Conflict, LanyingError, Outcome
from lanyinglog.format.conditions import CONDITIONS_MAX, Condition
from lanyinglog.format.json_lines import LINE_BYTES_MAX, change_from_line
from lanyinglog.format.tables import PAGE_BYTES, Change, check_table

_NO_OWNERS = (
    "loaded rows have no owner, so key free does not erase those that users wrote, and no quota counts them. To erase a"
    " person, delete such rows with table delete"
)


@click.command(cls=Command)
@click.argument("name", metavar="TABLE")
@click.argument("file", type=click.File("rb"))
@click.option("--overwrite", is_flag=True, help="Also replace the rows that exist.")
@with_connect()
def load(name: str, file: IO[bytes], overwrite: bool, connect: Connect, form: str) -> None:
    """Put the rows that table list --format json has printed into TABLE. FILE may be - for standard input.

    A row that exists stays as it is, because it may be newer. All lines are checked before any is stored. Loading is
    not atomic: if it is interrupted, repeat it. The rows get new seqs and timestamps.
    """
    check_table(name)
    loaded = 0
    with tempfile.TemporaryFile() as copy:  # a pipe can be read only once
        _copy(file, copy)
        total = sum(1 for _ in _changes(name, copy))
        with connect() as client:
            client.table(name)._announce("table_load", name)
            try:
                for batch in _batches(_changes(name, copy)):
                    loaded += len(client.publish_batch(batch)) if overwrite else _put_missing(client, name, batch)
            except (LanyingError, KeyboardInterrupt) as error:
                if loaded:
                    if isinstance(error, LanyingError):
                        error.outcome = Outcome.UNKNOWN  # for the whole file
                    output.warn(f"at least {loaded:,} of {total:,} rows are loaded: repeat it for the rest", form=form)
                raise
            if loaded and _users_may_write(client):
                output.warn(_NO_OWNERS, form=form)
    result = {"table": name, "loaded": loaded, "kept": total - loaded}
    kept = "; the others exist, and --overwrite replaces them" if loaded < total else ""
    output.print_result(result, f"loaded {loaded:,} of {total:,} rows into table {name}{kept}", form=form)
    if not total:
        output.warn("the input has no rows", form=form)


def _users_may_write(client: Client) -> bool:
    """Whether any key lets tokens write rows. A client that may not list the keys has to assume it."""
    with suppress(LanyingError):
        return any(key.get("table_write") for key in client.ask("keys")["rows"])
    return True


def _copy(file: IO[bytes], copy: IO[bytes]) -> None:
    """Copies ``file`` as UTF-8. Raises `BadBatch` at a line that is too long, so that no endless one fills the disk."""
    number, line_bytes = 1, 0
    for block, _ in recoded(iter(partial(file.read, BLOCK_BYTES), b"")):
        lines = block.split(b"\n")
        line_bytes += len(lines[0])
        if line_bytes >= LINE_BYTES_MAX:  # a block is far smaller, so only its first line can be
            raise BadBatch(f"line {number} has more than {LINE_BYTES_MAX:,} bytes: write one row a line")
        if len(lines) > 1:
            number, line_bytes = number + len(lines) - 1, len(lines[-1])
        copy.write(block)


def _changes(table: str, copy: IO[bytes]) -> Iterator[Change]:
    copy.seek(0)
    return (change_from_line(table, line, number) for number, line in enumerate(copy, 1) if line.strip())


def _batches(changes: Iterable[Change]) -> Iterator[list[Change]]:
    """Yields ``changes`` in lists that each fit into a batch. No batch has a key twice, so the result does not depend
    on where they end.
    """
    batch: dict[bytes, Change] = {}
    size = 0
    for change in changes:
        if len(batch) == CONDITIONS_MAX or size >= PAGE_BYTES or change.key in batch:
            yield list(batch.values())
            batch, size = {}, 0
        batch[change.key] = change
        size += len(change.payload) + len(str(change.headers))
    if batch:
        yield list(batch.values())


def _put_missing(client: Client, table: str, batch: list[Change]) -> int:
    """Puts those rows of ``batch`` that do not exist, and returns how many. Conditions protect those that applications
    put meanwhile.
    """
    while batch:
        keys = [change.key.decode() for change in batch]
        try:
            return len(client.publish_batch(batch, conditions=[Condition.row(table, key, 0) for key in keys]))
        except Conflict:
            found = client.table(table).get_many(keys, linearizable=True)
            batch = [change for change, key in zip(batch, keys, strict=True) if key not in found]
    return 0
