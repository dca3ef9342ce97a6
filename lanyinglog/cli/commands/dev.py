"""The ``dev`` command: a cluster of real node processes in the foreground, for development and failure testing.

Nodes that die are not restarted, so that the user can watch the others continue. Typing ``kill n2`` or ``kill zone b``
kills nodes, and ``start n2`` restarts one. So does ``cluster start --dir`` from another terminal, and Ctrl-C stops
nodes started that way too. One pusher runs beside the nodes, and has ``kill pusher`` and ``start pusher``.
Edges are killed and started by their names, like nodes.
"""

from __future__ import annotations

import tempfile
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from typing import Any, NoReturn

import click

from lanyinglog.cli import survey
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.cluster import edge_notes, idle_members, mqtt_addresses, open_or_create, wait_until_up
from lanyinglog.cli.local.directory import ClusterDirectory, ProcessError, exclusive
from lanyinglog.cli.local.edges import LocalEdge, edges_of, set_edge_count, start_edges, wait_until_serving
from lanyinglog.cli.local.options import edges_option, pusher_option, size_options, web_origins_option
from lanyinglog.cli.local.pid_file import is_claimed
from lanyinglog.cli.local.processes import LocalProcess, ended_by_signals, spawn_tied
from lanyinglog.cli.local.pusher import ConsolePushes, LocalPusher
from lanyinglog.cli.local.zones import parse_distance, zone_settings, zones_of
from lanyinglog.cli.options import Command, Count, directory_option, format_option, option, timeout_option
from lanyinglog.cli.terminal import output, status_table
from lanyinglog.cli.terminal.keyboard import typed
from lanyinglog.cli.terminal.stdio import raise_if_reader_gone
from lanyinglog.cli.terminal.terminal_table import table_lines
from lanyinglog.diagnostics.node_table import columns
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.net.address import PAGES_PORT_OFFSET
from lanyinglog.text.escaping import command, visible

_POLL_S = 0.5
_ANSWER_S = 0.5


@click.command(cls=Command)
@size_options
@edges_option
@directory_option(required=False, help="Keep data in this directory. By default it is deleted on exit.")
@option("--zones", type=Count(1, 9), help="Spread the nodes over this many zones, named a, b, c and so on.")
@option(
    "--distance",
    "distance_s",
    callback=parse_distance,
    metavar="TIME",
    help="Simulated round-trip time between zones, such as 20ms.",
)
@option(
    "--pages",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    metavar="DIR",
    help="Serve the web pages in DIR on --port +300, and allow their origin (CORS).",
)
@web_origins_option
@pusher_option
@timeout_option(30.0, "How long to wait for a leader.")
@format_option()
def dev(
    nodes: int | None,
    directory: Path | None,
    port: int | None,
    edges: int | None,
    zones: int | None,
    distance_s: float,
    pages: Path | None,
    web_origins: Sequence[str],
    no_pusher: bool,
    timeout_s: float,
    form: str,
) -> int:
    """Run a local cluster of real node processes in the foreground until Ctrl-C.

    Type `kill n2` or `kill zone b` to test failover, and `start n2` to restart a node.
    """
    if distance_s and not zones:
        raise ConfigError("--distance needs --zones")
    with ExitStack() as stack:
        stack.enter_context(ended_by_signals())
        if directory is None:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-")))
        try:
            with exclusive(directory):
                cluster = open_or_create(directory, nodes=nodes, port=port)
                settings = _settings(cluster, zones, distance_s, stack)
                if pages is not None:
                    web_origins = [*web_origins, *_serve_pages(pages, cluster, stack)]
                if web_origins:
                    for member in cluster.members:
                        settings.setdefault(member.node, {})["web_origins"] = ",".join(web_origins)
                supervisor = Supervisor(cluster, settings, stack)
                supervisor.start(form, timeout_s, with_pusher=not no_pusher, edges=edges)
            supervisor.run()
        except KeyboardInterrupt:
            return output.OK


def _settings(
    cluster: ClusterDirectory, zones: int | None, distance_s: float, stack: ExitStack
) -> dict[str, dict[str, str]]:
    if zones is None:
        return {}
    if zones > len(cluster.members):
        raise ConfigError(f"{zones} zones need at least as many nodes, not {len(cluster.members)}: raise --nodes")
    return zone_settings(cluster.members, zones=zones_of(cluster.members, zones), distance_s=distance_s, stack=stack)


def _serve_pages(pages: Path, cluster: ClusterDirectory, stack: ExitStack) -> Sequence[str]:
    """Serves the directory ``pages``, and returns its origins."""
    from lanyinglog.cli.local.static_server import serve_pages

    origins = serve_pages(pages, cluster.members[0].client.port + PAGES_PORT_OFFSET, stack)
    output.note(f"your pages are at {origins[0]}")
    return origins


