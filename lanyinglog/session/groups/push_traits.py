"""Tells the group coordinator which consumer groups are a pusher's, and how they differ from others."""

from __future__ import annotations

from lanyinglog.format.groups import GroupSettings
from lanyinglog.groups.delivery.traits import GroupTraits
from lanyinglog.push.mailings import kind_of_message
from lanyinglog.push.names import PLANNER_GROUP, SEND_PREFIX, WEBHOOK_GROUP_PREFIX


def push_traits(name: str, settings: GroupSettings) -> GroupTraits:
    kind_of = None
    if name == PLANNER_GROUP:
        kind_of = kind_of_message  # so that a login code passes a mailing
    return GroupTraits(
        kind_of=kind_of,
        works_singly=name.startswith(WEBHOOK_GROUP_PREFIX),
        holds_jobs_long=settings.filters[0].startswith(SEND_PREFIX),  # for as long as a provider's rate demands
        has_own_checks=name.startswith(WEBHOOK_GROUP_PREFIX),
    )
