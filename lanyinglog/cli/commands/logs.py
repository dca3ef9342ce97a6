"""The commands ``log create``, ``log list`` and ``log remove``: the cluster's logs besides ``main``."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Any

import click

from lanyinglog.cli.commands.log import log
from lanyinglog.cli.connect import Client, connect, with_client
from lanyinglog.cli.options import Command, Count, client_options, command_here
from lanyinglog.cli.retention_limits import limits_in, shown_limits, warn_if_never_reached
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import shown_size
from lanyinglog.errors import Unavailable, UnknownLog
from lanyinglog.format.routes import LOGS_MAX, MAIN
from lanyinglog.format.topics import refuse_mqtt_wildcards
from lanyinglog.limits import MEMBERS_MAX
from lanyinglog.net.address import PORT_MAX, Address, parse_node_id
from lanyinglog.push.webhooks.webhook import GROUP_PREFIX

_COLUMNS = ("log", "topics", "leader", "nodes", "messages", "bytes", "limits", "port_offset")
_POLL_S = 0.1

_ASK_S = 1.0
_GONE_S = 10.0
"""How long a removal waits for the nodes that answer to delete their copies."""
_FAILURES_MAX = 2
"""A new log's process that has failed this often is reported. Once may be chance."""


@log.command(cls=Command)
@click.argument("name")
@click.option("--topics", "filters", metavar="FILTER", multiple=True, required=True, help="Its topics. Repeatable.")
@click.option(
    "--parts",
    type=Count(1, LOGS_MAX - 1),
    metavar="N",
    help="Make N logs. The topic's word at the first * selects the log.",
)
@click.option("--nodes", metavar="ID,...", help="Nodes that store it.  [all]")
@click.option("--replicas", type=Count(1, MEMBERS_MAX), metavar="N", help="Put each part on only N of the nodes.")
@click.option("--max-age", help="Maximum message age, such as 1h.")
@click.option("--max-bytes", help="Maximum size of each part, such as 256MB.")
@click.option("--max-messages", help="Maximum message count of each part.")
@click.option(
    "--port-offset", type=Count(1, PORT_MAX), metavar="N", help="Add N to each node's ports.  [first free from 1000]"
)
@click.option("--purge", is_flag=True, help="Take topics that are in use, and delete their messages in main.")
@click.option("--dry-run", is_flag=True, help="Check everything and show the plan, but create nothing.")
@click.option("--yes", is_flag=True, help="Do not ask before taking topics from consumer groups of main.")
@client_options(60.0, "How long to wait for the log to start.")
def create(
    name: str,
    filters: tuple[str, ...],
    nodes: str | None,
    dry_run: bool,
    yes: bool,
    servers: tuple[Address, ...],
    timeout_s: float,
    form: str,
    **rest: Any,
) -> None:
    """Create a log for some topics, with its own retention.

    Clients find it by topic. Order, batches, transactions and groups hold within a log. The topics must have no
    messages yet, unless --purge deletes those. Neither the topics nor the number of parts can change later. Consumer
    groups of main get no messages from the new log, so the command asks for confirmation if their filters match its
    topics.
    """
    arguments = {key: rest[key] for key in ("parts", "replicas", "port_offset", "purge")} | limits_in(rest)
    arguments |= {"nodes": nodes and [parse_node_id("--nodes", node.strip()) for node in nodes.split(",")]}
    refuse_mqtt_wildcards(filters)
    with connect(servers, timeout_s=timeout_s, form=form) as client:
        arguments |= {"name": name, "filters": list(filters)}
        if not (dry_run or yes):
            _confirm_taking_topics(client, name, arguments)
        answer = client.ask("log_create", dry_run=dry_run, **arguments)
        names = [row["name"] for row in answer["logs"]]
        warn_if_never_reached(client, arguments.get("bytes"), form)
        if (dry_run or yes) and (groups := _without_webhooks(answer["groups"])):
            output.note(f"these groups stay in main, and get no messages of {name}: {', '.join(groups)}")
        for remark in _remarks(name, answer["groups"]):
            output.note(remark)
        if dry_run:
            rows = list(map(_row, answer["logs"]))
        else:
            if not answer["created"]:
                output.note(f"the log {name} exists already, and was not changed")
            with _impatient(servers) as impatient:
                _wait_started(impatient, names, timeout_s)
            rows = [_row(row) | _usage(client, row["name"]) for row in answer["logs"]]
    _print(rows, form)


def _confirm_taking_topics(client: Client, name: str, arguments: Mapping[str, Any]) -> None:
    """Asks if the new log would take topics from groups of ``main``. Repeating a creation takes none."""
    if any(route.base_name == name for route in client.logs()):
        return
    plan = client.ask("log_create", dry_run=True, **arguments)
    if groups := _without_webhooks(plan["groups"]):
        output.confirm(
            f"These groups stay in the log main, and would get no messages of {name}: {', '.join(groups)}."
            f" Take {' '.join(arguments['filters'])} from them?"
        )


def _without_webhooks(groups: Sequence[str]) -> list[str]:
    """Those of ``groups`` that stay in ``main``. A webhook follows its topics into other logs."""
    return [group for group in groups if not group.startswith(GROUP_PREFIX)]