class Supervisor:
    """Runs the nodes of ``cluster`` until this process exits. ``settings`` override their settings files."""

    _view: LineView | TableView

    def __init__(self, cluster: ClusterDirectory, settings: Mapping[str, Mapping[str, str]], stack: ExitStack) -> None:
        self._cluster, self._settings, self._stack = cluster, settings, stack
        self._alive: list[tuple[LocalProcess, processes.Process]] = []
        self._edges: list[LocalEdge] = []
        self._gone: set[str] = set()
        self._pusher = LocalPusher(cluster.directory)
        self._pusher_process: processes.Process | None = None
        self._console = ConsolePushes(self._pusher.log_file)

    def start(self, form: str, timeout_s: float, *, with_pusher: bool = True, edges: int | None = None) -> None:
        """Starts all nodes, and returns when they are up."""
        idle = idle_members(self._cluster)
        if len(idle) < len(self._cluster.members):
            stop = output.command("cluster stop", self._cluster.directory)
            raise ProcessError(f"nodes are already running in {self._cluster.directory}; stop them first: {stop}")
        self._stack.callback(processes.stop, self._cluster.members)
        self._alive += (started := spawn_tied(idle, self._stack, self._settings))
        self._view = TableView(self._cluster) if output.is_table(form) else LineView()
        self._stack.callback(self._view.close)
        if with_pusher:
            from lanyinglog.pusher.provider_file import add_development_providers

            add_development_providers(self._pusher.write_settings().parent)
        wait_until_up(self._cluster, started, timeout_s=timeout_s, on_poll=lambda rows, _: self._view.show(rows))
        self._edges = set_edge_count(self._cluster, edges)
        wait_until_serving(self._start_edges(self._edges), timeout_s=timeout_s)
        self._stack.callback(self._stop_pusher)
        if with_pusher:
            self._start_pusher()
        self._view.ready()

    def _start_edges(self, edges: Sequence[LocalEdge]) -> list[tuple[LocalEdge, processes.Process]]:
        if not edges:
            return []
        origins = self._settings.get(self._cluster.members[0].node, {}).get("web_origins")
        with processes.tie(self._stack) as tied:
            started = start_edges(self._cluster, edges, tied=tied, web_origins=origins)
        self._stack.callback(processes.stop, edges)
        self._alive += started
        return started

    def _start_pusher(self) -> None:
        if self._pusher_process is None:
            with processes.tie(self._stack) as tied:
                self._pusher_process = self._pusher.start(tied=tied)
            self._stack.callback(self._stop_pusher)  # before its tie is cut

    def _stop_pusher(self) -> None:
        processes.stop([self._pusher])
        self._kill_pusher()  # if it is still starting, it has no lock yet

    def _kill_pusher(self) -> None:
        processes.kill([self._pusher])
        if self._pusher_process is not None:
            self._pusher_process.kill()
            self._pusher_process.wait()

    def run(self) -> NoReturn:
        """Displays the cluster and runs typed commands, forever. Reports each node exit and restart once."""
        with typed(self._view.typed) as lines:
            while True:
                self._notice()
                self._view.show(survey.rows_of(self._cluster, timeout_s=_ANSWER_S))
                raise_if_reader_gone()
                for line in lines.lines(_POLL_S):
                    self._execute(line)

    @property
    def _all(self) -> list[LocalProcess]:
        return [*self._cluster.members, *self._edges]

    def _notice(self) -> None:
        for member, process in list(self._alive):
            if process.poll() is not None:
                self._alive.remove((member, process))
                self._gone.add(member.node)
                self._view.ended(member, process.pid, processes.why_it_ended(process))
        for member in self._all:
            if member.node in self._gone and (pid := processes.running_pid(member.data)) is not None:
                self._gone.remove(member.node)
                self._view.returned(member, pid)
        if self._pusher_process is not None and self._pusher_process.poll() is not None:
            self._view.pusher_ended(processes.why_it_ended(self._pusher_process), self._pusher.log_file)
            self._pusher_process = None
        for event in self._console.take():
            self._view.pushed(event)

    def _execute(self, line: str) -> None:
        action, _, target = line.partition(" ")
        members = [member for member in self._cluster.members if target in (member.node, f"zone {self._zone(member)}")]
        edges = [edge for edge in self._edges if edge.node == target]
        if action == "kill" and edges:
            processes.kill(edges)
        elif action == "start" and edges:
            try:
                self._start_edges(edges)
            except LanyingError as error:
                self._view.refused(error.message)
        elif line == "kill pusher":
            self._kill_pusher()
        elif line == "start pusher":
            self._notice()
            self._start_pusher()
        elif action == "kill" and members:
            processes.kill(members)
        elif action == "start" and members:
            idle = [member for member in members if not is_claimed(member.data)]
            self._alive += spawn_tied(idle, self._stack, self._settings)
        elif action in ("kill", "start") and target:
            zones = dict.fromkeys(f"zone {zone}" for zone in map(self._zone, self._cluster.members) if zone)
            there_are = ", ".join([*(member.node for member in self._all), *zones])
            self._view.refused(f"there is no {target!r} to {action}; choose from {there_are}")
        else:
            self._view.refused(f"unknown command {line!r}: try kill n2, start n2, or kill zone b")

    def _zone(self, member: LocalProcess) -> str | None:
        return self._settings.get(member.node, {}).get("zone")


_EVENTS_SHOWN = 8

Rows = Sequence[Mapping[str, Any]]


