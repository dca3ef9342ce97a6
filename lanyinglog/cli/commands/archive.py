"""The ``archive`` commands, which run an archiver, describe an archive, and make a backup of any moment in it."""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict
from datetime import datetime
from functools import wraps
from itertools import pairwise
from pathlib import Path
from typing import Any

import click

from lanyinglog.archive.archiver import run_archiver
from lanyinglog.archive.catalog import Folder
from lanyinglog.archive.extraction import Extraction
from lanyinglog.archive.histories import archived_folders
from lanyinglog.archive.layout import NS
from lanyinglog.archive.log_archiver import ArchiveContext
from lanyinglog.archive.object_store import DirectoryStore, ObjectStore
from lanyinglog.archive.replaying import Progress, Rebuilt
from lanyinglog.archive.retrying_store import RetryingStore
from lanyinglog.archive.s3 import BucketStore
from lanyinglog.cli import tls_options
from lanyinglog.cli.local.directory import open_cluster
from lanyinglog.cli.options import (
    Command,
    Seconds,
    cluster_options,
    format_option,
    option,
    parsed_by,
    stacked,
    timeout_option,
)
from lanyinglog.cli.recovery.backup_contents import finish_trim, replay
from lanyinglog.cli.terminal import output
from lanyinglog.cli.terminal.units import spelt_age
from lanyinglog.errors import ConfigError
from lanyinglog.format.archive_report import Schedule
from lanyinglog.format.json_lines import utc_time
from lanyinglog.format.positions import LOG_PATTERN
from lanyinglog.format.routes import MAIN
from lanyinglog.net.address import Address
from lanyinglog.process.log_output import configure_logging
from lanyinglog.process.malloc_arenas import use_one_arena
from lanyinglog.store import backup as store_backup
from lanyinglog.store.backup import DamagedBackup, Manifest
from lanyinglog.text import values

PROGRESS_S = 3.0
OUTAGE_S = 300.0
"""How long a store that has answered may fail before a command that reads it gives up."""
DURATION_S_MAX = 36_525 * 86_400
_END = "end"


def _with_store(function: Callable[..., Any]) -> Any:
    """Adds ARCHIVE and ``--endpoint`` to a command, which gets them as ``store``."""

    @wraps(function)
    def callback(*, archive: str, endpoint: str | None, **rest: Any) -> Any:
        if MAIN in rest.get("skip", ()):
            raise ConfigError("--skip main: every restore needs main, which has the routes and signing keys")
        is_bucket = archive.startswith("s3:")
        if not is_bucket and (not archive or "://" in archive or _is_typed("endpoint")):
            raise ConfigError("the archive must be s3://BUCKET/PATH, or a directory without --endpoint")
        try:
            return function(
                store=BucketStore(archive, endpoint) if is_bucket else DirectoryStore(Path(archive)), **rest
            )
        except DamagedBackup as error:
            output.print_error(error, form=rest.get("form", "auto"))
            return output.PROBLEM_FOUND

    variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]
    endpoint = click.option(
        "--endpoint", envvar=variables, metavar="URL", help="URL of an S3 service other than Amazon's."
    )
    return stacked(click.argument("archive"), endpoint)(callback)


def _is_typed(name: str) -> bool:
    return click.get_current_context().get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE


def _confirm_short_keep(keep: float | None, base_every: float) -> None:
    """Asks if ``keep`` is below an hour and below ``base_every``. 6m is meant as months more often than as minutes."""
    if keep is not None and keep < min(base_every, 3_600):
        kept = f"--keep is {spelt_age(math.ceil(keep))}; six months are 180d"
        output.confirm(f"{kept}. Permanently delete nearly all that precedes the newest base of each archived log?")


def _parse_keep(text: str) -> float:
    """Parses ``--keep`` into seconds.

    It needs a unit, because 30 seconds in place of 30 days would delete the archive.
    """
    if not (seconds := values.parse_duration(text, needs_unit=True)):
        raise ConfigError(f"{text!r:.99} is not a duration with a unit, such as 30d")
    return seconds


_skip_option = click.option("--skip", multiple=True, metavar="LOG", help="Leave out this log. May be repeated.")


@click.group()
def archive() -> None:
    """Archive the logs continuously, and bring back any moment. See docs/archive.md.

    ARCHIVE is a directory, or s3://BUCKET/PATH with the credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    """


