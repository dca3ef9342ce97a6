"""What users are shown of a broadcast: its state, its counts and its lift, and why a member is not woken yet."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from msgspec import structs

from lanyinglog.format.notifications import Notification, created_at
from lanyinglog.push.broadcasts.assignment import AudienceMember
from lanyinglog.push.broadcasts.learning.experiment import is_held_out
from lanyinglog.push.broadcasts.learning.lift import Lift
from lanyinglog.push.broadcasts.progress import BroadcastProgress, Comparison, VariantCounts
from lanyinglog.push.broadcasts.steps import BroadcastRun
from lanyinglog.push.broadcasts.texts import BroadcastTexts, Languages
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.explanations import QUEUED
from lanyinglog.push.notifications.history import Step
from lanyinglog.push.notifications.quiet_hours import local_time
from lanyinglog.push.notifications.receipts import ReceiptStatus
from lanyinglog.push.notifications.rules import HELD, zone_of
from lanyinglog.push.reasons import OTHER


class BroadcastState(StrEnum):
    QUEUED = "queued"
    SCHEDULED = "scheduled"
    SENDING = "sending"
    TRIAL = "trial"
    WAITING = "waiting"
    PAUSED = "paused"
    DONE = "done"
    CANCELLED = "cancelled"


_WAITING_STATES = (BroadcastState.SCHEDULED, BroadcastState.TRIAL, BroadcastState.WAITING)


@dataclass(frozen=True, slots=True)
class LiftReport:
    """A `Lift`, and the counts behind it. In a sum over broadcasts, a user counts once for each."""

    lift: Lift
    users: int
    opened: int
    held_out_users: int
    held_out_opened: int

    @classmethod
    def of(cls, comparison: Comparison, *, is_comparable: bool = True) -> LiftReport:
        learned, held_out = comparison.learned, comparison.held_out
        lift = comparison.lift() if is_comparable else Lift()
        return cls(lift, learned.assigned, learned.opens, held_out.assigned, held_out.opens)

    @property
    def verdict(self) -> str:
        """``better``, ``worse`` or ``not known yet``."""
        return self.lift.verdict.value

    def __str__(self) -> str:
        return str(self.lift)

    def to_json(self) -> dict[str, Any]:
        counts = asdict(self)
        return {"verdict": self.verdict, **counts.pop("lift"), **counts}


@dataclass(frozen=True, slots=True)
class VariantReport:
    """The counts of users and opens of one variant. Only the trial's counts compare variants fairly, since the best one
    is also sent later.

    A variant from a ``template`` has ``titles`` by language, and its ``title`` is that of the default language.
    """

    title: str
    users: int
    opened: int
    trial_users: int
    trial_opened: int
    template: str | None = None
    titles: dict[str, str] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class BroadcastInfo:
    """A broadcast's progress and results, as `Broadcasts.info` returns them."""

    id: str
    """The broadcast's id."""
    audience: str
    """The name of its audience, or ``*`` for all users."""
    category: str | None
    """Its category, or None."""
    best_time: bool
    """Whether it wakes each user in the hour in which they usually visit."""
    top: float | None
    """The share of the audience that it wakes, such as 0.5, or None for all."""
    state: BroadcastState
    """One of ``queued``, ``scheduled``, ``sending``, ``trial``, ``waiting``, ``paused``, ``done`` and ``cancelled``."""
    created: float
    """When it was created, in seconds since the epoch. For a scheduled one, this is ``at``, to the second."""
    waits_until: float | None
    """When it continues, in seconds since the epoch. It is None unless the state is ``scheduled``, ``trial`` or
    ``waiting``.
    """
    finished: float | None
    """When it finished, in seconds since the epoch, or None until then."""
    members: int | None
    """The number of members of the audience. It is None until all are read."""
    selected: int
    """The number of members in the top share, or of all if there is no ``top``."""
    released: int
    """The number of users who were passed to the rules, and from there to the senders."""
    sent: int
    """The number of ``sent`` receipts: a provider has accepted the notification for a device."""
    failed: int
    """The number of ``failed`` receipts."""
    skipped: int
    """The number of ``skipped`` receipts. ``skipped_by`` has their reasons."""
    expired: int
    """The number of ``expired`` receipts: the TTL ran out first."""
    delivered: int
    """The number of ``delivered`` receipts, which apps report when a device has received it."""
    opened: int
    """The number of ``opened`` receipts, which apps report when the user has clicked it."""
    variants: tuple[VariantReport, ...]
    """The title and the counts of each variant."""
    best: int | None
    """The index of the variant that the trial chose, or None."""
    lift: LiftReport | None
    """The comparison with the users who were held out. It is None unless there are variants or ``best_time``."""
    at: float | None = None
    """The time for which it was scheduled, in seconds since the epoch, or None."""
    content: tuple[Notification, ...] = field(default=(), repr=False, compare=False)
    """The notification of each variant, as it was given."""
    waiting: int = 0
    """The number of released users, or of their devices, that have no receipt yet.

    They wait in quiet hours, in a queue, or for a retry.
    """
    skipped_by: dict[str, int] = field(default_factory=dict, hash=False)
    """The number of ``skipped`` receipts, by the code of the reason."""
    texts: tuple[Languages, ...] = field(default=(), repr=False, compare=False)
    """The ``title``, ``body`` and ``actions`` that each variant takes from its template, by language.

    They are those of the moment at which the broadcast began, and until then those of the current template.
    """

    @classmethod
    def of(cls, run: BroadcastRun, texts: BroadcastTexts | None = None) -> BroadcastInfo:
        broadcast, progress, state = run.broadcast, run.progress, state_of(run)
        receipts = {status.value: progress.receipts.get(status, 0) for status in ReceiptStatus}
        counts = progress.variants if broadcast.has_trial else [VariantCounts(progress.released, receipts["opened"])]
        # With best hours the two groups are woken at different times, so a part of one is not like a part of the other.
        is_comparable = state is BroadcastState.DONE or not broadcast.best_time
        if texts is None or len(texts.variants) != len(broadcast.variants):
            texts = BroadcastTexts([{} for _ in broadcast.variants])
        return cls(
            id=run.id,
            audience=broadcast.audience,
            category=broadcast.category,
            best_time=broadcast.best_time,
            top=broadcast.top,
            state=state,
            created=created_at(run.id),
            waits_until=progress.waits_until if state in _WAITING_STATES else None,
            finished=progress.finished,
            members=progress.members if progress.after is None else None,
            selected=progress.selected,
            released=progress.released,
            **receipts,
            variants=tuple(
                _report_of(variant, languages, its_counts)
                for variant, languages, its_counts in zip(broadcast.variants, texts.variants, counts, strict=True)
            ),
            best=progress.best,
            lift=LiftReport.of(progress.comparison, is_comparable=is_comparable) if broadcast.is_experiment else None,
            at=broadcast.at,
            content=broadcast.variants,
            waiting=0 if run.is_cancelled else _waiting(progress),
            skipped_by=_skipped_by(progress),
            texts=tuple(texts.variants),
        )

    def to_json(self) -> dict[str, Any]:
        """Returns the fields as a dict for JSON, without ``content`` and ``texts``."""
        variants = [asdict(variant) for variant in self.variants]
        fields = asdict(replace(self, content=(), texts=()))
        del fields["content"], fields["texts"]  # they are large, and not for everybody who may watch the counts
        return fields | {
            "state": self.state.value,
            "variants": variants,
            "lift": self.lift and self.lift.to_json(),
        }


