"""The steps of a broadcast. Each changes its progress, and adds what must be committed with that to a `Changes`."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from msgspec import structs

from lanyinglog.format.notifications import created_at, user_key
from lanyinglog.format.tables import Row
from lanyinglog.push.audiences import ALL
from lanyinglog.push.broadcasts.assignment import Assigner, AudienceMember, Slot
from lanyinglog.push.broadcasts.broadcast import (
    KEPT_S,
    LIFT_KEY,
    OUTCOMES_TABLE,
    WAVES_TABLE,
    Broadcast,
    broadcaster_message,
    pause_key,
    progress_key,
    setup_keys,
)
from lanyinglog.push.broadcasts.learning import experiment
from lanyinglog.push.broadcasts.learning.lift import GroupSums
from lanyinglog.push.broadcasts.progress import BroadcastProgress, Comparison, Survey, UserOutcomes, VariantCounts
from lanyinglog.push.broadcasts.waves import Wave, put_waves
from lanyinglog.push.names import SETUP_TABLE, broadcast_key, cancel_key, replaced_key
from lanyinglog.push.notifications.categories import Category
from lanyinglog.push.notifications.inbox import InboxEntry, put_for_audience
from lanyinglog.push.notifications.receipts import Receipt, ReceiptStatus
from lanyinglog.push.notifications.templates import Template
from lanyinglog.push.notifications.wakes import Wake, wake_users
from lanyinglog.push.rows import decode_row, parse_row
from lanyinglog.push.timers import set_timer
from lanyinglog.push.transaction import Changes, deletion

RELEASE_USERS = 1_000
"""About this many in one step."""
WAIT_S_MIN, WAIT_S_MAX = 0.5, 30.0


@dataclass(slots=True)
class BroadcastRun:
    """A broadcast, as its rows in the setup table have it."""

    id: str
    broadcast: Broadcast
    progress: BroadcastProgress
    is_paused: bool = False
    is_cancelled: bool = False

    @classmethod
    def new(cls, id: str, broadcast: Broadcast) -> BroadcastRun:
        return cls(id, broadcast, BroadcastProgress([VariantCounts() for _ in broadcast.variants]))

    @classmethod
    def of(cls, id: str, setup: Mapping[str, Row]) -> BroadcastRun | None:
        """Reads the broadcast ``id`` from rows of the setup table, or returns None if there is none. Its
        ``progress.step`` is 0 until a pusher has started it.
        """
        broadcast = parse_row(setup.get(broadcast_key(id)), Broadcast.from_json)
        if broadcast is None:
            return None
        progress = decode_row(setup.get(progress_key(id)), BroadcastProgress)
        if progress is None or len(progress.variants) != len(broadcast.variants):
            progress = cls.new(id, broadcast).progress
        return cls(id, broadcast, progress, pause_key(id) in setup, cancel_key(id) in setup)

    @property
    def has_begun(self) -> bool:
        return self.progress.step > 0 and not self.progress.is_scheduled

    @property
    def expires_at(self) -> float:
        return created_at(self.id) + self.broadcast.ttl_s

    def save(self, changes: Changes) -> None:
        changes.put(SETUP_TABLE, progress_key(self.id), self.progress)

    def proceed(self, changes: Changes, now: float, *, at: float | None = None) -> None:
        """Saves the progress, with the message for the next step: now, or at the time ``at``."""
        self.progress.step += 1
        message = broadcaster_message("step", id=self.id, step=self.progress.step)
        if at is None:
            self.progress.moved = now
            changes.add(message)
        else:
            set_timer(changes, at, message)
        self.save(changes)

    def wait_for_senders(self, changes: Changes, now: float) -> None:
        """Schedules the next step after a delay, which grows the longer nothing has moved."""
        self.proceed(changes, now, at=now + min(WAIT_S_MAX, max(WAIT_S_MIN, (now - self.progress.moved) / 4)))

    def _store(self, changes: Changes) -> None:
        changes.put(SETUP_TABLE, broadcast_key(self.id), self.broadcast.to_json())
        for key in setup_keys(self.id):
            set_timer(changes, created_at(self.id) + KEPT_S, deletion(SETUP_TABLE, key))

    def schedule(self, changes: Changes, now: float) -> None:
        """Stores the broadcast as scheduled, and sets a timer for its next step at the time in its id."""
        self._store(changes)
        self.progress.is_scheduled, self.progress.waits_until = True, self.broadcast.at
        self.proceed(changes, now, at=created_at(self.id))

    def start(self, changes: Changes, now: float, template: Template | None = None) -> None:
        """Stores the broadcast, puts it into its audience's inbox, and asks for its next step. ``template`` is that of
        the first variant, which inboxes show.
        """
        self._store(changes)
        self.progress.is_scheduled, self.progress.waits_until = False, None
        put_for_audience(changes, self.broadcast.audience, self.id, self.broadcast.variants[0], template)
        self.proceed(changes, now)

    def replace_older(self, changes: Changes, entries: Iterable[InboxEntry], now: float) -> None:
        """Marks the newest older broadcast in ``entries`` with the same collapse key as replaced, if it may still wake
        users.

        It must share its category too, because a user may lack consent to one category and not to another.
        """
        own = self.broadcast.variants[0]
        older = [
            entry
            for entry in entries
            if (entry.notification.collapse, entry.notification.category) == (own.collapse, own.category)
            and entry.id < self.id
        ]
        # The others were marked when their successors began.
        last = max(older, key=lambda entry: entry.id, default=None)
        if last is not None and now < (expires_at := last.created_at + last.notification.ttl_s):
            changes.put(SETUP_TABLE, replaced_key(last.id), {"by": self.id})
            set_timer(changes, expires_at, deletion(SETUP_TABLE, replaced_key(last.id)))

    def assigner(self, category: Category | None, now: float) -> Assigner:
        return Assigner(self.id, self.broadcast, self.progress.survey or Survey(), category, now)

    def assign(
        self, changes: Changes, members: Sequence[AudienceMember], category: Category | None, now: float
    ) -> None:
        """Puts ``members`` into waves. Those who are not in the top share get a receipt instead."""
        assigner, progress = self.assigner(category, now), self.progress
        users_by_slot: defaultdict[Slot, list[str]] = defaultdict(list)
        for member in members:
            if (slot := assigner.slot_of(member)) is None:
                reason = assigner.why_left_out(member)
                Receipt(self.id, member.user, ReceiptStatus.SKIPPED, now, reason, broadcast=True).add_to(changes)
            else:
                users_by_slot[slot].append(member.user)
        put_waves(changes, self.id, users_by_slot, number=progress.selected)
        progress.members += len(members)
        progress.selected += sum(map(len, users_by_slot.values()))

    def due_waves(self, waves: Iterable[Wave], now: float) -> list[Wave]:
        """Of the first ``waves``, those to release in this step. After the TTL all are due, to get their receipts."""
        due, users = [], 0
        for wave in waves:
            is_early = wave.slot.due > now or (wave.slot.after_trial and self.progress.best is None)
            if users >= RELEASE_USERS or (is_early and now < self.expires_at):
                break
            due.append(wave)
            users += len(wave.users)
        return due

    def next_due(self, first: Wave | None, now: float) -> float | None:
        """When there is more to release, now that all members are assigned and no wave is due. None if never.

        The trial's time begins with the first call, so that the last of its users have all of that time too.
        """
        progress = self.progress
        if self.broadcast.has_trial and progress.best is None and now < self.expires_at:
            if progress.trial_ends is None:
                progress.trial_ends = now + self.broadcast.trial
            if now < progress.trial_ends:
                return min(progress.trial_ends, self.expires_at)
            counts = progress.variants
            users, opens = [variant.trial_users for variant in counts], [variant.trial_opened for variant in counts]
            progress.best = experiment.best_variant(users, opens)
        return None if first is None else min(first.slot.due, self.expires_at)

    def release(self, changes: Changes, waves: Sequence[Wave], outcomes: OutcomeRows) -> None:
        """Passes the users of ``waves`` to the limiter, each with a variant."""
        users_by_choice: defaultdict[tuple[int, str | None, bool], list[str]] = defaultdict(list)
        assigned: Counter[bool] = Counter()
        for wave in waves:
            changes.delete(WAVES_TABLE, wave.key)
            self.progress.released += len(wave.users)
            delayed = bool(wave.slot.after_trial or wave.slot.due or self.progress.was_paused)
            if not self.broadcast.is_experiment or wave.slot.opted_out:
                note = "not personalised, as the user chose" if self.broadcast.is_experiment else None
                users_by_choice[0, note, delayed] += wave.users
                continue
            notes = {is_held_out: self._note(wave.slot, is_held_out) for is_held_out in (False, True)}
            for user in wave.users:
                is_held_out, variant = experiment.is_held_out(user), self._choose_variant(user, wave.slot)
                outcomes.assign(user, is_held_out, self.id, variant)
                assigned[is_held_out] += 1
                users_by_choice[variant, notes[is_held_out], delayed].append(user)
        for is_held_out, count in assigned.items():
            self.progress.comparison.add(is_held_out, GroupSums.of_broadcast(count, 0))
        # One leaves `ALL` only by being forgotten, and then has no device. So no stage needs to look at that.
        audience = None if self.broadcast.audience == ALL else self.broadcast.audience
        for (variant, note, delayed), users in users_by_choice.items():
            number = variant if self.broadcast.has_trial else None
            wake = Wake(self.id, self.broadcast.variants[variant], tuple(users), True, number, note, delayed)
            wake_users(changes, structs.replace(wake, audience=audience))
        outcomes.save(changes)

    def _choose_variant(self, user: str, slot: Slot) -> int:
        counts, best = self.progress.variants, self.progress.best if slot.after_trial else None
        variant = experiment.variant_for(self.id, user, variants=len(counts), best=best)
        counts[variant].users += 1
        if self.broadcast.has_trial and not slot.after_trial:
            counts[variant].trial_users += 1
        return variant

    def _note(self, slot: Slot, is_held_out: bool) -> str:
        """Returns the text with which ``why`` explains the choice of a user's variant and hour."""
        if self.broadcast.has_trial and not slot.after_trial:
            return "a random variant, in the trial"
        reasons = []
        if self.broadcast.has_trial:
            reasons.append("a random variant" if is_held_out else "the variant that did best in the trial")
        if slot.due:
            reasons.append("at the audience's best hour" if is_held_out else "at the user's best hour")
        elif self.broadcast.best_time:
            reasons.append("at once, since no visits show a best hour")
        return ("held out: " if is_held_out else "") + ", ".join(reasons)

    def count(self, changes: Changes, receipts: Mapping[str, int], openers: Sequence[str], rows: OutcomeRows) -> None:
        """Adds the numbers of ``receipts`` by status, and the opens of ``openers``, to the progress, and saves it."""
        progress = self.progress
        for status, count in receipts.items():
            progress.receipts[status] = progress.receipts.get(status, 0) + count
        for user in openers if self.broadcast.is_experiment else ():
            is_held_out = experiment.is_held_out(user)
            variant = rows.open(user, is_held_out, self.id)
            if variant is not None and 0 <= variant < len(progress.variants):
                progress.variants[variant].opened += 1
                if self.broadcast.has_trial and experiment.is_in_trial(self.id, user):
                    progress.variants[variant].trial_opened += 1
                progress.comparison.add(is_held_out, GroupSums.of_broadcast(0, 1))
        rows.save(changes)
        self.save(changes)