def _remarks(name: str, split_groups: Sequence[str]) -> Iterator[str]:
    """Yields remarks on what the new log separates from ``main``. A webhook is a group too."""
    webhooks = [group.removeprefix(GROUP_PREFIX) for group in split_groups if group.startswith(GROUP_PREFIX)]
    if webhooks:
        yield f"these webhooks go on, but get the messages of {name} in no order with others: {', '.join(webhooks)}"
    yield f"tables and notifications stay in main, so a batch or transaction with one can't have topics of {name}"


def _impatient(servers: Sequence[Address]) -> AbstractContextManager[Client]:
    """A client for polling, which gives up quickly and silently."""
    return connect(servers, timeout_s=_ASK_S, form="json")


def _wait_started(client: Client, names: Sequence[str], timeout_s: float) -> None:
    """Waits until each log accepts messages. Raises `Unavailable` with the reason that a node gives."""
    deadline = time.monotonic() + timeout_s
    waiting = list(names)
    while waiting := [name for name in waiting if not _has_started(client, name)]:
        reports = [(node, report) for node, report in _process_reports(client) if report["log"] in waiting]
        failed = [(node, report) for node, report in reports if report["state"] != "running" and report["why"]]
        lasting = [(node, report) for node, report in failed if report["restarts"] >= _FAILURES_MAX]
        if lasting or time.monotonic() > deadline:
            whys = "; ".join(f"{report['log']} on {node}: {report['why']}" for node, report in (lasting or failed)[:3])
            error = Unavailable(
                f"{' and '.join(waiting)} was created, but has not started: {whys or 'not all of its nodes answer'}"
            )
            error.advice = (
                "it starts by itself once the cause is fixed, and its producers wait until then; to take other ports or"
                f" nodes, first run {command_here('log remove', names[0].partition('.')[0])}"
            )
            raise error
        time.sleep(_POLL_S)


def _has_started(client: Client, name: str) -> bool:
    """Whether the log ``name`` answers with an era. A log has an era from the entry that founds it."""
    with suppress(Unavailable, UnknownLog):
        return bool(client.log(name).ask("log_info")["era"])
    return False


def _process_reports(client: Client) -> list[tuple[str, Mapping[str, Any]]]:
    """What each node that answers says about the processes of its logs."""
    with suppress(Unavailable):
        rows = client.status()
        return [(row["node"], report) for row in rows for report in row.get("health", {}).get("logs", ())]
    return []


@log.command(name="list", cls=Command)
@with_client(5.0, "How long to wait for each log's leader.")
def list_logs(client: Client, form: str) -> None:
    """List the logs with their topics, leaders, sizes and limits."""
    main: dict[str, Any] = {"name": MAIN, "filters": [], "nodes": None, "port_offset": 0}
    _print([_row(row) | _usage(client, row["name"]) for row in (main, *client.ask("logs")["logs"])], form)


def _row(route: Mapping[str, Any]) -> dict[str, Any]:
    shown = {key: route.get(key) for key in ("id", "part", "parts", "nodes", "port_offset", "clients")}
    return {"log": route["name"], "topics": route["filters"], **shown}


def _usage(client: Client, name: str) -> dict[str, Any]:
    """Returns the leader, size and limits of the log ``name``, as that leader reports them. Without one, the log is
    listed all the same.
    """
    try:
        info = client.log(name).ask("log_info")
    except (Unavailable, UnknownLog):
        return {"leader": None}
    keys = ("messages", "bytes", "max_age_s", "max_bytes", "max_messages")
    return {"leader": info["node"], **{key: info[key] for key in keys}}


def _print(rows: Sequence[dict[str, Any]], form: str) -> None:
    if output.is_table(form):
        rows = [
            dict.fromkeys(_COLUMNS)
            | row
            | {
                "topics": " ".join(row["topics"]) or "all others",
                "nodes": ",".join(row["nodes"]) if row["nodes"] else "all",
                "bytes": shown_size(row.get("bytes")),
                "limits": shown_limits(row) or None,
            }
            for row in rows
        ]
    output.print_rows(rows, _COLUMNS, form=form, droppable=("port_offset", "bytes", "nodes"))


@log.command(cls=Command)
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@client_options()
def remove(name: str, yes: bool, servers: tuple[Address, ...], timeout_s: float, form: str) -> None:
    """Delete a log with all its parts, messages and groups.

    Its topics belong to main again. A node that is down deletes its copy when it returns.
    """
    with connect(servers, timeout_s=timeout_s, form=form) as client:
        parts = [route for route in client.logs() if route.base_name == name]
        if parts and not yes:
            output.confirm(f"Permanently delete the log {name}, with all messages of {' '.join(parts[0].filters)}?")
        client.ask("log_remove", name=name, id=parts[0].id if parts else None)
    names, deadline = {route.name for route in parts}, time.monotonic() + _GONE_S
    with _impatient(servers) as client:
        while any(report["log"] in names for _, report in _process_reports(client)) and time.monotonic() < deadline:
            time.sleep(_POLL_S)
    output.print_result({"log": name, "removed": True}, f"removed the log {name}", form=form)