def _waiting(progress: BroadcastProgress) -> int:
    """Counts the released users, or their devices, that have no final receipt yet. Each member ends with one receipt,
    or once queued, with one for each device.
    """
    left_out, queued = progress.members - progress.selected, progress.queued
    ended = sum(progress.receipts.get(status, 0) for status in ("sent", "failed", "skipped", "expired"))
    return max(0, left_out + progress.released - queued.users + queued.devices - ended)


def _skipped_by(progress: BroadcastProgress) -> dict[str, int]:
    """Returns the number of skipped receipts for each reason, the most frequent first. What an earlier release has
    counted is under `OTHER`.
    """
    counts = Counter(progress.skipped_by)
    counts[OTHER] += progress.receipts.get(ReceiptStatus.SKIPPED, 0) - counts.total()
    return dict((+counts).most_common())


def with_counts(run: BroadcastRun, steps: Sequence[Step]) -> list[Step]:
    """Returns a user's ``steps`` in order, completed with what the broadcast's counts and its cancellation imply.
    Senders record only failures by user.
    """
    steps = sorted(steps, key=lambda step: step.at)
    if run.is_cancelled and steps and steps[-1].status == HELD:
        return [*steps, Step(steps[-1].at, ReceiptStatus.SKIPPED, "the broadcast was cancelled")]
    return [_after_queueing(run, step, is_last=step is steps[-1]) if step.status == QUEUED else step for step in steps]


