"""The rows that only the broadcaster writes: each broadcast's progress, each user's outcomes, and their sums."""

from __future__ import annotations

from msgspec import Struct, field

from lanyinglog.push.broadcasts.learning.hours import Visits
from lanyinglog.push.broadcasts.learning.lift import GroupSums, Lift, lift
from lanyinglog.push.broadcasts.learning.top_share import Rank
from lanyinglog.push.broadcasts.visits import VisitsRow
from lanyinglog.push.rows import NotificationId, Seconds

AWAITED_MAX = 8
"""An open counts for the lift if it is of one of the user's last 8 experiments."""


class VariantCounts(Struct):
    """The users who were assigned one variant and those who opened it: in all, and in the trial alone."""

    users: int = 0
    opened: int = 0
    trial_users: int = 0
    trial_opened: int = 0


class QueuedCounts(Struct):
    """The users and devices that the limiter has passed to the senders, up to the time ``at``."""

    users: int = 0
    devices: int = 0
    at: Seconds = 0.0

    def add(self, other: QueuedCounts) -> None:
        self.users += other.users
        self.devices += other.devices
        self.at = max(self.at, other.at)


class Comparison(Struct):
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


class Survey(Struct):
    """What a sample of the audience has shown: all its visits, and the lowest rank of the top share.

    ``by_scores`` says that members have scores. Without any, recent visits take their place.
    """

    everybody: VisitsRow = VisitsRow.of(Visits())
    cutoff: Rank | None = None
    by_scores: bool = False


class BroadcastProgress(Struct):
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
    trial_ends: Seconds | None = None
    best: int | None = None
    waits_until: Seconds | None = None
    moved: Seconds = 0.0
    is_scheduled: bool = False
    was_paused: bool = False
    is_drained: bool = False
    finished: Seconds | None = None
    receipts: dict[str, int] = field(default_factory=dict)
    comparison: Comparison = field(default_factory=Comparison)
    skipped_by: dict[str, int] = field(default_factory=dict)
    queued: QueuedCounts = field(default_factory=QueuedCounts)

    def __post_init__(self) -> None:
        if self.best is not None and not 0 <= self.best < len(self.variants):
            raise ValueError(f"there is no variant {self.best}")


class UserOutcomes(Struct):
    """How many experiments a user was assigned and has opened. ``awaited`` has the variant of those not opened yet."""

    assigned: int = 0
    opened: int = 0
    awaited: dict[NotificationId, int] = field(default_factory=dict)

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
