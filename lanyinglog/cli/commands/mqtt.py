"""The ``mqtt`` commands, which list and remove MQTT sessions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from lanyinglog.cli import output
from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command

_COLUMNS = ("client_id", "owner", "node", "offline_s", "expiry_s", "position", "filters", "note")


@click.group()
def mqtt() -> None:
    """List and remove MQTT sessions."""


@mqtt.command(name="list", cls=Command)
@with_client()
def list_sessions(client: Client, form: str) -> None:
    """List the sessions by client id. Those without a node are offline."""
    rows = [{**row, "note": _note(row)} for row in client.ask("mqtt_sessions")["rows"]]
    for row in rows:
        del row["name"]  # the key for paging
        if output.is_table(form):
            row["filters"] = " ".join(row["filters"])
    droppable = ("position", "expiry_s", "offline_s", "owner")
    output.print_rows(rows, _COLUMNS, form=form, empty="no MQTT sessions", droppable=droppable)


def _note(session: Mapping[str, Any]) -> str:
    notes = {
        "behind retention": session["behind_retention"],
        f"retention gaps: {session['gaps']}": session["gaps"],
        f"unfinished at QoS 2: {session['unfinished']}": session["unfinished"],
        "has a will": session["will"],
    }
    return ", ".join(text for text, applies in notes.items() if applies)


@mqtt.command(cls=Command)
@click.argument("client_id")
@click.option("--owner", metavar="OWNER", help="Whose session, if several use this client id (see mqtt list).")
@with_client()
def remove(client_id: str, owner: str | None, client: Client, form: str) -> None:
    """Remove a session with its subscriptions. Its client is disconnected, and its will is published."""
    row = client.ask("mqtt_remove", client_id=client_id, owner=owner)
    output.print_result(row, f"removed the MQTT session {client_id!r}", form=form)
