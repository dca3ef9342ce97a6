"""Finds likely slips in the users that ``audience`` and ``room`` are given."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence

from lanyinglog.push.spreadsheets import WIDE_SEPARATORS


def slips_in_users(users: Sequence[str]) -> Iterator[str]:
    """For users that are given as arguments."""
    if joined := next((user for user in users if any(mark in user for mark in (",", *WIDE_SEPARATORS))), None):
        yield f"{joined!r} is taken as one user: put spaces between several"
    if path := next((user for user in users if "." in user and os.path.isfile(user)), None):
        yield f"{path!r} is taken as a user: for the users in that file, say --file"
