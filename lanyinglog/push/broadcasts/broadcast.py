"""`Broadcast`: what its sender asked for. Also the names and messages by which clients control the broadcaster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Self

from lanyinglog.errors import BadRequest
from lanyinglog.format.content import JsonBytes
from lanyinglog.format.notifications import FIELDS, TTL_S, Notification, compact_json, notification_id
from lanyinglog.push.audiences import ALL, check_audience
from lanyinglog.push.names import BROADCASTS_TOPIC, broadcast_key, cancel_key
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.quiet_hours import quiet_until
from lanyinglog.push.rows import without_none
from lanyinglog.push.transaction import PushMessage

BROADCASTER_GROUP = "push.broadcaster"
TALLY_GROUP = "push.tally"
WAVES_TABLE = "push.waves"
OUTCOMES_TABLE = "push.outcomes"
LIFT_KEY = "lift"
"""The row of the setup table that sums all broadcasts."""

VARIANTS_MAX = 10
TRIAL_S = 3_600.0
KEPT_S = 90 * 86_400
"""How long a broadcast's report is kept."""

AHEAD_S_MAX = 366 * 86_400
"""How far ahead a broadcast may be scheduled."""
_ID_SPREAD_NS = 999_999_937
"""A prime, so that the timestamps of a coarse clock also have all remainders."""

VARIANT_FIELDS = ("title", "body", "url", "data", "template", "args", "image", "actions")
"""Those in which variants may differ."""
_SHARED_FIELDS = frozenset(FIELDS) - {*VARIANT_FIELDS, "wake_after"}

Variant = str | Mapping[str, Any]
"""A title, or a mapping with ``title`` or ``template``, and any other of `VARIANT_FIELDS`."""


@dataclass(frozen=True, slots=True)
class Broadcast:
    """A request to notify a whole audience, with one or more variants of a notification.

    ``top`` is a share from 0 to 1. ``trial`` is the seconds from the trial's end to the choice of a variant.
    ``audience`` may be `ALL`. ``at`` is the time for which it is scheduled, in seconds since the epoch.
    """

    audience: str
    variants: tuple[Notification, ...]
    best_time: bool = False
    top: float | None = None
    trial: float = TRIAL_S
    at: float | None = None

    def __post_init__(self) -> None:
        if self.audience != ALL:
            check_audience(self.audience)
        if self.at is not None and not (type(self.at) in (int, float) and 0 <= self.at < 9e9):
            hint = ", which looks like milliseconds" if type(self.at) in (int, float) and 1e12 < self.at < 9e12 else ""
            raise BadRequest(f"at must be a date and time, or seconds since the epoch, not {self.at!r:.99}{hint}")
        if not 1 <= len(self.variants) <= VARIANTS_MAX:
            raise BadRequest(f"a broadcast has 1 to {VARIANTS_MAX} variants, not {len(self.variants)}")
        if not isinstance(self.best_time, bool):
            raise BadRequest(f"best_time must be true or false, not {self.best_time!r:.99}")
        if self.top is not None and not (type(self.top) in (int, float) and 0 < self.top <= 1):
            raise BadRequest(f"top is a share above 0 and at most 1, like 0.5, not {self.top!r:.99}")
        if not (type(self.trial) in (int, float) and 0 < self.trial < 1e9):
            raise BadRequest(f"trial must be a positive number of seconds, not {self.trial!r:.99}")
        if self.has_trial and self.trial >= self.ttl_s:
            raise BadRequest(
                f"the ttl of {self.ttl_s:g} s would end during the trial of {self.trial:g} s:"
                " raise the ttl, or shorten the trial"
            )

    @classmethod
    def of(
        cls,
        audience: str,
        variants: Variant | Sequence[Variant],
        *,
        best_time: bool = False,
        top: float | None = None,
        trial: float | None = None,
        at: float | None = None,
        **shared: Any,
    ) -> Self:
        """A broadcast from what a user typed. ``shared`` are fields of `Notification`. Raises `BadRequest`."""
        listed = [variants] if isinstance(variants, str | Mapping) else variants
        if not isinstance(listed, list | tuple):
            raise BadRequest(f"a broadcast needs a title, or a list of variants, not {variants!r:.99}")
        if best_time and shared.get("ttl") is None:
            shared["ttl"] = 2 * TTL_S  # so that every hour of the day can be chosen, even after a trial
        notifications = tuple(_variant(shared, _own_fields(variant)) for variant in listed)
        return cls(audience, notifications, best_time, top, TRIAL_S if trial is None else trial, at)

    @property
    def has_trial(self) -> bool:
        return len(self.variants) > 1

    @property
    def is_experiment(self) -> bool:
        """Whether held-out users are treated differently, so that there is a lift to measure."""
        return self.has_trial or self.best_time

    @property
    def needs_survey(self) -> bool:
        return self.best_time or self.top is not None

    @property
    def category(self) -> str | None:
        return self.variants[0].category

    @property
    def ttl_s(self) -> float:
        return self.variants[0].ttl_s

    def warning(self, category: Category | None, now: float) -> str | None:
        """Returns a warning if the quiet hours of ``category`` leave no time to send the broadcast, or none after its
        trial.
        """
        if category is None or category.quiet is None:
            return None
        begins = self.at or now
        until = quiet_until(int(begins + self.trial * self.has_trial), (category.quiet,), category.zone)
        if until is not None and until < begins + self.ttl_s:
            return None
        return (
            f"its TTL ends within the quiet hours of {category.name}, {category.quiet}, so it wakes nobody in"
            f" {category.zone}{' after its trial' * self.has_trial}: send it at another time, or with a longer TTL"
        )

    def to_json(self) -> dict[str, Any]:
        return {
            "audience": self.audience,
            "variants": [variant.to_json() for variant in self.variants],
            "best_time": self.best_time,
            "top": self.top,
            "trial": self.trial,
            **without_none(all=self.audience == ALL or None, at=self.at),
        }

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        variants = tuple(map(Notification.from_json, value["variants"]))
        trial, at = value.get("trial", TRIAL_S), value.get("at")
        if (value["audience"] == ALL) != (value.get("all") is True):
            raise ValueError(f"a broadcast to all users has both the audience {ALL} and the field all")
        return cls(value["audience"], variants, value.get("best_time", False), value.get("top"), trial, at)

    def message(self) -> PushMessage:
        """Returns the message that starts or schedules the broadcast. Pushers that would ignore ``at`` refuse the type
        ``schedule``.
        """
        return broadcaster_message("start" if self.at is None else "schedule", **self.to_json())

    def id_for(self, timestamp: int) -> str:
        """Returns the id that the broadcast gets if its `message` has ``timestamp``.

        An id is the time from which the TTL counts, and by which inboxes sort and expire. So that of a scheduled
        broadcast is a moment within the second after ``at``, which the timestamp picks.
        """
        if self.at is None or self.at * 1e9 <= timestamp:
            return notification_id(timestamp)
        return notification_id(int(self.at * 1e9) + timestamp % _ID_SPREAD_NS)