class LineView:
    """Prints the cluster's events as JSON lines: a ``ready`` with a row of each node, then ``leader``, ``ended``,
    ``returned``, ``refused``, ``pusher_ended``, ``console_push`` and ``stopping``.
    """

    def __init__(self) -> None:
        self._rows: Rows = ()
        self._leader: tuple[Any, Any] | None = None

    def show(self, rows: Rows) -> None:
        self._rows = rows
        leader = max(((row["term"], row["node"]) for row in rows if row["role"] == "leader"), default=None)
        if leader not in (None, self._leader):
            self._leader = leader
            output.print_json({"event": "leader", "node": leader[1], "term": leader[0]})

    def ready(self) -> None:
        output.print_json({"event": "ready", "nodes": status_table.printable(self._rows)})

    def ended(self, member: LocalProcess, pid: int, how: str) -> None:
        output.print_json({"event": "ended", "node": member.node, "pid": pid, "how": how})

    def returned(self, member: LocalProcess, pid: int) -> None:
        output.print_json({"event": "returned", "node": member.node, "pid": pid})

    def pusher_ended(self, how: str, log_file: Path) -> None:
        output.print_json({"event": "pusher_ended", "how": how, "log": str(log_file)})

    def pushed(self, event: Mapping[str, Any]) -> None:
        output.print_json(event)

    def refused(self, why: str) -> None:
        output.print_json({"event": "refused", "why": why})

    def typed(self, text: str) -> None:
        """Does nothing: JSON output has no prompt."""

    def close(self) -> None:
        output.print_json({"event": "stopping"})


class TableView:
    """A table of the nodes, the last events below it, and what to type next.

    A file or a pipe can't be redrawn, so it gets the table once, and each event as a line.
    """

    def __init__(self, cluster: ClusterDirectory) -> None:
        from rich.console import Console
        from rich.live import Live

        self._console = Console()
        self._cluster = cluster
        self._rows: Rows = ()
        self._events: deque[str] = deque(maxlen=_EVENTS_SHOWN)
        self._hint = "waiting for a leader ..."
        self._line = ""
        self._live = Live(self._drawn(), console=self._console, refresh_per_second=4, transient=False)
        if self._console.is_interactive:
            self._live.start()

    def show(self, rows: Rows) -> None:
        self._rows = rows
        self._live.update(self._drawn())

    def ready(self) -> None:
        first, web = self._cluster.members[0].client, self._cluster.members[0].web
        self._hint = (  # always gives --server, because LANYINGLOG_SERVER may name another cluster
            "Ctrl-C stops all nodes. Type kill n2, and later start n2. Meanwhile, in two other terminals:\n"
            f"{command('subscribe', '>', options=('--server', first))}\n"
            f"{command('publish', 'hello', 'it works', options=('--server', first))}"
        )
        if web is not None:
            self._hint += f"\ncurl -d 'it works' http://{web}/v1/topics/hello\nDashboard: http://{web}"
        if mqtt := mqtt_addresses(self._cluster):
            self._hint += f"\nMQTT: {', '.join(mqtt)}"
        self._hint += "".join(f"\n{line}" for line in edge_notes(edges_of(self._cluster)))
        if not self._console.is_interactive:
            self._console.print(self._drawn())
        self._note(f"the cluster is up; its data is in {self._cluster.directory}")

    def ended(self, member: LocalProcess, pid: int, how: str) -> None:
        self._note(f"{member.node} (pid {pid}) exited: {how}; to restart it, type: start {member.node}")

    def returned(self, member: LocalProcess, pid: int) -> None:
        self._note(f"{member.node} is back (pid {pid})")

    def pusher_ended(self, how: str, log_file: Path) -> None:
        self._note(f"the pusher exited: {how}; see {log_file}; to restart it, type: start pusher")

    def pushed(self, event: Mapping[str, Any]) -> None:
        shown = (
            f"silent, {event.get('data')}" if event.get("silent") else f"{event.get('title')} {event.get('body', '')}"
        )
        self._note(f"push to {event.get('token')}: {shown}"[:200])

    def refused(self, why: str) -> None:
        self._note(why)

    def typed(self, text: str) -> None:
        self._line = text
        self._live.update(self._drawn(), refresh=True)

    def close(self) -> None:
        self._hint = self._line = ""
        self._note("stopping all nodes")
        self._live.stop()

    def _note(self, text: str) -> None:
        line = f"{datetime.now():%H:%M:%S}  {visible(text)}"
        if self._console.is_interactive:
            self._events.append(line)
            self._live.update(self._drawn())
        else:
            output.echo(line)

    def _drawn(self) -> Any:
        from rich.console import Group
        from rich.text import Text

        prompt = Text(f"> {self._line}" if self._hint and self._console.is_interactive else "")
        events = Text("\n".join(self._events))
        width, rule = self._console.width, "─" if self._console.encoding.startswith("utf") else "-"
        lines = table_lines(
            self._rows, columns(self._rows), width=width, droppable=status_table.DROPPABLE, styled=True, rule=rule
        )
        return Group(Text.from_ansi("\n".join(lines), no_wrap=True), events, Text(self._hint, style="dim"), prompt)
