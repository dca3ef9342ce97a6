"""The ``delayed`` commands, which list and cancel delayed messages. ``publish --delay`` schedules them."""

from __future__ import annotations

import click

from lanyinglog.cli.connect import Client, log_option, with_client
from lanyinglog.cli.options import Command, Count
from lanyinglog.cli.terminal import output
from lanyinglog.format.delayed import CancelOutcome, check_delayed_id
from lanyinglog.format.json_lines import utc_time

_COLUMNS = ("id", "time", "topic", "messages", "bytes")
_TEXTS = {
    CancelOutcome.CANCELLED: "cancelled {id}",
    CancelOutcome.PUBLISHED: "too late: {id} was published as seq {seq}",
    CancelOutcome.UNKNOWN: "{id} is not pending: the id is wrong, or it was published or cancelled long ago",
}


@click.group()
def delayed() -> None:
    """List and cancel delayed messages. publish --delay schedules them."""


@delayed.command(name="list", cls=Command)
@click.argument("filter_", metavar="[FILTER]", required=False)
@click.option("--limit", type=Count(1), metavar="N", help="List only the first N.")
@log_option("Only the messages of this log.")
@with_client()
def list_delayed(filter_: str | None, limit: int | None, client: Client, form: str) -> None:
    """List the pending messages of all topics, or of those that match FILTER. The earliest comes first."""
    shown = output.local_time if output.is_table(form) else utc_time
    rows = [{**message._asdict(), "time": shown(message.due)} for message in client.delayed(filter_, limit=limit)]
    output.print_rows(rows, _COLUMNS, form=form, empty="no delayed messages", droppable=("bytes", "messages"))


@delayed.command(cls=Command)
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@with_client()
def cancel(ids: tuple[str, ...], client: Client, form: str) -> int:
    """Cancel delayed messages. Exits with 1 if one is already published, or is unknown."""
    code = output.OK
    for id in [check_delayed_id(given) for given in ids]:
        row = client.ask("delayed_cancel", id=id)
        output.print_result(row, _TEXTS[row["outcome"]].format(**row), form=form)
        if row["outcome"] != CancelOutcome.CANCELLED:
            code = output.FAILED
    return code
