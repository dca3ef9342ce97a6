"""The commands that tell where messages stand: ``fate`` and ``group jobs``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import click

from lanyinglog.cli.connect import Client, log_option, with_client
from lanyinglog.cli.options import Command, Count, command_here
from lanyinglog.cli.terminal import output
from lanyinglog.errors import ConfigError, LanyingError
from lanyinglog.format.fate import (
    FATES_LIMIT,
    FATES_LIMIT_MAX,
    JOBS_LIMIT,
    JOBS_LIMIT_MAX,
    WHY,
    Fate,
    JobState,
    JobStatus,
)
from lanyinglog.format.routes import MAIN
from lanyinglog.push.webhooks.webhook import GROUP_PREFIX, group_of

_OPEN_STATES = (JobState.WAITING, JobState.RUNNING, JobState.RETRYING)


@click.command(cls=Command)
@click.argument("seq", type=Count(1), required=False)
@click.option("--topic", metavar="FILTER", help="In place of SEQ: the newest messages of this topic or filter.")
@click.option("--key", metavar="KEY", help="With --topic: only messages with this message key.")
@click.option(
    "--limit",
    type=Count(1, FATES_LIMIT_MAX),
    default=FATES_LIMIT,
    metavar="N",
    show_default=True,
    help="With --topic: show at most N messages.",
)
@log_option("The log or part of SEQ, if the cluster has several.")
@with_client()
def fate(seq: int | None, topic: str | None, key: str | None, limit: int, client: Client, form: str) -> None:
    """Tell what became of a message in each consumer group and webhook.

    It may be waiting, running, retrying, dead or finished. Give its SEQ, or its --topic and --key.
    """
    if seq is not None and topic is None and key is None:
        _print_fates([client.fate(seq)], client, form)
        return
    if seq is not None or topic is None:
        raise ConfigError("give either SEQ, or --topic and perhaps --key")
    found = client.fates(topic, key=key, limit=limit)
    _print_fates(found.messages, client, form)
    if not found.complete:
        searched = f"only the newest {found.searched:,} messages of {topic} were searched"
        output.warn(f"{searched}: it is unknown whether older ones match", form=form)
    elif not found.messages:
        output.warn(f"no match among the {found.searched:,} retained messages of {topic}", form=form)
    if not found.messages:
        output.warn(_other_searches(topic, key), form=form)


def _other_searches(topic: str, key: str | None) -> str:
    """Names the commands that find a message which is not in its topic."""
    selection = ["--topic", topic]
    if key:
        selection += ["--key", key]
    return (
        f"a dead letter may outlast its message: {command_here('dlq list', 'GROUP', options=selection)}\n"
        f"  a delayed message is not in its topic yet: {command_here('delayed list', topic)}"
    )


@click.command(name="jobs", cls=Command)
@click.argument("name", metavar="GROUP")
@click.option("--after", type=Count(0), default=0, metavar="SEQ", help="Begin after this seq.")
@click.option(
    "--limit",
    type=Count(1, JOBS_LIMIT_MAX),
    default=JOBS_LIMIT,
    metavar="N",
    show_default=True,
    help="List at most N jobs.",
)
@log_option("The log of GROUP, if several logs have a group of that name.")
@with_client()
def list_jobs(name: str, after: int, limit: int, client: Client, form: str) -> None:
    """List the running and retrying jobs of GROUP, by seq."""
    page = client.group_jobs(name, after=after, limit=limit)
    if not output.is_table(form):
        for job in page.jobs:
            output.print_json(job.as_dict())
    elif page.jobs:
        for job in page.jobs:
            _print_status(f"message {job.seq}", replace(job, trace=None))
    else:
        output.echo(f"{name} has no running or retrying jobs")
    if page.more:
        output.warn(f"there are more jobs: continue with --after {page.jobs[-1].seq}", form=form)


def _print_fates(messages: Sequence[Fate], client: Client, form: str) -> None:
    webhooks: Mapping[str, output.Row] = {}
    if any(_is_open_in_webhook(status) for message in messages for status in message.groups):
        webhooks = _webhook_states(client, form)
    for message in messages:
        open_groups = [status.group for status in message.groups if _is_open_in_webhook(status)]
        concerned = {group: webhooks[group] for group in open_groups if group in webhooks}
        if output.is_table(form):
            _print_fate(message, concerned)
        else:
            _print_as_json(message, concerned)


def _is_open_in_webhook(status: JobStatus) -> bool:
    return status.group.startswith(GROUP_PREFIX) and status.state in _OPEN_STATES


def _webhook_states(client: Client, form: str) -> dict[str, output.Row]:
    """The state of each webhook, by its group. It asks as ``webhook list`` does, and so needs the same rights."""
    try:
        webhooks = client.webhooks.list()
    except LanyingError as error:
        output.warn(f"the state of the webhooks is not shown: {error.message}", form=form)
        return {}
    return {group_of(webhook.name): {"why": webhook.why, "words": webhook.words} for webhook in webhooks}


def _print_as_json(message: Fate, webhooks: Mapping[str, output.Row]) -> None:
    row = message.as_dict()
    for status in row["groups"]:
        if status["group"] in webhooks:
            status["webhook"] = webhooks[status["group"]]
    output.print_json(row)


def _print_fate(message: Fate, webhooks: Mapping[str, output.Row]) -> None:
    output.echo(_heading(message))
    if not message.retained:
        output.echo("  the log no longer has it, so its fate is unknown in groups that are not listed")
    elif not message.groups:
        output.echo("  no group or webhook has a filter that matches it")
    for status in message.groups:
        _print_status(f"  {status.group}", status)
        if status.group in webhooks:
            output.echo(f"    webhook: {webhooks[status.group]['words']}")


def _print_status(label: str, status: JobStatus) -> None:
    output.echo(f"{label}: {status.state} ({_meaning(status)})")
    for line in (*_whereabouts(status), *_history(status)):
        output.echo(f"    {line}")


def _heading(message: Fate) -> str:
    parts = [f"message {message.seq}"]
    if message.log != MAIN:
        parts.append(f"log {message.log}")
    if message.topic is not None:
        parts.append(f"topic {message.topic}")
    if message.key is not None:
        parts.append(f"key {message.key}")
    if message.timestamp is not None:
        parts.append(f"stored {_time(message.timestamp)}")
    return ", ".join(parts)


def _meaning(status: JobStatus) -> str:
    if status.why not in WHY:  # the node is newer
        return status.why
    _, meaning = WHY[status.why]
    return meaning


def _whereabouts(status: JobStatus) -> Iterator[str]:
    if status.waits_for is not None:
        yield f"waits for message {status.waits_for}"
    if status.worker is not None:
        worker = f"worker {status.worker[:8]}"
        if status.host or status.address:
            worker += f" at {status.host or status.address}"
        if status.process is not None:
            worker += f", process {status.process}"
        yield worker
    if status.started_at is not None:
        yield f"since {_time(status.started_at)}"
    if status.retry_at is not None:
        yield f"next attempt {_time(status.retry_at)}"


def _history(status: JobStatus) -> Iterator[str]:
    if status.letter is not None:
        yield f"dead letter: {status.letter}"
    if status.redrives:
        yield f"redrives: {status.redrives}"
    if status.failures:
        yield f"failures: {status.failures}"
    if status.failed_at is not None:
        yield f"last failure: {_time(status.failed_at)}"
    if status.reason:
        yield f"reason: {status.reason}"
    elif status.reason is None and status.failed_at is not None:
        yield f"reason: hidden without the right to read $dead.{status.group}"
    elif status.reason is None and status.failures:
        yield "reason: unknown"
    for frame in (status.trace or "").splitlines():
        yield f"  {frame}"


def _time(timestamp: int) -> str:
    return output.local_second(timestamp / 1e9)
