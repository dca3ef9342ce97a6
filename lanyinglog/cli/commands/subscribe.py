"""The ``subscribe`` command: prints messages as they arrive, as text, JSON or raw payloads.

JSON has ``seq, timestamp, topic, key, headers, payload``; bytes that are not valid UTF-8 appear as ``key_b64`` and
``payload_b64`` instead. Raw output is the payload and a newline. On a terminal, every format escapes control
characters.

``--from`` takes a position in the log or a time:

=================================  ===================================================================
``first``                          the oldest message
``new``                            the next message to be published
``1042``                           the message with that seq
``1042@3f2a91c0``                  the same, if the log has that era (docs/backup.md)
``main:16,quotes:7@91aa02bc``      a position in each log (docs/logs.md)
``-50``                            the last 50 messages
``2026-05-01T12:00:00Z``           the first at or after that time; local time if it has no zone
``-90s`` ``-1h30m`` ``2d ago``     the first at or after that long ago
``1790000000000000000`` or ``ns``  nanoseconds since the epoch: 18 digits or more, or the suffix ``ns``
=================================  ===================================================================
"""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from lanyinglog.cli.connect import Connect, log_option, with_connect
from lanyinglog.cli.messages import (
    message_writer,
    parse_start,
)
from lanyinglog.cli.options import Command, Count, command_here, option, parse_time, warn_if_typed
from lanyinglog.cli.sigterm import ended_by_sigterm
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.stdio import raise_if_reader_gone, wait_until_read
from lanyinglog.errors import ConfigError, Forbidden, LanyingError, Rewound, Trimmed, UnknownGroup, UnknownLog
from lanyinglog.format.batch import Message
from lanyinglog.format.groups import Mode, check_group
from lanyinglog.format.per_log import in_log
from lanyinglog.format.routes import in_words

if TYPE_CHECKING:
    from lanyinglog.client.blocking import Client, Jobs, Subscription
    from lanyinglog.client.consumer.job import Job

_POLL_S = 1.0
_POLLS_BEFORE_NOTICE = 2
_PRINTED_AT_ONCE = 256


def _parse_until(_ctx: click.Context, param: click.Parameter, value: str | None) -> str | int | datetime | None:
    if value is None or value == "last":
        return value
    if re.fullmatch(r"[0-9]{1,19}", value) and 1 <= int(value) < 1 << 63:
        return int(value)
    with suppress(ConfigError):
        return parse_time(value)
    raise click.BadParameter(f"{value!r} is neither last nor a seq, nor a time such as 2026-05-01 or -2h", param=param)


def _check_filters(context: click.Context, param: click.Parameter, value: tuple[str, ...]) -> tuple[str, ...]:
    """Requires a filter unless ``--group`` is given: an existing group has its own."""
    if not value and context.params.get("group") is None:
        raise click.MissingParameter(ctx=context, param=param)
    return value


