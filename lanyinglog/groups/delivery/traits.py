"""`GroupTraits`: how the groups of a built-in feature differ from those of applications."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from lanyinglog.format.groups import GroupSettings
from lanyinglog.groups.delivery.kind_turns import KindOf


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupTraits:
    kind_of: KindOf | None = None
    """Sorts messages into kinds that take turns. The leader does not interpret the messages of applications."""
    works_singly: bool = False
    """Whether its workers take a key's messages one at a time, even if they don't report their slots."""
    holds_jobs_long: bool = False
    """Whether a job that runs for very long is normal, and so no reason to call the group stuck."""
    has_own_checks: bool = False
    """Whether its feature reports it when all jobs fail, so that the group must not be called stuck for that too."""


ORDINARY = GroupTraits()
TraitsOf = Callable[[str, GroupSettings], GroupTraits]
"""Returns a group's traits, given its name and settings."""


def ordinary(name: str, settings: GroupSettings) -> GroupTraits:
    return ORDINARY
