"""Names the users who are in more rooms than give permissions. A cluster without one has no such finding."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from lanyinglog.diagnostics.checks import Finding
from lanyinglog.format.rooms import ROOMS_OF_USER_MAX, MembershipKey
from lanyinglog.format.tables import RowPage
from lanyinglog.text.escaping import command

USERS_NAMED_MAX = 10

ReadPage = Callable[[str | None], RowPage]
"""Reads the page of the memberships by user that follows a key."""


def check_rooms(read_page: ReadPage, timeout_s: float) -> Iterator[Finding]:
    """Counts the rooms of each user, for up to ``timeout_s``. The rows of a user follow each other."""
    deadline = time.monotonic() + timeout_s
    user, count, named = "", 0, 0
    after: str | None = None
    while True:
        page = read_page(after)
        for row in page.rows:
            membership = MembershipKey.parse(row.key.encode())
            if membership is None:
                continue
            if membership.user != user:
                user, count = membership.user, 0
            count += 1
            if count == ROOMS_OF_USER_MAX + 1 and named < USERS_NAMED_MAX:
                named += 1
                yield _too_many(user)
        after = page.after
        if after is None:
            return
        if time.monotonic() >= deadline:
            found = f"the rooms of some users were not counted within {timeout_s:g} s"
            yield Finding("rooms", None, True, found, "to count them all, raise --timeout")
            return


def _too_many(user: str) -> Finding:
    found = f"{user} is in more than {ROOMS_OF_USER_MAX:,} rooms, and the newest give no permissions"
    listing = command("room list", options=("--user", user))
    return Finding("rooms", None, False, found, f"remove the user from rooms that are out of use: {listing}")