@click.command(cls=Command)
@click.argument("filters", nargs=-1, metavar="FILTER...", callback=_check_filters)
@option(
    "--from",
    "start",
    metavar="first|new|SEQ|TIME|-N",
    help="Start position; -50 means the last 50 messages.  [default: new; first with --until or --group]",
)
@option(
    "--until",
    callback=_parse_until,
    metavar="last|SEQ|TIME",
    help="End position; last is the newest message at startup. Messages from TIME on are left out.",
)
@option("--count", type=Count(1), help="Exit after this many messages.")
@option(
    "--skip-expired", is_flag=True, help="Leave out the messages that a retention rule has expired, instead of failing."
)
@click.option(
    "--last-seq-file",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help="Write the seq at which --until or --count ended the read to this file, for publish --if-last-seq;"
    " - prints it last.",
)
@option(
    "--group",
    metavar="NAME",
    is_eager=True,  # `_check_filters` looks at it
    help="Join this consumer group. Each message goes to one of its members.",
)
@option(
    "--mode",
    type=click.Choice([mode.value for mode in Mode]),
    help="Delivery mode of a new group.  [default: shared]",
)
@log_option("Read only this log or part, if the filters span several.")
@option("--zone", metavar="NAME", help="Prefer a node in this zone.")
@with_connect(30.0, "Give up after this long without a usable node.", "raw")
def subscribe(
    filters: tuple[str, ...],
    start: str | None,
    until: str | int | datetime | None,
    count: int | None,
    skip_expired: bool,
    last_seq_file: Path | None,
    group: str | None,
    mode: str | None,
    log: str | None,
    zone: str | None,
    connect: Connect,
    form: str,
) -> None:
    """Print the messages of all topics that match a FILTER (orders.*, orders.>, >), in order and without duplicates.

    TIME is ISO 8601, nanoseconds since the epoch, or a relative time such as -5m. If a node fails, the subscription
    continues on another. If the filters span several logs, order holds within each, and --from applies to each.

    With --group, each message is acknowledged once it is printed. If the output is a pipe on Linux, the message is
    acknowledged once it has been read from the pipe. A new group starts at --from, and an existing group needs no
    FILTER.
    """
    position = parse_start(start or ("first" if until or group else "new"), now_ns=time.time_ns())
    write = message_writer(form)
    if group is None and mode is not None:
        raise ConfigError("--mode needs --group")
    if last_seq_file is not None:
        if group is not None or (until is None and count is None):
            raise ConfigError("--last-seq-file needs a read that ends: give --until or --count, and no --group")
        _write(last_seq_file, "")  # so that a read that fails leaves no seq of an earlier one
    if group is not None:
        if until is not None or "start" not in position:
            raise ConfigError("with --group, --from must be first, new, a seq or -N, and --until is not allowed")
        warn_if_typed("skip_expired", "a group always goes on with the messages that remain")
        warn_if_typed("zone", "a group's messages always come from the leader")
        with (
            ended_by_sigterm(),  # printed messages are acknowledged before exiting
            connect(log=log) as client,
        ):
            if start is not None:
                _warn_if_group_exists(client, group, form)
            with client.work(group, list(filters) or None, mode=mode, start=position["start"]) as jobs:
                _print_jobs(jobs, write, count)
        return
    with (
        connect(zone=zone, log=log) as client,
        _advising_on_retention(),
        client.subscribe(list(filters), until=until, skip_expired=skip_expired, **position) as subscription,
    ):
        if last_seq_file is not None and len(subscription.logs) > 1:
            logs = in_words(subscription.logs)
            raise ConfigError(f"--last-seq-file takes the seq of one log, and the filters span {logs}: give --log")
        last = subscription.until
        if last is not None and subscription.next_seq > last + 1 and form != "json":
            output.note(
                f"lanyinglog: nothing to print: --from is seq {subscription.next_seq}, and the end is seq {last}"
            )
        try:
            cut_at = _print_all(_batches(client, subscription, " or ".join(filters)), write, count)
        except KeyboardInterrupt as interrupt:
            if sys.stderr.isatty():
                place = subscription.place_of(*interrupt.args) if interrupt.args else subscription.place
                output.note(f"\nto resume: --from {place}")
            raise
        except Trimmed as error:
            if error.hint is None:  # the command's own start may mean a later message by now
                error.advice = f"to go on with those that remain: --from {subscription.place} --skip-expired"
            raise
        except UnknownLog as removal:
            removal.advice = _after_removal(subscription, log)
            raise
        if last_seq_file is not None:
            _write(last_seq_file, f"{cut_at or subscription.last_seq}\n")


def _write(file: Path, text: str) -> None:
    if str(file) == "-":
        sys.stdout.write(text)
    else:
        file.write_text(text)


@contextmanager
def _advising_on_retention() -> Iterator[None]:
    try:
        yield
    except Trimmed as error:
        if error.hint is not None:
            error.advice = f"to go on at the oldest message: --from {error.hint}; log set raises retention"
        elif error.advice == Trimmed.advice:
            error.advice = "to get those that remain, add --skip-expired"
        raise


