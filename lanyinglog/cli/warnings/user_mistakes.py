"""Finds likely mistakes in the users that ``audience`` and ``room`` are given."""

from __future__ import annotations

import os
from collections.abc import Sequence

from lanyinglog.cli.terminal import output
from lanyinglog.push.spreadsheets import WIDE_SEPARATORS


def confirm_users(users: Sequence[str]) -> None:
    """Asks if one of ``users``, which are given as arguments, looks like several users or like a file."""
    for user in users:
        if _has_separator(user):
            output.confirm(f"Take {user!r} as one user? For several, put spaces between them.")
            return
        if "." in user and os.path.isfile(user):
            output.confirm(f"Take {user!r} as a user? For the users in that file, say --file.")
            return


def _has_separator(user: str) -> bool:
    return any(mark in user for mark in (",", *WIDE_SEPARATORS))
