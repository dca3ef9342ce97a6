"""Finds likely mistakes in the users that ``audience`` and ``room`` are given."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence

from lanyinglog.push.spreadsheets import WIDE_SEPARATORS


def mistakes_in_users(users: Sequence[str]) -> Iterator[str]:
    """Warnings about ``users`` that are given as arguments. Each kind of mistake is named once."""
    joined = [user for user in users if _has_separator(user)]
    if joined:
        yield f"{joined[0]!r} is taken as one user: put spaces between several"
    for user in users:
        if "." in user and os.path.isfile(user):
            yield f"{user!r} is taken as a user: for the users in that file, say --file"
            break


def _has_separator(user: str) -> bool:
    return any(mark in user for mark in (",", *WIDE_SEPARATORS))
