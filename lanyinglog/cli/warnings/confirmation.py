"""Asks about a probable mistake, without ever stopping a script.

A command that a release has run without a question must use this module, and not `output.confirm`: scripts give it no
``--yes``. Under ``ssh -t`` a script looks like a person, so the question has a time limit.
"""

from __future__ import annotations

import os
import select
import sys
from contextlib import suppress

import click

from lanyinglog.cli.terminal import output
from lanyinglog.text.escaping import visible

ANSWER_S = 15


def confirm_or_warn(concern: str, *, form: str) -> None:
    """Asks whether to go on despite ``concern``, and aborts at any answer but yes. Without an answer it only warns."""
    if not is_confirmed(concern):
        output.warn(concern, form=form)


def is_confirmed(concern: str) -> bool:
    """Whether a person has answered yes to ``concern``; false if nobody answers. Any other answer aborts."""
    if not _may_have_person():
        return False
    question = f"{concern[0].upper()}{concern[1:]}. Without an answer, this goes on in {ANSWER_S} s. Go on? [y/n]: "
    _show(visible(question))
    if not select.select([sys.stdin], [], [], ANSWER_S)[0]:
        from lanyinglog.cli.terminal.keyboard import discard_unfinished_line

        _show("\n")
        if discard_unfinished_line():  # a person is there, and has not said yes
            raise click.Abort
        return False
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise click.Abort
    return True


def _show(text: str) -> None:
    """Writes to the terminal whose answer is awaited. Standard error may go to a file, or wait in a pipe's buffer."""
    if not sys.stderr.isatty() and not select.select([sys.stdin], [], [], 0)[0]:
        with suppress(OSError):  # it was opened only for reading
            os.write(sys.stdin.fileno(), text.encode(sys.stdin.encoding, "replace"))
            return
    click.echo(text, nl=False, err=True)


def _may_have_person() -> bool:
    # Windows can't wait for a console with a time limit by `select`.
    if sys.platform == "win32" or not sys.stdin.isatty():
        return False
    from lanyinglog.cli.terminal.keyboard import is_in_background, typed_ahead_bytes

    if is_in_background():
        return False
    if (ahead := typed_ahead_bytes()) is None:
        return True
    # Input that is too long for an answer is the rest of a script, which its shell must get.
    return 0 < ahead <= len("yes\n")
