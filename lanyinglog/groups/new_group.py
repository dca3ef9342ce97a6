"""Chooses what a new consumer group gets where its creator has named nothing.

The leader writes these choices into the command, so they hold at every feature level, and existing groups keep theirs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lanyinglog.format.groups import GroupSettings, Mode
from lanyinglog.format.levels import CRASH_LIMIT_SINCE
from lanyinglog.format.owners import Creator
from lanyinglog.machine.default_hold import holds_by_default

CRASHES_MAX = 10
"""A job that crashes its workers stops their other keys too, and no handler gets the chance to reject it."""


def creation_values(
    name: str, options: Mapping[str, Any], start_seq: int, creator: Creator, *, level: int
) -> tuple[object, ...]:
    """The values of the command ``create`` (`machine.groups.encode_change`). Raises `BadRequest` or `BadTopic`."""
    settings = GroupSettings.of(options)
    options = dict(options)
    if "hold" not in options and creator.owner and creator.may_hold:
        options["hold"] = holds_by_default(name, settings.filters, owner="")
    if "max_deliver" not in options and settings.mode is not Mode.SHARED:
        options["max_deliver"] = 0  # later jobs would pass a dead letter, so an outage would break the order
        if level >= CRASH_LIMIT_SINCE:
            return options, start_seq, creator.owner, CRASHES_MAX
    if creator.owner:
        return options, start_seq, creator.owner
    return options, start_seq
