"""`Explanation`: the answer of `why`, put together from a user's rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Self

from lanyinglog.format.notifications import created_at
from lanyinglog.push.notifications.history import HISTORY_MAX, Step
from lanyinglog.push.notifications.quiet_hours import local_time
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.rules import HELD, SEEN
from lanyinglog.push.reasons import coded

WAITING, QUEUED, WITHDRAWN = "waiting", "queued", "withdrawn"
CAP_CHECK = "for the check of its cap"
"""The reason of the step with which the planner passes a notification to the limiter. A decision replaces it."""
CONFIRMED = "confirmed in the app"


@dataclass(frozen=True, slots=True)
class Explanation:
    """What became of the notification ``id`` for ``user``. ``str`` gives one line, with times in ``zone``."""

    user: str
    id: str
    zone: str
    steps: tuple[Step, ...]
    in_inbox: bool
    waits_for: tuple[str, ...] = ()
    """While it is queued: what is wrong with the providers of the devices that have no answer yet."""
    broadcast: bool = False
    """The queued step of a broadcast may stay after it was sent."""

    @classmethod
    def of(
        cls, user: str, id: str, zone: str | None, steps: Iterable[Step], *, in_inbox: bool, broadcast: bool = False
    ) -> Self:
        """Builds an explanation from the planner's and the limiter's ``steps``, which it puts in order.

        A sender's answer comes last among the steps of a millisecond. A report has the time of its message, which
        precedes the first decision while the planner is behind.
        """
        steps = list(steps)
        first_at = min((step.at for step in steps if step.status not in _FROM_APPS), default=0.0)
        in_order = sorted(
            steps, key=lambda step: (max(step.at, first_at), step.device is not None or step.status in _FROM_APPS)
        )
        is_undecided = all(step.status in (WAITING, HELD) for step in in_order)
        in_order = [step for step in in_order if step.reason != CAP_CHECK or (is_undecided and step is in_order[-1])]
        return cls(user, id, zone or "UTC", tuple(in_order), in_inbox, broadcast=broadcast)

    @property
    def summary(self) -> str:
        """The explanation in one line, as ``str`` gives it."""
        return str(self)

    @property
    def is_queued(self) -> bool:
        """Whether a provider's answer for one of the devices is not known."""
        return any(step.status == QUEUED and self._answers < _queued(step) for step in self.steps)

    @property
    def _answers(self) -> int:
        return sum(step.device is not None and step.status not in (*_FROM_APPS, HELD) for step in self.steps)

    def __str__(self) -> str:
        if not self.steps:
            return (
                f"in the inbox; steps are kept only for a user's last {HISTORY_MAX} notifications"
                if self.in_inbox
                else "no record: it is not planned yet, is not for this user, or is too old"
            )
        first, *later = (step for step in self.steps if step.reason != SEEN or step is self.steps[0])
        if first.status == WAITING and [step.reason for step in later] == [CONFIRMED]:
            return f"{CONFIRMED} at {local_time(later[0].at, self.zone):%H:%M}; no device was woken"
        statuses = Counter(step.status for step in self.steps)
        if first.status in (WAITING, HELD) and statuses.keys() - {WAITING, HELD} == {WITHDRAWN}:
            at = next(step.at for step in self.steps if step.status == WITHDRAWN)
            return f"{WITHDRAWN} at {local_time(at, self.zone):%H:%M}; no device was woken"
        phrases = [
            self._phrase(step, statuses[ReceiptStatus.SENT])
            for step in self.steps
            if not (step.status == QUEUED and self._answers >= _queued(step))
            and not (step.status == ReceiptStatus.DELIVERED and statuses[ReceiptStatus.OPENED])
        ]
        return "; ".join(dict.fromkeys([*phrases, *self.waits_for]))

    def _phrase(self, step: Step, sent: int) -> str:
        if self.broadcast and step.device is None and step.status in (QUEUED, ReceiptStatus.SENT):
            verb = "passed on to be sent" if step.status == QUEUED else "sent"
            return f"{verb} to {(step.reason or '').removeprefix('for ')}"
        if step.status == ReceiptStatus.SENT:
            return f"sent to {count_of(sent, 'device')}"
        if step.status == WAITING and step is not self.steps[-1]:
            return f"waited {step.reason}"
        if step.status in (*_FROM_APPS, WITHDRAWN):
            return f"{step.status} {local_time(step.at, self.zone):%H:%M}" + (f", {step.reason}" if step.reason else "")
        if step.status in (WAITING, HELD, QUEUED):
            return f"{step.status} {step.reason}"
        device = f" for {step.provider} device {step.device}" if step.device else ""
        return f"{step.status}{device}: {step.reason}"

    def to_json(self) -> dict[str, Any]:
        return {
            "user": self.user,
            "id": self.id,
            "created": created_at(self.id),
            "summary": str(self),
            "zone": self.zone,
            "in_inbox": self.in_inbox,
            "steps": [step._asdict() | {"coded": coded(step.reason or "")} for step in self.steps],
            "waits_for": list(self.waits_for),
            "coded_waits_for": list(map(coded, self.waits_for)),
            "broadcast": self.broadcast,
        }


_FROM_APPS = (ReceiptStatus.DELIVERED, ReceiptStatus.OPENED)


def count_of(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def queued_step(now: float, devices: int, note: str | None = None, variant: int | None = None) -> Step:
    return Step(now, QUEUED, f"for {count_of(devices, 'device')}" + (f" ({note})" if note else ""), variant=variant)


def _queued(step: Step) -> float:
    """The number of devices in a `queued_step`. Infinite if it has a note, which is always worth showing."""
    words = (step.reason or "").split()
    return int(words[1]) if len(words) == 3 and words[1].isdecimal() else float("inf")