@archive.command(cls=Command)
@_with_store
@cluster_options("Local cluster directory, instead of --server.")
@click.option(
    "--keep",
    callback=parsed_by(_parse_keep),
    metavar="DURATION",
    help="Delete data that is needed only to restore older moments.  [keep all]",
)
@click.option(
    "--every", type=Seconds(), default="5s", show_default=True, metavar="DURATION", help="Time between uploads."
)
@click.option(
    "--base-every",
    type=Seconds(),
    default="1d",
    show_default=True,
    metavar="DURATION",
    help="Time between full copies.",
)
@_skip_option
@click.option("--once", is_flag=True, help="Catch up, and exit.")
@click.option("--yes", is_flag=True, help="Do not ask about a --keep that is below an hour and below --base-every.")
@timeout_option(10.0, "With --once, how long to repeat a step that fails.")
@option("--log-format", type=click.Choice(["auto", "text", "json"]), default="auto", help="auto is text on a terminal.")
def run(
    store: ObjectStore,
    servers: tuple[Address, ...],
    directory: Path | None,
    keep: float | None,
    every: float,
    base_every: float,
    skip: tuple[str, ...],
    once: bool,
    yes: bool,
    timeout_s: float,
    log_format: str,
) -> None:
    """Copy all logs to ARCHIVE until SIGTERM or Ctrl-C, including those that are created later.

    It needs admin rights, and keeps no files of its own. Several archivers may write to one archive.
    """
    if max(every, base_every, keep or 0) > DURATION_S_MAX:
        raise ConfigError("--every, --base-every and --keep may be 100 years at most")
    if directory is not None:
        servers = tuple(member.client for member in open_cluster(directory).members)
    tls = tls_options.context()
    configure_logging(log_format)
    context = ArchiveContext(store, Schedule(every, base_every, keep), timeout_s if once else math.inf)
    if not yes:
        _confirm_short_keep(keep, base_every)
    run_archiver(context, servers, tls, skip, once=once)


@archive.command(cls=Command)
@_with_store
@format_option()
def info(store: ObjectStore, form: str) -> int:
    """Show for each log and era the times that can be restored, the gaps, and the size.

    It reads few objects, so only extract finds all damage. Exits with 4 if it finds any.
    """
    rows = []
    with _showing_progress(form) as progress, closing(RetryingStore(store, OUTAGE_S)) as retrying:
        folders = sorted(
            archived_folders(retrying),
            key=lambda folder: (folder.log != MAIN, folder.log, folder.newest.made if folder.newest else 0),
        )
        while folders:  # only one folder's listing is in memory
            progress(f"listing {folders[0].path}")
            rows.append(_described(folders.pop(0)))
    for row in rows:
        if not output.is_table(form):
            output.print_json(row)
            continue
        of = f" of cluster {row['cluster']}" if row["cluster"] else ""  # only a base has the name
        output.echo("log {log}, era {era}{of}: {bytes:,} bytes; bases: {bases}".format(**row, of=of))
        lines = [f"from {row['from']} until {row['until']}" if row["from"] else "no time can be restored"]
        lines += ["gap after {from} and before {until}".format(**gap) for gap in row["gaps"]]
        if row["ahead_s"]:
            lines.append("its timestamps are {ahead_s:,} s ahead: use --until {log}:SEQ".format(**row))
        for line in lines + row["damage"]:
            output.echo(f"  {line}")
    return output.PROBLEM_FOUND if any(row["damage"] for row in rows) else output.OK


