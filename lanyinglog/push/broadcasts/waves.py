"""Waves: rows that list the users of a broadcast who are still to be woken. Their keys sort by when that is.

They are not timers, because the broadcaster releases them only as fast as the senders work, and not during a pause.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from lanyinglog.format.notifications import user_key
from lanyinglog.format.tables import Row
from lanyinglog.push.broadcasts.assignment import Slot
from lanyinglog.push.broadcasts.broadcast import WAVES_TABLE
from lanyinglog.push.rows import MALFORMED, Seconds, decode
from lanyinglog.push.transaction import Changes

WAVE_USERS_MAX = 200
"""So that one wave fits into a transaction, even if each user needs a copy of the largest notification."""


class Wave(NamedTuple):
    key: str
    slot: Slot
    users: Sequence[str]


class _WaveRow(Struct):
    after_trial: bool
    due: Seconds
    opted_out: bool
    users: Annotated[Sequence[str], Meta(max_length=WAVE_USERS_MAX)]


def wave_prefix(id: str) -> str:
    return f"{id}."


def put_waves(changes: Changes, id: str, users_by_slot: Mapping[Slot, Sequence[str]], *, number: int) -> None:
    """Writes the users of each slot to the waves table, in rows of up to `WAVE_USERS_MAX`.

    Each key has its own ``number``, counting up: pass how many users all earlier waves have.
    """
    for slot, users in users_by_slot.items():
        for start in range(0, len(users), WAVE_USERS_MAX):
            key = f"{wave_prefix(id)}{slot.after_trial:d}.{slot.due:011d}.{number:010d}"
            changes.put(WAVES_TABLE, key, _WaveRow(*slot, users[start : start + WAVE_USERS_MAX]))
            number += 1


def wave_of(row: Row) -> Wave:
    """Parses a row of the waves table. A malformed row is a wave without users, so that it is removed."""
    with suppress(*MALFORMED):
        stored = decode(row.value, _WaveRow)
        if all(map(user_key, stored.users)):
            return Wave(row.key, Slot(stored.after_trial, int(stored.due), stored.opted_out), stored.users)
    return Wave(row.key, Slot(), ())
