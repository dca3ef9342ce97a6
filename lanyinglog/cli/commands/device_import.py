"""The command ``device import``: it checks a whole list, keeps the devices in a temporary file, and imports them."""

from __future__ import annotations

import io
import json
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import IO, Any

import click

from lanyinglog.cli.connect import Client, with_client
from lanyinglog.cli.options import Command
from lanyinglog.cli.terminal import output
from lanyinglog.errors import BadRequest, ConfigError
from lanyinglog.push.notifications.device_lists import DeviceList
from lanyinglog.push.notifications.explanations import count_of
from lanyinglog.push.notifications.imports import ImportedDevice

SLICE_DEVICES = 5_000
"""The most devices that are in memory at a time."""
PROGRESS_S = 5.0
_SKIPS_SHOWN = 20


class _ImportProgress:
    """Says on standard error how far a step is, every `PROGRESS_S`. With ``--format json`` the lines are JSON."""

    def __init__(self, step: str, form: str, total: int | None = None) -> None:
        self._step, self._form, self._total = step, form, total
        self._began = self._shown = time.monotonic()

    def show(self, done: int) -> None:
        if (now := time.monotonic()) - self._shown < PROGRESS_S or done == self._total:
            return
        self._shown = now
        if self._form == "json":
            sys.stderr.write(json.dumps({"progress": self._step, "devices": done, "total": self._total}) + "\n")
        elif self._total is None:
            output.note(f"{self._step} {done:,} devices")
        else:
            left_s = (now - self._began) * (self._total - done) / done
            output.note(f"{self._step} {done:,} of {self._total:,} devices; about {left_s:.0f} s left")


@click.command(name="import", cls=Command)
@click.argument("file", type=click.File("rb"), metavar="FILE")
@click.option(
    "--provider",
    "providers",
    multiple=True,
    metavar="[CELL=]NAME",
    help="The provider for rows without one, or for rows whose provider is CELL, as in ios=apns.",
)
@click.option("--column", metavar="TITLE", help="The column that has the users.")
@click.option("--token-column", metavar="TITLE", help="The column that has the device tokens.")
@click.option("--keep-first", is_flag=True, help="If a user's rows for one device token differ, use the first row.")
@click.option(
    "--active",
    multiple=True,
    metavar="TITLE=VALUE",
    help="Import only rows with VALUE in the column TITLE. * matches any value.",
)
@click.option("--encoding", metavar="NAME", help="The encoding of FILE, such as gbk.  [UTF-8 or UTF-16]")
@click.option("--skip-invalid", is_flag=True, help="Leave out invalid rows, and device tokens whose rows disagree.")
@click.option("--overwrite", is_flag=True, help="Also import registered devices, taking them from their current users.")
@with_client()
def import_devices(
    file: io.BufferedReader,
    providers: Sequence[str],
    skip_invalid: bool,
    overwrite: bool,
    client: Client,
    form: str,
    **reading: Any,
) -> None:
    """Import devices from FILE, which is CSV with user, provider and token, and optionally zone and language.

    The whole list is checked first. If the import is interrupted, run it again. A FILE of - is standard input.
    """
    skipped = 0

    def on_invalid(line: int, why: str) -> None:
        nonlocal skipped
        if (skipped := skipped + 1) <= _SKIPS_SHOWN:
            output.warn(f"{'skipped ' * skip_invalid}line {line}: {why}", form=form)

    kinds = client.push.providers()
    listed = DeviceList(file, kinds, on_invalid, providers=_renamed(providers, kinds), **reading)
    with tempfile.TemporaryFile("w+", encoding="ascii") as checked:
        try:
            total = _store(listed, checked, _ImportProgress("checked", form)) - len(listed.contested)
        except BadRequest as error:
            raise BadRequest(f"nothing was imported from {file.name}: {error.message}") from None
        if skipped and not skip_invalid:
            refusal = BadRequest(f"nothing was imported from {file.name}: it has {count_of(skipped, 'invalid row')}")
            refusal.advice = "correct the list; --skip-invalid leaves out single rows"
            raise refusal
        for warning in listed.warnings:
            output.warn(warning, form=form)
        imported, known, progress = 0, 0, _ImportProgress("imported", form, total)
        try:
            for devices in _load(checked, without=listed.contested):
                counts = client.push.import_devices(devices, overwrite=overwrite)
                imported, known = imported + counts.imported, known + counts.known
                progress.show(imported + known)
        except KeyboardInterrupt:
            output.warn("interrupted, and some devices may be imported: run it again for the rest", form=form)
            raise
    skipped += len(listed.contested) + listed.left_out.total()
    summary = f"imported {imported:,} devices" + f"; {known:,} were known, and stay as they are" * bool(known)
    summary += f"; skipped {skipped:,} rows" * bool(skipped)
    output.print_result({"imported": imported, "known": known, "skipped": skipped}, summary, form=form)


def _renamed(options: Sequence[str], kinds: Mapping[str, str]) -> dict[str, str]:
    """Returns the provider for each cell of the provider column, from the ``--provider`` options. Raises `ConfigError`
    for one that no pusher has.
    """
    if not kinds:
        error = ConfigError("no pusher has a provider, so the device tokens can't be checked")
        error.advice = "run lanyinglog provider add, and keep a pusher running"
        raise error
    renamed: dict[str, str] = {}
    for cell, _, name in (option.rpartition("=") for option in options):
        if name not in kinds:
            raise ConfigError(f"no pusher has the provider {name!r:.40}; known providers: {', '.join(kinds)}")
        if renamed.setdefault(cell, name) != name:
            raise ConfigError(f"--provider gives the same rows both {renamed[cell]} and {name}")
    return renamed


def _store(devices: Iterable[ImportedDevice], file: IO[str], progress: _ImportProgress) -> int:
    """Writes a line for each slice of ``devices``, and returns their number."""
    rest, count = iter(devices), 0
    try:
        while part := list(islice(rest, SLICE_DEVICES)):
            file.write(json.dumps(part) + "\n")
            progress.show(count := count + len(part))
        file.flush()
    except OSError as error:
        raise ConfigError(f"cannot copy the list to {tempfile.gettempdir()}: {error.strerror}") from None
    return count


def _load(file: IO[str], *, without: set[int]) -> Iterator[list[dict[str, Any]]]:
    """The slices that `_store` has written, except for the addresses whose hashes are ``without``."""
    file.seek(0)
    for line in file:
        devices = map(ImportedDevice._make, json.loads(line))
        if kept := [device.to_json() for device in devices if not (without and hash(device.address) in without)]:
            yield kept