class OutcomeRows:
    """Some users' rows of the outcomes table, and the sum over all users, which changes with them."""

    def __init__(self, rows: Mapping[str, Row], total: Row | None) -> None:
        self._rows = rows
        self._total = decode_row(total, Comparison) or Comparison()
        self._changed: dict[str, UserOutcomes] = {}
        self._users_by_counts: Counter[tuple[bool, int, int]] = Counter()  # how their number has changed

    def assign(self, user: str, is_held_out: bool, id: str, variant: int) -> None:
        outcomes = self._take(user, is_held_out)
        outcomes.assign(id, variant)
        self._users_by_counts[is_held_out, outcomes.assigned, outcomes.opened] += 1

    def open(self, user: str, is_held_out: bool, id: str) -> int | None:
        """Counts that ``user`` has opened the broadcast ``id``. Returns the user's variant, or None if the open does
        not count.
        """
        if user_key(user) not in self._rows:
            return None
        outcomes = self._take(user, is_held_out)
        variant = outcomes.open(id)
        self._users_by_counts[is_held_out, outcomes.assigned, outcomes.opened] += 1
        return variant

    def _take(self, user: str, is_held_out: bool) -> UserOutcomes:
        key = user_key(user)
        if key not in self._changed:
            self._changed[key] = decode_row(self._rows.get(key), UserOutcomes) or UserOutcomes()
        outcomes = self._changed[key]
        self._users_by_counts[is_held_out, outcomes.assigned, outcomes.opened] -= 1
        return outcomes

    def save(self, changes: Changes) -> None:
        """Writes the changed rows of users and the new sum to ``changes``. Call it only once."""
        for key, outcomes in self._changed.items():
            changes.put(OUTCOMES_TABLE, key, outcomes)
        for (is_held_out, assigned, opened), users in self._users_by_counts.items():
            self._total.add(is_held_out, GroupSums.of_user(assigned, opened) * users)
        if self._changed:
            changes.put(SETUP_TABLE, LIFT_KEY, self._total)
