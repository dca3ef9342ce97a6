"""The ``takeover`` command: continues a cluster on one node, after a site is lost (`lanyinglog.cli.takeover`)."""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from lanyinglog.cli import output
from lanyinglog.cli.local.processes import claim
from lanyinglog.cli.options import Command, format_option, option, timeout_option
from lanyinglog.cli.takeover import (
    TakeoverPlan,
    check_survivors,
    find_survivors,
    plan_takeover,
    take_over,
    unaccounted_majority,
)
from lanyinglog.errors import ConfigError
from lanyinglog.format.json_lines import utc_time
from lanyinglog.node.markers import TAKEOVER_FILE
from lanyinglog.node.settings import load_node_config
from lanyinglog.wire.audit import Caller


@click.command(cls=Command)
@option("--config", "file", type=click.Path(path_type=Path, dir_okay=False), help="Settings of this stopped node.")
@click.option("--others-are-off", is_flag=True, help="Declare that the nodes which do not answer are not running.")
@click.option("--empty", multiple=True, metavar="LOG", help="Let this log begin anew if this node lacks it.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@timeout_option(3.0, "How long to wait for the other nodes.")
@format_option()
def takeover(
    file: Path | None, others_are_off: bool, empty: tuple[str, ...], yes: bool, timeout_s: float, form: str
) -> None:
    """Continue the cluster with only this node, after the loss of a site has taken its quorum.

    Stop this node first, and leave the other survivors running. The name, certificates and tokens stay. All other
    nodes are removed, and stop when they reach this one. It refuses while a leader answers. See docs/zones.md.
    """
    if file is None and "LANYINGLOG_NODE" not in os.environ:
        raise ConfigError("name the settings of this machine's stopped node with --config")
    config = load_node_config(file, environ=os.environ)
    if not config.data.is_dir():
        raise ConfigError(f"data = {config.data} does not exist: run takeover on a node that has its data")
    caller = Caller(os.environ.get("SUDO_USER") or _user(), socket.gethostname())
    with _as_owner(config.data), claim(config.data, node=config.node):
        plan = plan_takeover(config)
        if not plan.others and not (config.data / TAKEOVER_FILE).exists():
            output.warn(f"{config.node} is the only member already: start it", form=form)
            return
        risks = _check(plan, empty, others_are_off, timeout_s)
        for line in (*_summary(plan), *risks):
            output.warn(line, form=form)
        if not yes:
            output.confirm(f"Continue the cluster {config.cluster} with only {config.node}?")
            if _check(plan, empty, others_are_off, timeout_s) != risks:  # the question may have stood for hours
                raise ConfigError("other nodes answer now than before the question; nothing was changed")
        era = take_over(plan, caller)
    if output.is_table(form):
        output.echo(f"{config.node} has taken over, in era {era:08x}. Start it now: only then do the others stop")
        return
    for log in plan.logs:
        row = {"log": log.name, "node": config.node, "era": f"{era:08x}", "removed": list(plan.others)}
        ends = {"last_seq": log.machine.last_seq, "last_timestamp": log.machine.last_timestamp}
        output.print_json({**row, **ends, "empty": log.is_lacking})


def _check(plan: TakeoverPlan, empty: Sequence[str], others_are_off: bool, timeout_s: float) -> list[str]:
    """Asks the other nodes, and raises if this one must not take over. Returns what is at risk."""
    survivors = find_survivors(plan, timeout_s)
    check_survivors(plan, survivors, empty)
    majorities = {log.name: nodes for log in plan.logs if (nodes := unaccounted_majority(plan, log, survivors))}
    if not majorities:
        return ["no acknowledged message is lost: at least half of the voters answer, and none has more"]
    names = ", ".join(sorted({node for nodes in majorities.values() for node in nodes}))
    risks = [
        f"{names} did not answer, and are a majority in {', '.join(majorities)}: what only they have acknowledged is"
        " lost",
        "nothing can fence them while they are cut off from this node: if they run, or return that way, they take"
        " writes and call webhooks too",
    ]
    if not others_are_off:
        error = ConfigError("; ".join(risks))
        error.advice = "start any that have survived. Make sure that the rest are off, and add --others-are-off"
        raise error
    return risks


def _summary(plan: TakeoverPlan) -> Iterator[str]:
    for log in plan.logs:
        if log.is_lacking:
            yield f"log {log.name} begins empty"
        else:
            time = f", of {utc_time(log.machine.last_timestamp)}" if log.machine.last_seq else ""
            yield f"log {log.name} ends at seq {log.machine.last_seq:,}{time}"
    yield f"to be removed for good: {', '.join(plan.others) or 'none'}"


def _user() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):  # a container's user may have no name
        return str(os.getuid())


@contextmanager
def _as_owner(data: Path) -> Iterator[None]:
    """Root acts as the owner of ``data``, or the node could not open the files that this command creates."""
    owner, user, group = data.stat(), os.geteuid(), os.getegid()
    if user == 0:
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(user)
        os.setegid(group)
