"""The ``takeover`` command: continues a cluster on one node, after a site is lost (`cli.recovery.takeover`)."""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from lanyinglog.cli.local.processes import claim
from lanyinglog.cli.options import Command, format_option, option, timeout_option
from lanyinglog.cli.recovery.takeover import (
    UNCHANGED,
    TakeoverPlan,
    better_copies,
    catch_up,
    check_no_quorum,
    check_survivors,
    find_survivors,
    plan_takeover,
    rivals,
    take_over,
    unaccounted_majority,
)
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.format.json_lines import utc_time
from lanyinglog.node.settings import load_node_config
from lanyinglog.node.survivors import SurvivorSurvey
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

    Stop this node first, and leave the other survivors running. The cluster's name, certificates and access tokens stay
    valid. All other nodes are removed, and stop when they reach this one. The command refuses to run while a majority
    of the nodes is up. See docs/zones.md.
    """
    if file is None and "LANYINGLOG_NODE" not in os.environ:
        raise ConfigError("name the settings of this machine's stopped node with --config")
    config = load_node_config(file, environ=os.environ)
    if not config.data.is_dir():
        raise ConfigError(f"data = {config.data} does not exist: run takeover on a node that has its data")
    caller = Caller(os.environ.get("SUDO_USER") or _user(), socket.gethostname())
    with _as_owner(config.data), claim(config.data, node=config.node):
        plan = plan_takeover(config)
        if not plan.others and not plan.has_begun:
            output.warn(f"{config.node} is the only member already: start it", form=form)
            return
        survivors = find_survivors(plan, timeout_s)
        risks = _check(plan, survivors, empty, others_are_off)
        for line in (*_summary(plan, survivors), *risks):
            output.warn(line, form=form)

        def ask_again(fence: set[str] | None = None) -> SurvivorSurvey:
            found = find_survivors(plan, timeout_s, fence=fence)
            if _check(plan, found, empty, others_are_off) != risks:
                error = ConfigError("the set of nodes that answer has changed, so this node has not taken over")
                error.advice = "repeat the command" + ("" if plan.has_begun else ", or start this node again")
                raise error
            return found

        if not yes:
            output.confirm(f"Continue the cluster {config.cluster} with only {config.node}?")
            survivors = ask_again()  # the question may have stood for hours
        answering = {copy.node for copy in survivors.copies}
        try:
            while copies := better_copies(plan, ask_again(fence=answering).copies):
                catch_up(plan, copies)
                plan = plan_takeover(config)  # the new entries may change members and routes
        except LanyingError as error:
            error.message = error.message.removesuffix(UNCHANGED) + "; survivors stay fenced until this node runs"
            raise
        era = take_over(plan, caller)
    if output.is_table(form):
        output.echo(f"{config.node} has taken over, in era {era:08x}. Start it now: only then do the others stop")
        return
    for log in plan.logs:
        row = {"log": log.name, "node": config.node, "era": f"{era:08x}", "removed": list(plan.others)}
        ends = {"last_seq": log.machine.last_seq, "last_timestamp": log.machine.last_timestamp}
        output.print_json({**row, **ends, "empty": log.is_lacking})


def _check(plan: TakeoverPlan, survivors: SurvivorSurvey, empty: Sequence[str], others_are_off: bool) -> list[str]:
    """Raises if this node must not take over. Returns what is at risk."""
    if not plan.others:  # an interrupted command has changed all logs
        return []
    check_no_quorum(plan, survivors)
    risks = [f"{node} has begun a takeover too: if it runs, the cluster splits" for node in rivals(plan, survivors)]
    copies = survivors.copies
    check_survivors(plan, copies, empty)
    if majorities := {log.name: nodes for log in plan.logs if (nodes := unaccounted_majority(plan, log, copies))}:
        names = ", ".join(sorted({node for nodes in majorities.values() for node in nodes}))
        risks += [
            f"{names} did not answer, and are a majority in {', '.join(majorities)}: what only they have acknowledged"
            " is lost",
            "nothing can fence them while they are cut off from this node: if they run, or return that way, they take"
            " writes and call webhooks too",
        ]
    if risks and not others_are_off:
        error = ConfigError("; ".join(risks))
        error.advice = "start any that have survived. Make sure that the rest are off, and add --others-are-off"
        raise error
    if unfenced := ", ".join(sorted({copy.node for copy in copies if copy.first_entry is None})):
        risks.append(
            f"{unfenced} can't be fenced: if the lost nodes return before this node starts, what they acknowledge"
            " together is lost"
        )
    return risks or ["no acknowledged message is lost: at least half of the voters answer, and will be fenced"]


def _summary(plan: TakeoverPlan, survivors: SurvivorSurvey) -> Iterator[str]:
    better = better_copies(plan, survivors.copies)
    for log in plan.logs:
        if log.is_lacking:
            yield f"log {log.name} begins empty"
        elif log.name in better:
            yield f"log {log.name} gets its end from {better[log.name].node}, which has more"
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
    """Makes root act as the owner of ``data`` for the block, or the node could not open the files that this command
    creates.
    """
    owner, user, group = data.stat(), os.geteuid(), os.getegid()
    if user == 0:
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(user)
        os.setegid(group)