def _after_removal(subscription: Subscription, log: str | None) -> str:
    options = "omit --log, and give --from first" if log else f"--from {subscription.place}"
    return f"to go on in the logs that have these topics now: {options}"


def _warn_if_group_exists(client: Client, group: str, form: str) -> None:
    """Warns that ``--from`` is ignored. Not an error: a worker restarts with the command that created its group."""
    try:
        client.ask("group_info", group=check_group(group))
    except UnknownGroup:
        return
    except Forbidden:  # allowed to join the group, but not to inspect it
        output.warn(f"--from is ignored if group {group} already exists", form=form)
        return
    exists = f"--from is ignored: group {group} already exists, and resumes after its acknowledged messages"
    anew = f"To start it elsewhere, first run {command_here('group remove', group)}"
    output.warn(f"{exists}. To read from that position, omit --group. {anew}", form=form)


def _print_jobs(jobs: Jobs, write: Callable[[list[Message]], None], count: int | None) -> None:
    printed = 0
    while printed != count:
        try:
            job = jobs.next_job(_POLL_S)
        except TimeoutError:
            raise_if_reader_gone()
            continue
        _hand_over(job, write)
        printed += 1


def _hand_over(job: Job, write: Callable[[list[Message]], None]) -> None:
    """Prints ``job``, and acknowledges it once it has been read. If that fails, it releases the job and raises.

    A pipe thus holds one job at a time, so a reader with a buffer of its own can't take many at once.
    """
    failure: BaseException | None = None
    with job:  # extends the ack timeout while the reader is busy with the job before
        try:
            write([in_log(Message, job.log)(job.seq, job.timestamp, job.topic, job.key, job.headers, job.payload)])
            wait_until_read()
        except BaseException as error:  # not the job's fault, but the block would fail the job and swallow the error
            job.release()
            failure = error
    if failure is not None:
        raise failure


def _batches(client: Client, subscription: Subscription, filters: str) -> Iterator[list[Message]]:
    """Yields batches of messages. While idle, it checks for a closed pipe, and explains the wait on a terminal."""
    silent, found, interactive = 0, False, sys.stderr.isatty()
    while True:
        try:
            messages = subscription.next_batch(_POLL_S)
        except TimeoutError:
            raise_if_reader_gone()
            silent += 1
            if interactive and not found and silent == _POLLS_BEFORE_NOTICE:
                output.note(_awaited(client, subscription, filters))
            continue
        except Rewound as rewound:
            output.note(f"lanyinglog: {rewound.message}; continuing with message {rewound.shared + 1}")
            continue
        if not messages:
            break
        found = True
        yield messages
    if interactive and not found:
        output.note(f"no messages for {filters} in that range")


def _awaited(client: Client, subscription: Subscription, filters: str) -> str:
    if len(subscription.logs) > 1:
        return f"waiting for messages for {filters} in the logs {in_words(subscription.logs)}. Press Ctrl-C to stop"
    waits = f"waiting for messages for {filters} from seq {subscription.next_seq}"
    with suppress(LanyingError):
        newest = max(row.get("last_seq") or 0 for row in client.log(subscription.logs[0]).status())
        return f"{waits}; the log currently ends at seq {newest}. Press Ctrl-C to stop"
    return waits


def _print_all(
    batches: Iterable[list[Message]], write: Callable[[list[Message]], None], count: int | None
) -> int | None:
    """Prints the batches. If ``count`` ends that, it returns the last seq printed, for the subscription has read on.

    A `KeyboardInterrupt` during a write carries the first seq that may not be printed, and its log.
    """
    for messages in batches:
        if count is not None:
            messages = messages[:count]
            count -= len(messages)
        for at in range(0, len(messages), _PRINTED_AT_ONCE):
            try:
                write(messages[at : at + _PRINTED_AT_ONCE])
            except KeyboardInterrupt:
                raise KeyboardInterrupt(messages[at].seq, messages[at].log) from None
        if count == 0:
            return messages[-1].seq
    return None
