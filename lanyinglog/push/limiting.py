"""`LimiterRound`: one transaction of the limiter, as a pure function of its messages, the rows and the time.

The limiter takes broadcasts, and notifications whose category has a cap. It is the only writer of each user's counts,
and commits a count together with its send job. So caps are exact, whatever crashes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec import structs

from lanyinglog.push import names
from lanyinglog.push.broadcasts.broadcast import broadcaster_message
from lanyinglog.push.broadcasts.progress import QueuedCounts
from lanyinglog.push.notifications import rules
from lanyinglog.push.notifications.categories import Category, category_in
from lanyinglog.push.notifications.explanations import queued_step
from lanyinglog.push.notifications.history import CapCounts, Step, counts_of, put_steps
from lanyinglog.push.notifications.inbox import index_of
from lanyinglog.push.notifications.profiles import Profile, shared_profile_of
from lanyinglog.push.notifications.reads import LoggedMessage, RowKeys, RowsByTable
from lanyinglog.push.notifications.receipts import Receipt, ReceiptStatus
from lanyinglog.push.notifications.rendering import Rendering
from lanyinglog.push.notifications.rules import Objection
from lanyinglog.push.notifications.send_jobs import SendJob, Target, add_send_jobs
from lanyinglog.push.notifications.wakes import Wake, wake_users
from lanyinglog.push.notifications.withdrawals import report_timer
from lanyinglog.push.rows import MALFORMED, flaw_of, parse_object
from lanyinglog.push.transaction import FULL_BYTES, Changes

USERS_PER_ROUND = 400
USERS_PER_SLICE = 50
"""A slice blocks the pusher's event loop for about 0.05 ms a user, and an urgent notification may wait for it."""
_GROWTH_BYTES = 400
"""One step makes a row of counts grow by less."""


class _LimiterInput(NamedTuple):
    """A parsed message: a ``wake``, a user to ``forget``, or else one with a ``flaw``."""

    message: LoggedMessage
    wake: Wake | None = None
    forget: str | None = None
    flaw: str | None = None


class LimiterRound:
    """One transaction of the limiter, over as many of the first ``messages`` as a round takes. The caller reads the
    rows `keys`, and passes them to `plan`.
    """

    def __init__(self, messages: Sequence[LoggedMessage]) -> None:
        self.keys = RowKeys()
        self._inputs: list[_LimiterInput] = []
        users = 0
        for message in messages:
            self._inputs.append(parsed := _parse(message))
            if parsed.wake is not None:
                self._add_keys(parsed.wake)
                if (users := users + len(parsed.wake.users)) >= USERS_PER_ROUND:
                    break

    def _add_keys(self, wake: Wake) -> None:
        self.keys.add_rules(wake.notification, broadcast_id=wake.id if wake.broadcast else None)
        if not wake.broadcast:
            self.keys.add_withdrawals(wake.id, wake.users)
        if wake.delayed:  # the other members were read a moment ago, and senders look again anyway
            self.keys.add_members(wake.audience, wake.users)
        keys = self.keys[names.USERS_TABLE]
        keys.update(map(names.profile_key, wake.users), map(names.counts_key, wake.users))
        if wake.may_be_outdated:
            keys.update(map(names.index_key, wake.users))

    def plan(self, rows: RowsByTable, changes: Changes, now: float) -> int:
        """Plans the first messages, as many as fit into one transaction. Returns their number."""
        return max(self.plan_in_slices(rows, changes, now))

    def plan_in_slices(self, rows: RowsByTable, changes: Changes, now: float) -> Iterator[int]:
        """Plans the first messages as `plan` does, and yields after each slice how many are planned so far, so that the
        caller can pause.
        """
        limiter, done, users = _Limiter(rows, changes, now), 0, 0
        for message, wake, forget, flaw in self._inputs:
            if done and limiter.is_full:
                break
            done += 1
            if wake is not None:
                limiter.wake(wake)
                if (users := users + len(wake.users)) >= USERS_PER_SLICE:
                    users = 0
                    yield done
            elif forget is not None:
                limiter.forget(forget)
            else:
                changes.event("message_malformed", topic=message.topic, seq=message.seq, reason=flaw)
        limiter.finish()
        yield done


def _parse(message: LoggedMessage) -> _LimiterInput:
    try:
        fields = parse_object(message.payload)
        wake = None if "forget" in fields else Wake.from_json(fields)
        if wake is None:
            names.counts_key(fields["forget"])
        if any(names.shard_key(user) != message.key for user in (wake.users if wake else [fields["forget"]])):
            raise ValueError("the message's key is not the shard of its users")
    except MALFORMED as error:
        return _LimiterInput(message, flaw=flaw_of(error))
    return _LimiterInput(message, wake, fields.get("forget"))


