"""The ``demo`` command: shows the delivery guarantees in half a minute, by killing a real cluster's leader.

It uses only what users have: nodes as ``dev`` runs them, the blocking client, and a signal.
"""

from __future__ import annotations

import os
import signal
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import click

import lanyinglog
from lanyinglog.cli import survey
from lanyinglog.cli.local import processes
from lanyinglog.cli.local.cluster import open_or_create, wait_until_up
from lanyinglog.cli.local.directory import ClusterDirectory
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.cli.local.processes import ended_by_signals, spawn_tied
from lanyinglog.cli.options import Command, Count, option, timeout_option
from lanyinglog.cli.terminal import output
from lanyinglog.errors import Unavailable
from lanyinglog.format.batch import Message
from lanyinglog.sync import Client, Subscription

TOPIC = "demo.lines"
_SHOWN = 3
_CHUNK = 200


@click.command(cls=Command)
@option(
    "--file",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="File whose lines are published.  [this program's source code]",
)
@option("--nodes", type=Count(3, 9), default=3, show_default=True, help="Number of nodes.")
@timeout_option(60.0, "Timeout for each step.")
def demo(file: Path | None, nodes: int, timeout_s: float) -> int:
    """Start a cluster, publish lines of text, kill the leader halfway, and check what a subscriber receives.

    The cluster runs in a temporary directory that is removed afterwards. Exits with 4 if a line is lost, duplicated or
    out of order.
    """
    lines = _lines(file)
    with ExitStack() as stack:
        stack.enter_context(ended_by_signals())
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-demo-")))
        click.echo(f"starting {nodes} nodes on this machine, each with its own disk log ...")
        cluster = open_or_create(directory, nodes=nodes, port=reserve_cluster_ports(stack, nodes=nodes))
        stack.callback(processes.stop, cluster.members)
        started = spawn_tied(list(cluster.members), stack)
        roles = {row["node"]: row["role"] for row in wait_until_up(cluster, started, timeout_s=timeout_s)}
        for member in cluster.members:
            where = f"clients at {member.client}, HTTP at http://{member.web}"
            click.echo(f"  {member.node}  {where}  {roles[member.node]}")
        client = stack.enter_context(lanyinglog.sync.connect(cluster.servers, timeout=timeout_s))
        return _check_received(lines, _publish_and_receive(client, cluster, lines, timeout_s))


def _lines(file: Path | None) -> list[bytes]:
    files = [file] if file else sorted(Path(lanyinglog.__file__).parent.rglob("*.py"))
    return [line for path in files for line in path.read_bytes().splitlines()]


def _publish_and_receive(
    client: Client, cluster: ClusterDirectory, lines: Sequence[bytes], timeout_s: float
) -> list[Message]:
    """Publishes the lines and kills the leader halfway. One publisher and one subscriber run throughout."""
    half = len(lines) // 2
    click.echo(f"publishing {len(lines):,} lines ...")
    with (
        client.subscribe(TOPIC, start="first") as subscription,
        client.publisher(batch_messages=_CHUNK) as publisher,
    ):
        publisher.send_many(TOPIC, lines[:half])
        publisher.flush()
        click.echo(f"  {publisher.acknowledged:,} acknowledged: on disk on a majority of the nodes")
        received = _receive(subscription, half, timeout_s)
        publisher.send_many(TOPIC, lines[half:-1])
        leader = next(row for row in survey.rows_of(cluster) if row["role"] == "leader")
        assert leader["pid"] is not None
        os.kill(leader["pid"], signal.SIGKILL)
        killed_at = time.monotonic()
        click.echo(f"  killed the leader, {leader['node']}, with SIGKILL")
        publisher.send_many(TOPIC, lines[-1:])
        publisher.flush()
        click.echo(f"  all {publisher.acknowledged:,} acknowledged {time.monotonic() - killed_at:.2f} s after the kill")
        return received + _receive(subscription, len(lines) - len(received), timeout_s)


def _receive(subscription: Subscription, count: int, timeout_s: float) -> list[Message]:
    """Receives at least ``count`` messages."""
    received: list[Message] = []
    while len(received) < count:
        try:
            received += subscription.next_batch(timeout_s)
        except TimeoutError:
            raise Unavailable(f"{count - len(received)} lines are still missing after {timeout_s:g} s") from None
    return received


def _check_received(lines: Sequence[bytes], received: Sequence[Message]) -> int:
    click.echo("what the subscriber received:")
    for message in received[:_SHOWN]:
        click.echo(f"  seq {message.seq:>6}  {_shown(message.payload)}")
    click.echo("  ...")
    for message in received[-_SHOWN:]:
        click.echo(f"  seq {message.seq:>6}  {_shown(message.payload)}")
    in_order = [message.payload for message in received] == list(lines)
    rising = all(
        after.seq == before.seq + 1 and after.timestamp > before.timestamp for before, after in pairwise(received)
    )
    if not (in_order and rising):
        click.echo("NOT what was published: lines are missing, duplicated or out of order")
        return output.PROBLEM_FOUND
    click.echo(f"all {len(received):,} lines, byte for byte, each once, in order, with increasing timestamps")
    return output.OK


def _shown(payload: bytes) -> str:
    text = payload.decode(errors="backslashreplace")
    text = "".join(character if character.isprintable() else " " for character in text)
    return text if len(text) <= 90 else text[:87] + "..."