def _described(folder: Folder) -> dict[str, Any]:
    periods, last = folder.coverage(), folder.last_known()
    timed = [period for period in periods if period.start <= period.end]
    gaps = [(period.end, following.start) for period, following in pairwise(timed)]
    if timed and periods[-1].last < last:
        gaps.append((timed[-1].end, time.time_ns()))
        # Not if only a new base is ahead, whose entries are still under way.
        if folder.last_uploaded() > periods[-1].last and not folder.damage:
            folder.damage.append(f"entry {periods[-1].last + 1:,} is missing, so its end can't be restored")
    return {
        "log": folder.log,
        "era": folder.era,
        "cluster": folder.newest and folder.newest.cluster,
        "from": utc_time(timed[0].start) if timed else None,
        "until": utc_time(timed[-1].end) if timed else None,
        "gaps": [{"from": utc_time(start), "until": utc_time(end)} for start, end in gaps],
        "after_seq": periods[0].after_seq if periods else None,
        "ahead_s": max((period.ahead // NS for period in periods), default=0),
        "bases": len(folder.bases),
        "bytes": folder.listed_bytes,
        "damage": folder.damage,
    }


@archive.command(cls=Command)
@_with_store
@click.argument("target", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--until",
    multiple=True,
    metavar="TIME|LOG:SEQ|end",
    help="The moment, such as 2027-01-05T14:02:00+08:00 or -10m, or that of a seq. Repeat it to give several logs a seq"
    " and the others a time. With end, each log goes to its own end.  [the last moment of all logs]",
)
@click.option("--era", metavar="ERA", help="Which history, if several cover the moment.")
@_skip_option
@format_option()
def extract(
    store: ObjectStore, target: Path, until: tuple[str, ...], era: str | None, skip: tuple[str, ...], form: str
) -> None:
    """Write a backup of one moment in ARCHIVE to the new directory TARGET, for restore. It needs no cluster.

    Exits with 4, and reports the nearest times that work, if the archive does not cover the moment or is damaged.
    Without --until, it exits with 2 if one log ends before messages of another, and says how many those are.
    """
    to_ends = until == (_END,)
    moment, seqs = _parse_until(() if to_ends else until)
    use_one_arena()  # or the threads that download would each keep the memory of their largest objects
    with (
        _showing_progress(form) as progress,
        closing(RetryingStore(store, OUTAGE_S)) as retrying,
        store_backup.made_whole(target.absolute()) as aside,
    ):
        extraction = Extraction(
            retrying, aside, time=moment, seqs=seqs, era=era, skip=skip, progress=progress, to_ends=to_ends
        )
        logs = extraction.run()
        manifests = [_finish(rebuilt, aside / rebuilt.folder.log, progress) for rebuilt in logs]
        if not logs[0].routes:
            store_backup.move_into(aside, aside / MAIN)
    for warning in extraction.warnings:
        output.warn(warning, form=form)
    for log, manifest in zip(logs, manifests, strict=True):
        row = {**asdict(manifest), "backup": str(target), "era": log.folder.era, "until": utc_time(log.time)}
        if output.is_table(form):
            output.echo("log {log}, era {era}: ends at seq {last_seq:,}, as of {until}; {bytes:,} bytes".format(**row))
        else:
            output.print_json(row)


def _parse_until(texts: Sequence[str]) -> tuple[int | None, dict[str, int]]:
    moment, seqs = None, {}
    for text in texts:
        if text == _END:
            raise ConfigError("--until end is for all logs, so it can't be combined with another --until")
        _refuse_unclear_time(text)
        if found := re.fullmatch(f"(?P<log>{LOG_PATTERN}):(?P<seq>[0-9]{{1,19}})", text):
            seqs[found["log"]] = int(found["seq"])
        elif (moment := values.parse_time(text, now_ns=time.time_ns(), is_local=True)) is None:
            raise ConfigError(f"--until {text!r:.99} is neither a time, such as 2027-01-05T14:02Z or -10m, nor LOG:SEQ")
        elif nanoseconds := re.search(r":[0-9]{2}\.[0-9]{6}([0-9]{1,3})", text):  # as the commands print them
            moment += int(nanoseconds[1].ljust(3, "0")) - moment % 1_000
    if len(seqs) + (moment is not None) < len(texts):
        raise ConfigError("--until takes one time, and one seq for each log")
    return moment, seqs


def _refuse_unclear_time(text: str) -> None:
    with suppress(ValueError, OverflowError, OSError):
        if (local := datetime.fromisoformat(text.strip())).tzinfo is None:
            first, second = (local.replace(fold=fold).astimezone() for fold in (0, 1))
            if first != second:
                raise ConfigError(
                    f"--until {text}: the clocks change, so that local time occurs twice or never. Give"
                    f" {first.isoformat()} or {second.isoformat()}"
                )


def _finish(log: Rebuilt, directory: Path, progress: Progress) -> Manifest:
    progress(f"log {log.folder.log}: checking every entry")
    made = values.as_datetime(log.time).isoformat(timespec="seconds")
    return store_backup.finish(
        directory,
        log.commit,
        source=log.folder.path,
        made=made,
        content=lambda *at: replay(*at).summary,
        trim=finish_trim,
    )


@contextmanager
def _showing_progress(form: str) -> Iterator[Progress]:
    """Yields a function that names the present step. A thread prints it, so that a step that hangs shows too."""
    step, began, ended = "listing the archive", time.monotonic(), threading.Event()

    def progress(text: str) -> None:
        nonlocal step
        step = text

    def show() -> None:
        while form != "json" and not ended.wait(PROGRESS_S):
            output.note(f"lanyinglog: after {time.monotonic() - began:.0f} s: {step}")

    threading.Thread(target=show, daemon=True).start()
    try:
        yield progress
    finally:
        ended.set()
