"""The rows that only the broadcaster writes: each broadcast's progress, each user's outcomes, and their sums."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Self, TypeVar

from lanyinglog.format.notifications import check_id
from lanyinglog.push.broadcasts.learning.hours import Visits
from lanyinglog.push.broadcasts.learning.lift import GroupSums, Lift, lift
from lanyinglog.push.broadcasts.learning.top_share import Rank
from lanyinglog.push.broadcasts.visits import visits_from_row, visits_row
from lanyinglog.push.rows import seconds, text

T = TypeVar("T")

AWAITED_MAX = 8
"""An open counts for the lift if it is of one of the user's last 8 experiments."""


@dataclass(slots=True)
class VariantCounts:
    """The users who were assigned one variant and those who opened it: in all, and in the trial alone."""

    users: int = 0
    opened: int = 0
    trial_users: int = 0
    trial_opened: int = 0

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        return cls(*(int(value[name]) for name in ("users", "opened", "trial_users", "trial_opened")))


@dataclass(slots=True)
class QueuedCounts:
    """The users and devices that the limiter has passed to the senders, up to the time ``at``."""

    users: int = 0
    devices: int = 0
    at: float = 0.0

    def add(self, other: QueuedCounts) -> None:
        self.users += other.users
        self.devices += other.devices
        self.at = max(self.at, other.at)

    @classmethod
    def from_json(cls, value: Mapping[str, Any] | None) -> Self:
        return cls(int(value["users"]), int(value["devices"]), seconds(value["at"])) if value else cls()


@dataclass(slots=True)
class Comparison:
    """The sums of the two groups that a lift compares."""

    learned: GroupSums = field(default_factory=GroupSums)
    held_out: GroupSums = field(default_factory=GroupSums)

    def add(self, is_held_out: bool, change: GroupSums) -> None:
        if is_held_out:
            self.held_out += change
        else:
            self.learned += change

    def lift(self) -> Lift:
        return lift(learned=self.learned, held_out=self.held_out)

    def to_json(self) -> dict[str, Any]:
        return {"learned": self.learned.as_list(), "held_out": self.held_out.as_list()}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        return cls(GroupSums(*map(int, value["learned"])), GroupSums(*map(int, value["held_out"])))


@dataclass(slots=True)
class Survey:
    """What a sample of the audience has shown: all its visits, and the lowest rank of the top share.

    ``by_scores`` says that members have scores. Without any, recent visits take their place.
    """

    everybody: Visits = field(default_factory=Visits)
    cutoff: Rank | None = None
    by_scores: bool = False

    def to_json(self) -> dict[str, Any]:
        return {"everybody": visits_row(self.everybody), "cutoff": self.cutoff, "by_scores": self.by_scores}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        cutoff = _optional(value["cutoff"], lambda rank: (float(rank[0]), float(rank[1])))
        return cls(visits_from_row(value["everybody"]), cutoff, bool(value["by_scores"]))


@dataclass(slots=True)
class BroadcastProgress:
    """How far a broadcast is. It is written in the transaction of each step, so no user is assigned or released twice.

    - ``step``: the number in the message that continues it; a message with another number is stale
    - ``after``: the key of the last member that was read, or None when all are
    - ``members``, ``selected``, ``released``: users who were read, put into waves, and passed to the limiter
    - ``trial_ends``, ``best``: when the variant is chosen, and which it was
    - ``waits_until``: when the next wave is due, if that is what it waits for
    - ``moved``: when it last did something else than wait
    - ``is_scheduled``: whether it has yet to begin, and so is in no inbox
    - ``was_paused``: whether a pause has held the users who are not released yet
    - ``is_drained``: whether the queues were empty after the last wave
    - ``receipts``: their number, by status
    - ``skipped_by``: the number of those that say skipped, by the code of their reason
    - ``queued``: what the senders were given
    """

    variants: list[VariantCounts]
    step: int = 0
    survey: Survey | None = None
    after: str | None = ""
    members: int = 0
    selected: int = 0
    released: int = 0
    trial_ends: float | None = None
    best: int | None = None
    waits_until: float | None = None
    moved: float = 0.0
    is_scheduled: bool = False
    was_paused: bool = False
    is_drained: bool = False
    finished: float | None = None
    receipts: dict[str, int] = field(default_factory=dict)
    comparison: Comparison = field(default_factory=Comparison)
    skipped_by: dict[str, int] = field(default_factory=dict)
    queued: QueuedCounts = field(default_factory=QueuedCounts)

    def to_json(self) -> dict[str, Any]:
        return asdict(self) | {"survey": self.survey and self.survey.to_json(), "comparison": self.comparison.to_json()}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        return cls(
            variants=list(map(VariantCounts.from_json, value["variants"])),
            step=int(value["step"]),
            survey=_optional(value["survey"], Survey.from_json),
            after=_optional(value["after"], text),
            members=int(value["members"]),
            selected=int(value["selected"]),
            released=int(value["released"]),
            trial_ends=_optional(value["trial_ends"], seconds),
            best=_optional(value["best"], range(len(value["variants"])).index),
            waits_until=_optional(value["waits_until"], seconds),
            moved=seconds(value["moved"]),
            is_scheduled=bool(value.get("is_scheduled")),
            was_paused=bool(value.get("was_paused")),
            is_drained=bool(value["is_drained"]),
            finished=_optional(value["finished"], seconds),
            receipts=counts_in(value["receipts"]),
            comparison=Comparison.from_json(value["comparison"]),
            skipped_by=counts_in(value.get("skipped_by", {})),
            queued=QueuedCounts.from_json(value.get("queued")),
        )


def counts_in(value: Mapping[str, Any]) -> dict[str, int]:
    return {text(name): int(count) for name, count in value.items()}


def _optional(value: Any, read: Callable[[Any], T]) -> T | None:
    return None if value is None else read(value)


@dataclass(slots=True)
class UserOutcomes:
    """How many experiments a user was assigned and has opened. ``awaited`` has the variant of those not opened yet."""

    assigned: int = 0
    opened: int = 0
    awaited: dict[str, int] = field(default_factory=dict)

    def assign(self, id: str, variant: int) -> None:
        self.assigned += 1
        self.awaited[id] = variant
        if len(self.awaited) > AWAITED_MAX:
            del self.awaited[min(self.awaited)]

    def open(self, id: str) -> int | None:
        """Counts an open. Returns the user's variant, or None if the open does not count."""
        variant = self.awaited.pop(id, None)
        if variant is not None:
            self.opened += 1
        return variant

    def to_json(self) -> dict[str, Any]:
        return {"assigned": self.assigned, "opened": self.opened, "awaited": self.awaited}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        awaited = {check_id(id): int(variant) for id, variant in value["awaited"].items()}
        return cls(int(value["assigned"]), int(value["opened"]), awaited)