def _after_queueing(run: BroadcastRun, step: Step, *, is_last: bool) -> Step:
    receipts, queued = run.progress.receipts, run.progress.queued
    if step.at <= round(queued.at, 3) and receipts.get(ReceiptStatus.SENT) == queued.devices:
        return step._replace(status=ReceiptStatus.SENT)
    if is_last and run.is_cancelled:
        return step._replace(reason=f"{step.reason}, unless the broadcast was cancelled first")
    if is_last and (expired := receipts.get(ReceiptStatus.EXPIRED)):
        return step._replace(reason=f"{step.reason}, unless it is among the {expired:,} that have expired")
    return step


def state_of(run: BroadcastRun) -> BroadcastState:
    progress = run.progress
    if run.is_cancelled:
        return BroadcastState.CANCELLED
    if progress.finished is not None:
        return BroadcastState.DONE
    if run.is_paused:
        return BroadcastState.PAUSED
    if not progress.step:
        return BroadcastState.QUEUED
    if progress.is_scheduled:
        return BroadcastState.SCHEDULED
    if progress.waits_until is None:
        return BroadcastState.SENDING
    return BroadcastState.TRIAL if run.broadcast.has_trial and progress.best is None else BroadcastState.WAITING


def step_before_release(run: BroadcastRun, member: AudienceMember, category: Category | None, now: float) -> Step:
    """Returns a step that explains why the limiter has decided nothing for ``member``. Nothing is stored by user, so
    the assignment is repeated.
    """
    began, state = created_at(run.id), state_of(run)
    assigner = run.assigner(category, began)
    slot = assigner.slot_of(member)
    is_surveyed = run.progress.survey is not None or not run.broadcast.needs_survey
    if run.broadcast.at is not None and state is BroadcastState.SCHEDULED:
        zone = zone_of(member.preferences, category)
        return Step(now, HELD, f"until {local_time(run.broadcast.at, zone):%Y-%m-%d %H:%M} in {zone}, as scheduled")
    if is_surveyed and slot is None:
        return Step(began, ReceiptStatus.SKIPPED, assigner.why_left_out(member))
    if state is BroadcastState.CANCELLED:
        return Step(now, ReceiptStatus.SKIPPED, "the broadcast was cancelled")
    if state is BroadcastState.DONE:
        cause = "was not selected" if run.broadcast.top else "had not joined yet"
        reason = f"no decision is kept: the user had no device or {cause}, or has had many broadcasts since"
        return Step(began, ReceiptStatus.SKIPPED, reason)
    if state is BroadcastState.PAUSED:
        return Step(now, HELD, "while the broadcast is paused")
    if is_surveyed and slot is not None and slot.due > now:
        zone, whose = zone_of(member.preferences, category), "audience" if is_held_out(member.user) else "user"
        return Step(now, HELD, f"until {local_time(slot.due, zone):%H:%M}: the {whose}'s best hour in {zone}")
    if is_surveyed and slot is not None and slot.after_trial and run.progress.best is None:
        return Step(now, HELD, "until the trial has chosen a variant")
    return Step(now, HELD, "until the broadcast reaches the user")


def _report_of(variant: Notification, languages: Languages, counts: VariantCounts) -> VariantReport:
    titles = {language: texts["title"] for language, texts in languages.items()}
    title = next(iter(titles.values()), _title_of(variant))
    return VariantReport(title, **structs.asdict(counts), template=variant.template, titles=titles)


def _title_of(variant: Notification) -> str:
    return variant.title or ("silent" if variant.silent else f"template {variant.template}")
