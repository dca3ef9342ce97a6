"""What was decided and reported about a user's last notifications, for `why`; and the counts for caps."""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec import Struct, field

from lanyinglog.format.notifications import check_ids
from lanyinglog.format.tables import Row
from lanyinglog.push.names import USERS_TABLE
from lanyinglog.push.notifications.categories import CAP_MAX, PERIODS_S, Cap
from lanyinglog.push.rows import MALFORMED, Seconds, clip, convert, decode_row
from lanyinglog.push.transaction import Changes

HISTORY_MAX = 20
STEPS_MAX = 100
"""In one row, which so stays below 64 KiB. The newest notification may have all of them."""
CAPPED_CATEGORIES_MAX = 100
DEVICE_DIGITS = 8


class Step(NamedTuple):
    """One event in the life of a notification. ``status`` is a receipt's, or waiting, held, queued or withdrawn.

    ``device`` is the start of a device's id.
    """

    at: Seconds
    status: str
    reason: str | None = None
    provider: str | None = None
    device: str | None = None
    variant: int | None = None

    def to_row(self) -> list[Any]:
        reason, device = self.reason and clip(self.reason), self.device and self.device[:DEVICE_DIGITS]
        values = [round(self.at, 3), self.status, reason, self.provider, device, self.variant]
        while values[-1] is None:
            values.pop()
        return values


class Decisions(Struct, kw_only=True):
    """The steps of each notification. They stay as stored until asked for, since planning only appends."""

    by_id: dict[str, list[list[int | float | str | None]]] = field(default_factory=dict, name="steps")

    def __post_init__(self) -> None:
        check_ids(self.by_id)

    def add(self, id: str, step: Step) -> None:
        if len(steps := self.by_id.setdefault(id, [])) < STEPS_MAX:
            steps.append(step.to_row())

    def trim(self) -> None:
        """Drops the oldest notifications, until the rest fit into a row."""
        while len(self.by_id) > HISTORY_MAX or (len(self.by_id) > 1 and sum(map(len, self.by_id.values())) > STEPS_MAX):
            del self.by_id[min(self.by_id)]

    def steps(self, id: str) -> list[Step]:
        try:
            return convert([values[: len(Step._fields)] for values in self.by_id.get(id, ())], list[Step])
        except MALFORMED:
            return []


class CapCounts(Decisions):
    """The limiter's row of a user: when devices were woken for each category that has a cap, and its own decisions."""

    woken: dict[str, list[Seconds]] = field(default_factory=dict)

    def take(self, category: str, cap: Cap, now: float) -> bool:
        """Counts one more notification of ``category``, unless that would exceed ``cap``. Returns whether it did.

        Times ahead of ``now`` count too: they are from a pusher whose clock is ahead.
        """
        times = self.woken.get(category, [])
        if sum(at > now - cap.period_s for at in times) >= cap.most:
            return False
        # Older times stay for the longest period, in case the cap is changed.
        oldest = now - max(PERIODS_S.values())
        self.woken.pop(category, None)
        self.woken[category] = sorted([*(at for at in times if at > oldest), round(now, 3)])[-CAP_MAX:]
        if len(self.woken) > CAPPED_CATEGORIES_MAX:
            del self.woken[next(iter(self.woken))]
        return True


def put_steps(changes: Changes, key: str, row: Decisions) -> None:
    row.trim()
    changes.put(USERS_TABLE, key, row)


def decisions_of(row: Row | None) -> Decisions:
    return decode_row(row, Decisions) or Decisions()


def counts_of(row: Row | None) -> CapCounts:
    return decode_row(row, CapCounts) or CapCounts()