def _variant(shared: Mapping[str, Any], own: Mapping[str, Any]) -> Notification:
    """Builds the notification of one variant from the ``shared`` fields and its ``own``. A variant with a title may be
    tried against those with a template, and then needs no shared arguments.
    """
    fields = {**shared, **own}
    if own.get("title") and "args" not in own and fields.get("template") is None:
        fields["args"] = None
    variant = Notification.from_json(fields, strict=True)
    variant._check_new()
    return variant


def _own_fields(variant: object) -> dict[str, Any]:
    if not isinstance(variant, Mapping):
        return {"title": variant}
    for name in variant:
        if name not in VARIANT_FIELDS:
            hint = f". Give {name} as an option of the whole broadcast" if name in _SHARED_FIELDS else ""
            raise BadRequest(f"a variant has no field {name!r:.99}: it has {', '.join(VARIANT_FIELDS)}{hint}")
    return {name: value for name, value in variant.items() if value is not None}


def broadcaster_message(type: str, **fields: object) -> PushMessage:
    message = {"type": type, **fields}
    return PushMessage(BROADCASTS_TOPIC, JsonBytes.of(compact_json(message), message))


def progress_key(id: str) -> str:
    return f"progress.{id}"


def texts_key(id: str) -> str:
    return f"texts.{id}"


def pause_key(id: str) -> str:
    """Returns the key of the setup table's row that pauses the broadcast ``id``. While that row exists, the broadcaster
    releases no wave of it.
    """
    return f"pause.{id}"


def setup_keys(id: str) -> list[str]:
    """The keys of all rows that a broadcast may have in the setup table."""
    return [broadcast_key(id), progress_key(id), texts_key(id), pause_key(id), cancel_key(id)]
