"""The commands ``cluster add`` and ``cluster remove``: membership changes, one at a time.

With ``--dir`` they also create, start and stop the node's process. With ``--server`` they only change the membership,
and the node is started separately with ``lanyinglog node --join``.

Adding a node requires a leader. With ``--dir`` the node is created, marked as joining, and started. It joins as a
learner and becomes a voter once it has caught up. An interrupted call loses nothing, and the next one resumes it.

Each log has members of its own. ``--log`` changes those of one log. Without it, the logs whose nodes nobody chose
follow ``main``: a new node joins them last, and a leaving one leaves them first.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from lanyinglog.cli import survey
from lanyinglog.cli.commands.cluster import cluster
from lanyinglog.cli.connect import Client, connect, log_option, names_of
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.cluster import refuse_taken_ports, warn_before_start
from lanyinglog.cli.local.directory import LocalNode, ProcessError, add_member, drop_member, exclusive, open_cluster
from lanyinglog.cli.local.member_lists import update_member_lists
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.options import Command, cluster_options, command_here, format_option, servers_in, timeout_option
from lanyinglog.cli.terminal import output
from lanyinglog.diagnostics.quorum import UNREACHABLE, remarks
from lanyinglog.diagnostics.reports import NodeRow
from lanyinglog.errors import BadRequest, ConfigError, NotSent, Unavailable
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import Address, parse_address, parse_node_id

COLUMNS = ("node", "peer", "role")
_POLL_S = 0.1
_ELECTION_S = 5.0  # an election takes two timeouts, 2 s
_OWN_LOG = (
    "check its log (link_down, link_refused) for a wrong secret or cluster name; once you fix its settings and "
    "restart it, it continues automatically"
)


@cluster.command(cls=Command)
@click.argument("node", required=False)
@cluster_options("Local cluster directory in which to create and start the node.")
@click.option("--peer", metavar="HOST:PORT", help="Peer address of the new node, with --server.")
@log_option("Add NODE, which is a member already, to this log or all its parts.")
@timeout_option(60.0, "How long to wait for the node to catch up and become a voter.")
@format_option()
def add(
    node: str | None,
    directory: Path | None,
    servers: tuple[Address, ...],
    peer: str | None,
    log: str | None,
    timeout_s: float,
    form: str,
) -> None:
    """Add a node to the cluster. It becomes a voter once it has caught up.

    With --dir, this creates and starts the directory's next node, or resumes an interrupted call. With --server, first
    start NODE with --join, and give its peer address as --peer.
    """
    if log not in (None, MAIN):
        if node is None or peer is not None:
            raise ConfigError("with --log, give only NODE: the log's ports follow from those of the node")
        with connect(servers if directory is None else servers_in(directory), timeout_s=timeout_s, form=form) as client:
            for name in names_of(client, log):
                _print(_join_log(client, name, node, timeout_s), form, name)
        return
    if directory is not None:
        if peer is not None or node is not None:
            raise ConfigError("--dir picks the next free name and ports: NODE and --peer apply only to --server")
        with exclusive(open_cluster(directory).directory):
            members = _add_to_directory(directory, timeout_s, form)
    elif node is None or peer is None:
        raise ConfigError("give NODE and its --peer address, or the cluster's --dir")
    else:
        name, address = parse_node_id("NODE", node), str(parse_address("--peer", peer))
        _require_leader(lambda: survey.rows_at(servers), timeout_s)
        with connect(servers, timeout_s=timeout_s, form=form) as client:
            members = _join_cluster(client, name, address, timeout_s)
        output.note(f'add {name} = "{address}" to [peers] on the other nodes, which need it if they lose their disk')
    _print(members, form)


@cluster.command(cls=Command)
@click.argument("node")
@cluster_options("Local cluster directory. The node is stopped, and its data is kept.")
@log_option("Remove NODE only from this log or all its parts.")
@timeout_option(30.0, "How long to wait for the removal.")
@format_option()
def remove(
    node: str, directory: Path | None, servers: tuple[Address, ...], log: str | None, timeout_s: float, form: str
) -> None:
    """Remove NODE from the cluster permanently.

    If NODE is the leader, it transfers leadership first. The removal is refused if too few other nodes are reachable
    and caught up. The name can't be reused.
    """
    if log not in (None, MAIN):
        with connect(servers if directory is None else servers_in(directory), timeout_s=timeout_s, form=form) as client:
            for name in names_of(client, log):
                _print(_leave_log(client, name, node), form, name)
        output.note(f"{node} keeps its copy in its data directory: delete that to free the space")
        return
    if directory is None:
        with connect(servers, timeout_s=timeout_s, form=form) as client:
            _leave_logs(client, node)
            _print(client.remove_member(node)["members"], form)
        output.note(f"take {node} out of [peers] and [clients] on the other nodes")
        return
    with exclusive(open_cluster(directory).directory):
        found = open_cluster(directory)
        gone = [member for member in found.members if member.node == node]
        with connect(servers_in(directory), timeout_s=timeout_s, form=form) as client:
            _leave_logs(client, node)
            members = _left_by(client, node, is_there=bool(gone))
        processes.stop(gone, grace_s=processes.STOP_GRACE_S)
        drop_member(found, node)
        update_member_lists(open_cluster(directory))
    _print(members, form)
    if gone:
        output.note(f"stopped {node}; its data remains in {gone[0].directory}")


def _log_rows(client: Client) -> list[Mapping[str, Any]]:
    return list(client.ask("logs")["logs"])


def _leave_logs(client: Client, node: str) -> None:
    rows = [row for row in _log_rows(client) if node in row["nodes"]]
    if chosen := [row["name"] for row in rows if not row["follows_cluster"]]:
        error = BadRequest(f"{node} was chosen to store {', '.join(chosen)}; nothing was changed")
        moves = ("add", "OTHER"), ("remove", node)
        steps = (command_here(f"cluster {verb}", who, options=("--log", chosen[0])) for verb, who in moves)
        error.advice = f"first move each log to another node: {'; '.join(steps)}"
        raise error
    for row in rows:
        _leave_log(client, row["name"], node)


def _leave_log(client: Client, name: str, node: str) -> Mapping[str, Any]:
    """Removes ``node`` from the log ``name``, and returns the remaining members. The log's own members change first,
    because it may need the node for that.
    """
    is_there = any(route.name == name and node in route.nodes for route in client.logs())
    members = _left_by(client.log(name), node, is_there=is_there)
    client.ask("log_nodes", name=name, remove=node)
    return members


def _left_by(client: Client, node: str, *, is_there: bool) -> Mapping[str, Any]:
    """Removes ``node`` and returns the remaining members. A node that ``is_there`` (in the directory) may never have
    become a member.
    """
    try:
        left: Mapping[str, Any] = client.remove_member(node)["members"]
        return left
    except BadRequest:
        rows = client.status()
        roles = _leader_in(rows).get("members", {})
        if not is_there or not roles or node in roles:
            raise
    peers = {row.get("node"): row.get("peer") for row in rows}
    return {name: {"peer": peers.get(name), "votes": role == "voter"} for name, role in roles.items()}


def _require_leader(ask: Callable[[], Sequence[NodeRow]], timeout_s: float, *, directory: Path | None = None) -> None:
    """Waits until the rows from ``ask`` show a leader. Raises `NotSent` if no node answers or none is elected in time,
    so that an addition that can't succeed is never started.
    """
    deadline = time.monotonic() + min(timeout_s, _ELECTION_S)
    while True:
        try:
            rows = ask()
        except Unavailable as error:
            refused = NotSent(f"{error.message}; nothing was changed")
            refused.advice = error.advice
            raise refused from error
        if _leader_in(rows):
            return
        if time.monotonic() > deadline or all(row["role"] == UNREACHABLE for row in rows):
            refused = NotSent(f"nothing was changed: {remarks(rows)[0]}")
            if directory is not None:
                refused.advice = f"start its nodes with: {output.command('cluster start', directory)}"
            raise refused
        time.sleep(_POLL_S)


def _leader_in(rows: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
    return next((row for row in rows if row["role"] == "leader"), {})


def _add_to_directory(directory: Path, timeout_s: float, form: str) -> Mapping[str, Any]:
    found = open_cluster(directory)
    _require_leader(lambda: survey.ask_local(found, is_brief=True)[1], timeout_s, directory=directory)
    member = next((listed for listed in found.members if listed.is_to_join), None)  # an earlier call was interrupted
    if member is None:
        found, member = add_member(found)
    if not is_claimed(member.data):
        refuse_taken_ports([member])
        warn_before_start([member])
        process = processes.spawn(member)
        _wait_until_it_answers(member, process, timeout_s)
    update_member_lists(found)
    others = [running.client for running in processes.running(found.members) if running is not member]
    with connect(others, timeout_s=timeout_s, form=form) as client:
        members = _join_cluster(client, member.node, str(member.peer), timeout_s)
    member.mark_joined()
    return members


def _wait_until_it_answers(member: LocalNode, process: Any, timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    while True:
        with suppress(Unavailable):
            survey.ask([member.client])
            return
        if process.poll() is not None:
            raise ProcessError(f"{member.node} ended with {processes.why_it_ended(process)}; see {member.log_file}")
        if time.monotonic() > deadline:
            raise Unavailable(f"{member.node} did not answer within {timeout_s:g} s; see {member.log_file}")
        time.sleep(_POLL_S)


def _join_cluster(client: Client, node: str, peer: str, timeout_s: float) -> Mapping[str, Any]:
    members = _join(client, node, peer, timeout_s)
    for row in _log_rows(client):
        if row["follows_cluster"]:
            _join_log(client, row["name"], node, timeout_s)
    return members


def _join_log(client: Client, name: str, node: str, timeout_s: float) -> Mapping[str, Any]:
    """Makes a member of ``main`` start its process of the log ``name``, and adds that to the log."""
    peer = next((row["peer"] for row in client.status() if row.get("node") == node), None)
    if peer is None:
        raise BadRequest(
            f"no member called {node} answers: start it, or first add it to the cluster without --log."
            " --server must name a node, not an edge"
        )
    [row] = client.ask("log_nodes", name=name, add=node)["logs"]
    return _join(client.log(name), node, str(parse_address("peer", peer).shifted(row["port_offset"])), timeout_s)


def _join(client: Client, node: str, peer: str, timeout_s: float) -> Mapping[str, Any]:
    """Adds ``node``, waits until it is a voter, and returns the members."""
    deadline = time.monotonic() + timeout_s
    members = dict(client.add_member(node, peer)["members"])
    while not members[node]["votes"]:
        rows = _status(client)
        members[node]["votes"] = _leader_in(rows).get("members", {}).get(node) == "voter"
        if time.monotonic() > deadline:
            raise _still_a_learner(rows, node, peer, timeout_s)
        time.sleep(_POLL_S)
    return members


def _status(client: Client) -> list[dict[str, Any]]:
    try:
        return client.status()
    except Unavailable:
        return []  # transient; the caller enforces the deadline


def _still_a_learner(rows: Sequence[Mapping[str, Any]], node: str, peer: str, timeout_s: float) -> Unavailable:
    error = Unavailable(
        f"{node} is now a learner at {peer}, but has not caught up within {timeout_s:g} s: {_progress(rows, node)}. It"
        " does not count towards the quorum until it catches up and becomes a voter"
    )
    error.advice = (
        f"{_OWN_LOG}; repeat `cluster add` to keep waiting. If the node or its address {peer} is wrong, run "
        f"`{command_here('cluster remove', node)}`, then add it under a new name, because names can't be reused"
    )
    return error


def _progress(rows: Sequence[Mapping[str, Any]], node: str) -> str:
    if any(row.get("node") == node and row.get("storage_full") for row in rows):
        return "its disk is full"
    peer = _leader_in(rows).get("peers", {}).get(node)
    if peer is None:
        return "no leader reports its progress"
    if not peer["connected"]:
        return "the leader can't reach it"
    if peer.get("snapshot") is not None:
        return f"it has received {peer['snapshot']} % of a snapshot"
    return f"it is {peer['lag']} entries behind"


def _print(members: Mapping[str, Any], form: str, log: str | None = None) -> None:
    rows = [
        {"node": name, "peer": member["peer"], "role": "voter" if member["votes"] else "learner"}
        for name, member in sorted(members.items())
    ]
    if log is None:
        output.print_rows(rows, COLUMNS, form=form)
    else:
        output.print_rows([{"log": log, **row} for row in rows], ("log", *COLUMNS), form=form)
