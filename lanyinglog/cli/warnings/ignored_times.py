"""Warns that the times in the input of ``publish --json`` are not stored."""

from __future__ import annotations

import click

from lanyinglog.cli.terminal.output import warn

_WARNING = "time and timestamp are ignored, because the log sets its own: keep a time in the payload or a header"


def warn_once() -> None:
    """Prints the warning, unless this command has done so already."""
    context = click.get_current_context()
    if __name__ not in context.meta:
        context.meta[__name__] = True
        warn(_WARNING, form=context.params["form"])
