"""The ``mqtt`` commands, which list and remove MQTT sessions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from lanyinglog.cli.connect import Client, Connect, with_client, with_connect
from lanyinglog.cli.mqtt_refusals import collect_refusals
from lanyinglog.cli.options import Command, advice_here
from lanyinglog.cli.terminal import output
from lanyinglog.diagnostics.mqtt_checks import describe_refusal, refusal_findings
from lanyinglog.text.escaping import visible

_COLUMNS = ("client_id", "owner", "node", "offline_s", "expiry_s", "position", "filters", "note")
_ANSWER_S = 3.0
"""How long a node may take to list its refusals: more than it waits for an edge. A frozen one must not hold up all."""


@click.group()
def mqtt() -> None:
    """List and remove MQTT sessions."""


@mqtt.command(name="list", cls=Command)
@click.option("--refusals", "only_refusals", is_flag=True, help="List only the refusals, and all of them.")
@with_connect()
def list_sessions(only_refusals: bool, connect: Connect, form: str) -> None:
    """List the sessions by client id, and the recent refusals with their remedies.

    Sessions without a node are offline. Without --refusals, the newest refusals follow on standard error.
    """
    sessions = []
    if not only_refusals:
        with connect() as client:
            sessions = client.ask("mqtt_sessions")["rows"]
    with connect(timeout_s=_ANSWER_S, form="json") as client:
        statuses = client.status()
        refusals, silent = collect_refusals(
            client, statuses, through_edge=any(status.get("edge") for status in statuses)
        )
    refusals = [row | {"remedy": advice_here(row["remedy"])} for row in refusals]
    if only_refusals:
        _print_refusals(refusals, form)
    else:
        _print_sessions(sessions, refusals, form)
        for node, _, found, remedy in refusal_findings(refusals):
            at = f"at {node}, " if node else ""
            output.warn(f"{at}{visible(found)}\n  fix: {visible(remedy if node else advice_here(remedy))}", form=form)
    for name, why in silent.items():
        output.warn(f"could not list the refusals of {name}: {why}", form=form)


def _print_refusals(refusals: Sequence[Mapping[str, Any]], form: str) -> None:
    if not (refusals and output.is_table(form)):
        output.print_rows(refusals, (), form=form, empty="no recent MQTT refusals")
        return
    for row in refusals:
        output.echo(f"at {row['node']}, {describe_refusal(row)}")
        output.echo(f"  fix: {row['remedy']}")


def _print_sessions(sessions: Sequence[Mapping[str, Any]], refusals: Sequence[Mapping[str, Any]], form: str) -> None:
    by_name: dict[tuple[str, str], list[Mapping[str, Any]]] = {}
    for refusal in refusals:
        by_name.setdefault((refusal["owner"], refusal["client_id"]), []).append(refusal)
    rows = [{**row, "refusals": by_name.get((row["owner"], row["client_id"]), [])} for row in sessions]
    for row in rows:
        row["note"] = _note(row)
        del row["name"]  # the key for paging
        if output.is_table(form):
            row["filters"] = " ".join(row["filters"])
    droppable = ("position", "expiry_s", "offline_s", "owner")
    output.print_rows(rows, _COLUMNS, form=form, empty="no MQTT sessions", droppable=droppable)


def _note(session: Mapping[str, Any]) -> str:
    unlisted = session.get("subscriptions", 0) - len(session["filters"])
    notes = {
        f"{unlisted:,} more filters": unlisted > 0,
        "behind retention": session["behind_retention"],
        f"retention gaps: {session['gaps']}": session["gaps"],
        f"unfinished at QoS 2: {session['unfinished']}": session["unfinished"],
        "has a will": session["will"],
        f"refusals: {sum(refusal['count'] for refusal in session['refusals'])}": session["refusals"],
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