class _Limiter:
    """Applies rules and caps to wakes. It collects counts and send jobs until `finish`, so that the users of many
    messages share bulk jobs.
    """

    def __init__(self, rows: RowsByTable, changes: Changes, now: float) -> None:
        self._users, self._setup = rows[names.USERS_TABLE], rows[names.SETUP_TABLE]
        self._members, self._withdrawn = rows[names.MEMBERS_TABLE], rows[names.WITHDRAWN_TABLE]
        self._changes = changes
        self._now = now
        self._counts: dict[str, CapCounts] = {}
        self._sends: dict[tuple[str, int | None, str, str | None, bool], tuple[SendJob, list[Target]]] = {}
        self._renderings: dict[tuple[str, int | None], Rendering] = {}
        self._queued: dict[str, QueuedCounts] = {}  # by broadcast
        self._unwritten_bytes = 0

    @property
    def is_full(self) -> bool:
        return self._changes.bytes + self._unwritten_bytes >= FULL_BYTES

    def forget(self, user: str) -> None:
        self._counts[user] = CapCounts()

    def wake(self, wake: Wake) -> None:
        category = category_in(self._setup, wake.notification.category)
        stopped = rules.is_cancelled(self._setup, wake.id) if wake.broadcast else None
        if wake.broadcast and wake.delayed:
            stopped = stopped or rules.is_replaced(rules.newer_broadcast(self._setup, wake.id))
        if (rendering := self._renderings.get((wake.id, wake.variant))) is None:
            rendering = self._renderings[wake.id, wake.variant] = Rendering(wake.notification, self._setup)
        held: dict[float, list[str]] = {}
        for at, user in enumerate(wake.users):
            if at and self._changes.bytes + self._unwritten_bytes >= 1.5 * FULL_BYTES:
                wake_users(self._changes, structs.replace(wake, users=wake.users[at:]))
                break
            profile = shared_profile_of(self._users.get(names.profile_key(user)))
            objection = stopped or rendering.fails_for(profile) or self._objection(wake, user, profile, category)
            if objection is None:
                self._send(wake, rendering, user, profile)
                continue
            objection.count_in(self._changes)
            if profile.devices:  # a user who has been forgotten must not get a row again
                step = Step(self._now, objection.status, objection.reason, variant=wake.variant)
                self._counts_of(user).add(wake.id, step)
            if objection.status == rules.HELD:
                if objection.until not in held:
                    self._unwritten_bytes += 2 * wake.notification.size + _GROWTH_BYTES
                held.setdefault(objection.until, []).append(user)
            else:
                status, reason = ReceiptStatus(objection.status), objection.reason
                Receipt(wake.id, user, status, self._now, reason, None, None, wake.broadcast, wake.variant).add_to(
                    self._changes
                )
        for until, users in held.items():
            timers = wake_users(self._changes, structs.replace(wake, users=tuple(users)), at=until)
            if not wake.broadcast:
                for user, key in timers.items():
                    report_timer(self._changes, user, wake.id, key, wait_s=until - self._now)

    def _objection(self, wake: Wake, user: str, profile: Profile, category: Category | None) -> Objection | None:
        """Returns the first rule that forbids waking ``user`` now. If none does, it counts the notification against the
        cap, and returns None.
        """
        if objection := rules.is_withdrawn(self._withdrawn, user, wake.id):
            return objection
        if wake.delayed and (objection := rules.has_left(self._members, wake.audience, user)):
            return objection
        if wake.may_be_outdated:
            index = index_of(self._users.get(names.index_key(user)))
            if objection := rules.is_outdated(index, wake.id, wake.notification):
                return objection
        objection = rules.lacks_devices(profile, wake.notification.providers) or rules.objection_to(
            profile.preferences, category, is_broadcast=wake.broadcast, expires_at=wake.expires_at, now=self._now
        )
        if objection is not None or category is None or (cap := rules.cap_of(wake.notification, category)) is None:
            return objection
        if self._counts_of(user).take(category.name, cap, self._now):
            return None
        return rules.skipped(f"the cap of {cap} for {category.name} is reached")

    def _send(self, wake: Wake, rendering: Rendering, user: str, profile: Profile) -> None:
        devices = rules.usable_devices(profile, wake.notification.providers)
        for device in devices:
            language = rendering.language_for(profile, device)
            key = wake.id, wake.variant, device.provider, language, wake.delayed
            if key not in self._sends:
                job = rendering.job(wake, device.provider, language)
                self._sends[key] = job, []
                self._unwritten_bytes += len(job.message().payload) + _GROWTH_BYTES
            self._sends[key][1].append(target := Target.of(user, device))
            self._unwritten_bytes += target.bytes
        self._changes.counts[None, "queued"] += 1
        if wake.broadcast:
            self._queued.setdefault(wake.id, QueuedCounts()).add(QueuedCounts(1, len(devices), self._now))
        self._counts_of(user).add(wake.id, queued_step(self._now, len(devices), wake.note, wake.variant))

    def _counts_of(self, user: str) -> CapCounts:
        self._unwritten_bytes += _GROWTH_BYTES // 2
        if (counts := self._counts.get(user)) is None:
            row = self._users.get(names.counts_key(user))
            counts = self._counts[user] = counts_of(row)
            self._unwritten_bytes += len(row.value) if row else 0
        return counts

    def finish(self) -> None:
        for user, counts in self._counts.items():
            if counts.woken or counts.by_id:
                put_steps(self._changes, names.counts_key(user), counts)
            else:
                self._changes.delete(names.USERS_TABLE, names.counts_key(user))
        for job, targets in self._sends.values():
            add_send_jobs(self._changes, job, targets)
        for id, queued in self._queued.items():
            self._changes.add(
                broadcaster_message("count", id=id, receipts={}, openers=[], queued=structs.asdict(queued))
            )
