"""Checks the limits that all clients share, and names the users who hold much of them (`format.owners`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from lanyinglog.diagnostics.checks import Finding
from lanyinglog.text.escaping import command

HELD_PERCENT_MAX = 20
"""Warn when one user holds this much of a limit. The first greedy user is stopped at 45 %, and the second at 22 %."""
FLEET_PERCENT_MAX = 40
"""The same for what grows with the number of devices, because many may share one login. Their share ends at 50 %."""
_OF_FLEETS = ("MQTT sessions", "MQTT subscriptions")
USED_PERCENT_MAX = 80
_NEVER_FULL = ("producers",)
"""The oldest make room for new ones."""


def check_usage(limits: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Reports the users who hold much of a shared limit, and the limits that are nearly used up. ``limits`` are the
    result of the operation ``usage``.
    """
    for limit in limits:
        unit, used, most = limit["limit"], limit["used"], limit["max"]
        percent_max = FLEET_PERCENT_MAX if unit in _OF_FLEETS else HELD_PERCENT_MAX
        large = [holder for holder in limit["users"] if 100 * holder["held"] >= percent_max * most]
        if unit in _NEVER_FULL:
            continue
        for holder in large:
            who = (
                "clients without a token hold"
                if holder["user"] is None
                else f"{holder['user']} of key {holder['key']} holds"
            )
            options = ["--shared", "delete"]
            if holder["user"] is not None:
                options += ["--user", holder["user"]]
            advice = f"if that is abuse, remove it: {command('key free', holder['key'], options=options)}"
            if holder["user"] is not None and "MQTT" not in unit:
                advice += "; a program of your own needs a key of its own, with --backend"
            elif holder["user"] is not None and unit in _OF_FLEETS:
                advice += "; otherwise divide the devices among several users, because one may hold only half"
            yield Finding(
                "shared limits", None, False, f"{who} {holder['held']:,} of the log's {most:,} {unit}", advice
            )
        if not large and 100 * used >= USED_PERCENT_MAX * most:
            advice = f"remove what is not needed; {command('key usage')} shows the users who hold the most"
            yield Finding("shared limits", None, False, f"{used:,} of the log's {most:,} {unit} are used", advice)
