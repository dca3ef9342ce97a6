"""The consumer groups of a log, as replicated state: their settings, and which messages each has settled.

A message is *open* for a group until the group settles it. The leader delivers open messages, and tracks only in memory
which worker has them (`groups.delivery.dispatcher`). This module holds what must survive a leader change:

| | changes when |
|---|---|
| ``done`` | messages are acknowledged, or do not match the group's filters |
| ``failed`` | a message fails, and is scheduled for redelivery |
| ``letters`` | a message is given up, and copied to the group's dead letters |

A failed message is open although it is in ``done``. So a long redelivery delay leaves no gap in ``done``.

An entry that settles messages may be duplicated or late. Settling is a set union, so that is harmless. A group's
``number`` is the index of the entry that created it, which exposes commands meant for an older group of the same name.

A seek opens messages again, and new filters change which messages may be skipped. After either, a late settlement would
not be harmless. So commands name the group's *revision*: the index of the entry that created, moved or last changed it.
Each revision is a new `Group` object, and the leader starts afresh with it, as it does after an election.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import heappop, heappush, heapreplace
from itertools import islice
from typing import Any, NamedTuple

from sortedcontainers import SortedDict

from lanyinglog.errors import BadRequest, Busy, LanyingError, Lost, ProtocolError, UnknownGroup
from lanyinglog.format import codec
from lanyinglog.format.batch import crc32c
from lanyinglog.format.groups import CHANGEABLE, GroupSettings, Mode, check_group
from lanyinglog.format.levels import (
    CRASH_LIMIT_SINCE,
    DISOWNED_GROUPS_SINCE,
    GROUP_CHANGES_SINCE,
    HOLD_SINCE,
    MANY_GAPS_SINCE,
    MISSED_CLEARED_SINCE,
    OWNERS_SINCE,
    REORDERED_SINCE,
    RULES_SINCE,
    SEEK_BACK_SINCE,
    STANDBY_SINCE,
)
from lanyinglog.format.owners import SharedLimit, add_held
from lanyinglog.format.ranges import ENDLESS, RangeSet
from lanyinglog.machine.default_hold import holds_by_default
from lanyinglog.machine.failures import Failure, Failures
from lanyinglog.machine.letter_index import LetterIndex
from lanyinglog.machine.recent_changes import RecentChanges
from lanyinglog.machine.state_part import ApplyContext
from lanyinglog.wire.fields import SEQ_MAX

GROUPS_MAX = 200_000
GAPS_MAX = 16_384
"""A leader stops reading for a group while ``done`` has this many ranges before its read position."""
RANGES_MAX = 1_000_000
"""The most ranges in total. Each dead letter may be a range of its own ahead of the read position."""
FAILED_MAX = 10_000
"""A leader reads no new messages for a group while this many wait for redelivery (backpressure). Those already in
flight may still fail.
"""
LETTERS_MAX = GAPS_MAX
"""Ranges of dead letters. Beyond that a group with ``hold`` delivers nothing, and any other forgets its oldest."""
SETTLED_AT_ONCE_MAX = 16_384
"""Ranges and failed messages of all groups that one entry settles. Each takes some ten bytes, and 35 at most."""
FORMER_MAX = 64
"""How many earlier values of its options a group remembers. The oldest few always stay: programs tend to name those."""
_SEQ = struct.Struct(">Q")
_FAILED = b"\0"
"""Between a group's name and a seq, in the key of a failed message. No name has it."""


@dataclass(slots=True)
class Group:
    """The replicated state of one consumer group. ``acked``, ``dead`` and ``missed`` count messages; missed ones were
    removed by retention before the group settled them.
    """

    settings: GroupSettings
    number: int
    done: RangeSet
    failed: Failures = field(default_factory=Failures)
    letters: RangeSet = field(default_factory=RangeSet)
    paused: bool = False
    acked: int = 0
    dead: int = 0
    missed: int = 0
    cleared: int = 0
    """How many missed messages are no longer reported. That includes some that the group has yet to count."""
    changed_at: int = 0
    """The index of the entry that began its newest revision, or 0 if that is the first."""
    sought_at: int = 0
    """The index of the entry of its last seek, or 0. What was delivered in an earlier revision is lost."""
    seek_id: int = 0
    """The random id of that seek, so that a retry does not move the group again."""
    former: tuple[int, ...] = ()
    """Checksums of the values that its options had before they were changed."""
    owner: str = ""
    """Who created it (`format.owners`)."""
    last_job: int = 0
    """The highest seq among the finished jobs of an exclusive group. It is 0 before the first, and after a seek."""
    active: str = ""
    """The id of an exclusive group's active worker, as far as a leader has recorded it (`groups.delivery.standby`)."""
    crashes_max: int = 0
    """A job that has crashed this many workers becomes a dead letter, whatever ``max_deliver`` is. 0 means no limit."""
    reordered_after: int = 0
    """What `last_job` was when the group last finished a job out of order, which has a lower seq. Otherwise 0."""
    cleared_at: int = 0
    """The index of the entry that last cleared its missed messages while some had expired by a rule, or 0."""
    redriven: int = field(default=0, compare=False)
    """How many dead letters this process has seen redriven. The leader detects a redrive by it."""

    @property
    def revision(self) -> int:
        return self.changed_at or self.number

    def had_revision(self, revision: int) -> bool:
        """Whether ``revision`` is of this group, and not of an older one of the same name."""
        return self.number <= revision <= self.revision

    def check_options(self, name: str, options: Mapping[str, Any]) -> None:
        """Raises `BadRequest` if a worker names ``options`` that the group ``name`` has never had.

        Earlier values pass, so that a change of the group does not keep its deployed workers from starting.
        """
        differing = self.settings.differing(options)
        unknown = {option: value for option, value in differing.items() if _checksum(option, value) not in self.former}
        self.settings.check_same(name, unknown)

    @property
    def floor(self) -> int:
        """The highest seq up to which all messages are done."""
        return self.done.first_missing - 1

    def fetched(self, wall_ns: int) -> int:
        """How many messages are leased to fetch requests at ``wall_ns``."""
        return sum(1 for seq in self.failed.fetched() if self.failed[seq].due_ns > wall_ns)

    def oldest_job(self, first_seq: int) -> int:
        """The first seq from ``first_seq`` on that may still be open."""
        return min(self.done.next_missing(first_seq), self.failed.first_from(first_seq))

    def oldest_needed(self, first_seq: int) -> int:
        """The first seq from ``first_seq`` on that may still be open, or is a pending dead letter."""
        return min(self.oldest_job(first_seq), self.letters.next_member(first_seq) or SEQ_MAX)

    def keeps_all_letters(self, level: int) -> bool:
        """Whether its list of dead letters may grow beyond `LETTERS_MAX`, in a log of that feature level."""
        return self.settings.hold and level >= HOLD_SINCE

    @property
    def has_too_many_letters(self) -> bool:
        """Whether it must wait for an operator, because it has ``hold`` and its list of dead letters is full."""
        return self.settings.hold and len(self.letters) >= LETTERS_MAX

    @property
    def is_delivering(self) -> bool:
        return not self.paused and not self.has_too_many_letters

    def gaps_before(self, seq: int) -> int:
        """How many ranges of ``done`` begin before ``seq``."""
        return self.done.ranges_before(seq)

    def is_open(self, seq: int) -> bool:
        """Whether message ``seq`` is unsettled, regardless of the filters."""
        return seq in self.failed or seq not in self.done

    def note_finished(self, seq: int) -> None:
        """Raises the `last_job` of an exclusive group to ``seq``. An ack may be applied after a later transaction."""
        if self.settings.mode is Mode.EXCLUSIVE:
            self.last_job = max(self.last_job, seq)

    def note_reordered(self, after: int) -> None:
        """Records that a job was finished out of order, at a time when `last_job` was ``after``."""
        if after <= self.last_job:
            self.reordered_after = max(self.reordered_after, after)

    def settle(self, start: int, stop: int) -> list[int]:
        """Settles ``range(start, stop)``. Returns the seqs in it that were waiting for redelivery."""
        self.done.add(start, stop)
        again = self.failed.within(start, stop)
        for seq in again:
            del self.failed[seq]
        return again

    def row(self) -> bytes:
        counts = [self.acked, self.dead, self.missed]
        if self.cleared:
            counts.append(self.cleared)
        settings = list(self.settings.as_dict().values())
        row = [settings, self.number, self.paused, counts, self.done.flat(), self.letters.flat()]
        has_worked = self.last_job or self.active or self.crashes_max or self.cleared_at
        if self.changed_at or self.former or self.owner or has_worked:  # otherwise earlier versions can read it
            row += [self.changed_at, self.sought_at, self.seek_id, list(self.former)]
        if self.owner or has_worked:
            row.append(self.owner)
        if has_worked:
            row += [self.last_job, self.active]
        if self.crashes_max or self.reordered_after or self.cleared_at:
            row += [self.crashes_max, self.reordered_after]
        if self.cleared_at:
            row.append(self.cleared_at)
        return codec.pack(row)

    @classmethod
    def of_row(cls, row: bytes) -> Group:
        settings, number, paused, counts, done, letters, *changes = codec.unpack_own(row)
        named = settings_of(settings)
        group = cls(named, number, RangeSet.of_flat(done), Failures(), RangeSet.of_flat(letters), paused, *counts)
        if changes:
            group.changed_at, group.sought_at, group.seek_id, former = changes[:4]
            group.former = tuple(former)
        if changes[4:]:
            group.owner = changes[4]
        if changes[5:]:
            group.last_job, group.active = changes[5:7]
        if changes[7:]:
            group.crashes_max, group.reordered_after = changes[7:9]
        if changes[9:]:
            group.cleared_at = changes[9]
        return group


def settings_of(values: Sequence[Any]) -> GroupSettings:
    """The settings whose `GroupSettings.as_dict` has these ``values``. They were checked when they were applied."""
    filters, mode, ack_timeout_s, max_deliver, hold, *backoff = values
    return GroupSettings(tuple(filters), Mode(mode), ack_timeout_s, max_deliver, hold, *map(tuple, backoff))


def _checksum(option: str, value: object) -> int:
    return int(crc32c(codec.pack([option, value])))


class Settlement(NamedTuple):
    """The messages that one entry settles for one group, whose revision is ``number``. Each of ``failures`` has a
    seq, and the values of its `Failure`.

    That of an exclusive group also has its ``active`` worker, and the ``last_job`` that it acknowledges, or 0. If
    that job was out of order, ``reordered_after`` is as in `Group`.
    """

    group: str
    number: int
    done: RangeSet
    acked: int = 0
    missed: int = 0
    failures: Sequence[tuple[int, ...]] = ()
    last_job: int = 0
    active: str | None = None
    reordered_after: int = 0


def encode_settlements(settlements: Iterable[Settlement]) -> bytes:
    rows = []
    for group, number, done, acked, missed, failures, last_job, active, reordered_after in settlements:
        row = [group, number, done.flat(), acked, missed, failures]
        if active is not None:
            row += [last_job, active]
        if reordered_after:
            row.append(reordered_after)
        rows.append(row)
    return codec.pack(rows)


def in_entries(settlements: Sequence[Settlement]) -> Iterator[Sequence[Settlement]]:
    """Splits ``settlements`` into parts that fit into a command each."""
    part, size = list[Settlement](), 0
    for settlement in settlements:
        more = len(settlement.done) + len(settlement.failures) + 4  # allow for the group's name
        more += len(settlement.active or "") // 8
        if part and size + more > SETTLED_AT_ONCE_MAX:
            yield part
            part, size = [], 0
        part.append(settlement)
        size += more
    if part:
        yield part


def _decode_settlements(body: bytes, last_seq: int, level: int) -> list[Settlement]:
    found = []
    for group, number, flat, acked, missed, failures, *exclusive in codec.unpack(body):
        reordered_after = 0
        if len(exclusive) > 2 and level >= REORDERED_SINCE:
            reordered_after = exclusive.pop()
        last_job, active = exclusive or (0, None)
        done = RangeSet.of_flat(flat)
        counts = (
            number,
            acked,
            missed,
            last_job,
            reordered_after,
            *(count for failure in failures for count in failure),
        )
        if type(group) is not str or not all(type(count) is int and count >= 0 for count in counts):
            raise ValueError(f"{group!r} has {counts}")
        if done.within(last_seq + 1, ENDLESS) or any(failure[0] > last_seq for failure in failures):
            raise ValueError(f"group {group!r} has dealt with more than {last_seq} messages")
        if exclusive and (type(active) is not str or (last_job and last_job not in done)):
            raise ValueError(f"group {group!r} has the worker {active!r} and the last job {last_job}")
        if not all(3 <= len(failure) <= 4 for failure in failures):
            raise ValueError("a failure has a seq, its deliveries, a time and a delay")
        failures = list(map(tuple, failures))
        found.append(Settlement(group, number, done, acked, missed, failures, last_job, active, reordered_after))
    return found


def names_after(table: Mapping[str, Group], after: str | None, count_max: int) -> list[str]:
    """A page of the names in `Groups.table`. It costs the same however many groups there are."""
    assert isinstance(table, SortedDict)
    return list(islice(table.irange(after, inclusive=(False, True)), count_max))


def shared_limit() -> SharedLimit:
    return SharedLimit(GROUPS_MAX, "consumer groups")


class Groups:
    def __init__(self) -> None:
        self.table: dict[str, Group] = SortedDict()  # for `names_after`
        self.recent: RecentChanges[str] = RecentChanges()
        """The groups that `change` was applied to."""
        self.held: Counter[str] = Counter()
        """How many groups each owner has."""
        self.letter_index = LetterIndex()
        self.holding: dict[str, None] = {}
        """The names of the groups with ``hold``."""
        self.with_letters: dict[str, None] = {}
        """The names of the groups that have ever had a dead letter."""
        self._oldest: list[tuple[int, str]] = []  # a heap of those, by a lower bound of `Group.oldest_needed`
        self._changed: set[bytes] = set()

    # --------------------------------------------------------------------------------------------------- commands
    def change(self, body: bytes, at: ApplyContext) -> None:
        """Applies a command that creates, changes or removes one group (`encode_change`)."""
        try:
            verb, name, *values = codec.unpack(body)
            if at.level < level_needed(verb, *values):
                raise ValueError(f"the log's feature level does not support this {verb}")
            _CHANGES[verb](self, name, at, *values)
        except (ProtocolError, ValueError, TypeError, KeyError, AttributeError) as error:
            raise BadRequest(f"malformed group command: {error}") from error
        self.recent.note(name)

    def _create(
        self, name: str, at: ApplyContext, options: Mapping[str, Any], start: int, owner: str = "", crashes_max: int = 0
    ) -> None:
        known = self.table.get(check_group(name))
        if known is not None:
            known.check_options(name, options)
            return
        if len(self.table) >= GROUPS_MAX:
            raise BadRequest(f"the log has {GROUPS_MAX} groups already: remove some")
        if type(owner) is not str or type(crashes_max) is not int:
            raise ValueError(f"the owner {owner!r}, and {crashes_max!r} crashes")
        why = self.why_not_more(owner, 1)
        if why:
            raise BadRequest(f"{why}: use the same groups again, or have some removed")
        done = RangeSet([(0, max(1, min(start, at.last_seq + 1)))])
        settings = GroupSettings.of(options)
        if options.get("hold") is None and at.level >= HOLD_SINCE:
            settings = replace(settings, hold=holds_by_default(name, settings.filters, owner))
        self.table[name] = Group(settings, at.entry, done, owner=owner, crashes_max=crashes_max)
        add_held(self.held, owner, 1)
        self._changed.add(name.encode())
        self._note_hold(name)

    def why_not_more(self, owner: str, more: int) -> str | None:
        """Why ``more`` groups would exceed the share of ``owner``, or None."""
        if not owner:
            return None
        return shared_limit().refusal(held=self.held[owner], used=len(self.table), more=more)

    def _note_hold(self, name: str) -> None:
        """Records whether a group has ``hold``. Call it also when the group may need older messages than before."""
        if not self.table[name].settings.hold:
            self.holding.pop(name, None)
            return
        self.holding[name] = None
        heappush(self._oldest, (0, name))
        if len(self._oldest) > 2 * len(self.holding) + 1_000:
            newest_first = sorted(self._oldest, reverse=True)
            left = {holder: oldest for oldest, holder in newest_first if holder in self.holding}
            self._oldest = sorted((oldest, holder) for holder, oldest in left.items())

    def holder(self, first_seq: int) -> str | None:
        """The name of the group with ``hold`` that lags most in a log that begins at ``first_seq``, or None.

        There may be 200,000, so the heap is updated lazily. That relies on ``first_seq`` never falling.
        """
        while self._oldest:
            bound, name = self._oldest[0]
            if name not in self.holding:
                heappop(self._oldest)
                continue
            oldest = self.table[name].oldest_needed(first_seq)
            if oldest <= bound:
                return name
            heapreplace(self._oldest, (oldest, name))
        return None

    def held_seq(self, first_seq: int) -> int:
        """The seq from which retention must keep messages, because the `holder` needs them."""
        holder = self.holder(first_seq)
        if holder is None:
            return SEQ_MAX
        return self.table[holder].oldest_needed(first_seq)

    def adopt_default_hold(self, at: ApplyContext) -> None:
        """Gives ``hold`` to the existing groups that have it by default, when the log reaches `HOLD_SINCE`."""
        for name, group in list(self.table.items()):
            if not group.settings.hold and holds_by_default(name, group.settings.filters, group.owner):
                self._set(name, at, {"hold": True})
                self.recent.note(name)

    def _remove(self, name: str, at: ApplyContext) -> None:
        group = self._known(name)
        self._changed.update(_key(name, seq) for seq in group.failed)
        self._changed.add(name.encode())
        del self.table[name]
        add_held(self.held, group.owner, -1)
        self.holding.pop(name, None)
        self.with_letters.pop(name, None)

    def _disown(self, name: str, at: ApplyContext) -> None:
        """Forgets who has created a group, which then counts towards nobody's share. Its settings stay."""
        group = self._known(name)
        add_held(self.held, group.owner, -1)
        group.owner = ""
        self._changed.add(name.encode())

    def _set(self, name: str, at: ApplyContext, options: Mapping[str, Any]) -> None:
        """Changes some settings. What is settled, failed or skipped stays so."""
        group = self._known(name)
        changes = group.settings.differing(options)
        fixed = [option for option in changes if option not in CHANGEABLE]
        if fixed:
            raise BadRequest(f"a group's {fixed[0]} can't be changed: remove and recreate the group")
        settings = GroupSettings.of(group.settings.as_dict() | changes)
        earlier = (_checksum(option, getattr(group.settings, option)) for option in changes)
        former = list(dict.fromkeys([*group.former, *earlier]))
        del former[FORMER_MAX // 4 : FORMER_MAX // 4 + max(0, len(former) - FORMER_MAX)]
        if changes.keys() & {"filters", "ack_timeout_s"}:  # the others don't concern workers or messages in flight
            group = self.table[name] = replace(group, changed_at=at.entry)
        group.settings, group.former = settings, tuple(former)
        if options.get("max_deliver") is not None:  # a named limit replaces the default, and 0 means none at all
            group.crashes_max = 0
        self._changed.add(name.encode())
        self._note_hold(name)

    def _seek(self, name: str, at: ApplyContext, start: int, id: int) -> None:
        """Settles all messages before ``start``, and opens all others. Dead letters stay listed."""
        group = self._known(name)
        _check_seek(start, id)
        if id == group.seek_id:
            return
        done = RangeSet([(0, max(1, min(start, at.last_seq + 1)))])
        moved = self._move(name, at, id, done, kept=())
        moved.cleared = min(group.cleared, group.missed)  # the rest is never counted, and would hide later losses

    def _seek_back(self, name: str, at: ApplyContext, start: int, id: int, redriven: Sequence[int]) -> None:
        """Opens all messages from ``start`` on, and settles none. Dead letters stay listed.

        Those that are ``redriven`` stay failed: they match no filter, so they would not be delivered again.
        """
        group = self._known(name)
        _check_seek(start, id)
        if id == group.seek_id:
            return
        kept = [*group.failed.within(0, start), *(seq for seq in redriven if seq in group.failed)]
        self._move(name, at, id, RangeSet(group.done.within(0, max(1, start))), kept=kept)

    def _move(self, name: str, at: ApplyContext, id: int, done: RangeSet, *, kept: Sequence[int]) -> Group:
        """Begins a revision in which only ``done`` and the dead letters are done, and only ``kept`` have failed."""
        group = self.table[name]
        failed = Failures()
        for seq in kept:
            failed[seq] = group.failed[seq]
            done.add(seq, seq + 1)
        for start, stop in group.letters:
            done.add(start, stop)
        self._changed.update(_key(name, seq) for seq in group.failed)
        self._changed.add(name.encode())
        moved = replace(
            group, done=done, failed=failed, changed_at=at.entry, sought_at=at.entry, seek_id=id, last_job=0
        )
        moved.reordered_after = 0
        self.table[name] = moved
        self._note_hold(name)
        return moved

    def _pause(self, name: str, at: ApplyContext, paused: bool) -> None:
        self._known(name).paused = bool(paused)
        self._changed.add(name.encode())

    def _redrive(self, name: str, at: ApplyContext, start: int, stop: int) -> None:
        """Redelivers dead letters ``start`` to ``stop``, until `FAILED_MAX` messages are waiting."""
        group = self._known(name)
        for first, last in group.letters.within(start, stop):
            for seq in range(first, last):
                if len(group.failed) >= FAILED_MAX:
                    return
                group.letters.remove(seq, seq + 1)
                group.failed[seq] = Failure(0, 0)
                group.redriven += 1
                self.letter_index.note_redrive((name, group.number), seq)
                self._changed |= {name.encode(), _key(name, seq)}

    def _drop(self, name: str, at: ApplyContext, start: int, stop: int) -> None:
        """Forget dead letters ``start`` to ``stop``. They stay in their topic until retention removes them."""
        self._known(name).letters.remove(start, stop)
        self._changed.add(name.encode())

    def _clear(self, name: str, at: ApplyContext, missed: int, first_seq: int, of_rules: bool = False) -> None:
        """Stops reporting ``missed`` messages, and the dead letters before ``first_seq``. With ``of_rules``, the group
        no longer counts the expired messages that lie between those that remain.
        """
        group = self._known(name)
        if type(missed) is not int or type(first_seq) is not int or missed < 0:
            raise ValueError(f"{missed!r} missed messages before {first_seq!r}")
        group.cleared = missed
        if of_rules:
            group.cleared_at = at.entry
        self._drop(name, at, 0, first_seq)

    def _known(self, name: str) -> Group:
        try:
            return self.table[name]
        except KeyError:
            raise UnknownGroup(f"the log has no group {name!r}") from None

    def settle(self, body: bytes, at: ApplyContext) -> None:
        """Apply settlements. Those for groups that are gone, or have a newer revision, change nothing."""
        try:
            settlements = _decode_settlements(body, at.last_seq, at.level)
        except (ProtocolError, ValueError, TypeError) as error:
            raise BadRequest(f"malformed settlements: {error}") from error
        if at.level >= MANY_GAPS_SINCE:
            ranges_max = RANGES_MAX
        else:
            ranges_max = 2 * GAPS_MAX
        for settlement in settlements:
            group = self.table.get(settlement.group)
            if group is None or group.revision != settlement.number:
                continue
            if len(group.done) + len(settlement.done) > ranges_max:
                continue
            open_failures = [failure for failure in settlement.failures if group.is_open(failure[0])]
            if settlement.active is not None:
                group.active = settlement.active
                group.note_finished(settlement.last_job)
                group.note_reordered(settlement.reordered_after)
            for start, stop in settlement.done:
                self._settle(settlement.group, group, start, stop)
            for seq, *values in open_failures:
                self._settle(settlement.group, group, seq, seq + 1)
                group.failed[seq] = Failure(*values)
                self._changed.add(_key(settlement.group, seq))
            group.acked += settlement.acked
            group.missed += settlement.missed
            self._changed.add(settlement.group.encode())

    def _settle(self, name: str, group: Group, start: int, stop: int) -> None:
        self._changed.update(_key(name, seq) for seq in group.settle(start, stop))
        self._changed.add(name.encode())

    # ----------------------------------------------------------------------------------------------- transactions
    def verdict(self, conditions: Sequence[tuple[str, int, int]]) -> LanyingError | None:
        """The error that rejects a transaction, or None if all its messages are open. Each condition is a group's name,
        its revision, and a seq.
        """
        for name, number, seq in conditions:
            group = self.table.get(name)
            if group is None or not group.had_revision(number):
                return UnknownGroup(f"the group {name!r} no longer exists")
            if number < group.sought_at:
                return Lost(f"group {name!r} was moved after message {seq} was delivered, so nothing was published")
            if number != group.revision:  # the worker claims the message again, and retries
                return Busy(f"the group {name!r} was changed a moment ago")
            if not group.is_open(seq):
                return Lost(f"message {seq} of group {name!r} was already acknowledged, so nothing was published")
        return None

    def take(self, conditions: Sequence[tuple[str, int, int]], letter: int | None, level: int = HOLD_SINCE) -> None:
        """Settles the messages of a committed transaction. ``letter`` is the seq of its dead letter, if any."""
        if conditions and level >= REORDERED_SINCE:
            name, _, newest = max(conditions)
            if newest < self.table[name].last_job:
                self.table[name].note_reordered(self.table[name].last_job)
        for name, _, seq in conditions:
            group = self.table[name]
            if level >= STANDBY_SINCE:
                group.note_finished(seq)
            self._settle(name, group, seq, seq + 1)
            if letter is None:
                group.acked += 1
            else:
                group.dead += 1
                self.with_letters[name] = None
                self.letter_index.note_letter((name, group.number), seq=letter, source=seq)
                group.letters.add(letter, letter + 1)
                group.done.add(letter, letter + 1)  # not delivered unless it is redriven
                if len(group.letters) > LETTERS_MAX and not group.keeps_all_letters(level):
                    group.letters.remove(*next(iter(group.letters)))

    # ----------------------------------------------------------------------------------------------- checkpoint
    @property
    def changed(self) -> Collection[bytes]:
        """The keys of the rows that have changed since the last `take_changes`."""
        return self._changed

    def take_changes(self) -> Mapping[bytes, bytes | None]:
        """Returns the rows that have changed since the last call, and forgets the changes (`Part`). The key of a
        group's row is its name, and of a failed message's row that and the seq.
        """
        rows = self.changes()
        self._changed.clear()
        return rows

    def changes(self) -> Mapping[bytes, bytes | None]:
        """The rows that have changed since the last `take_changes`, which stay marked as changed."""
        return {key: self._row(key) for key in sorted(self._changed)}

    def _row(self, key: bytes) -> bytes | None:
        name, is_failure, seq = key.partition(_FAILED)
        group = self.table.get(name.decode())
        if group is None:
            return None
        if not is_failure:
            return group.row()
        failure = group.failed.get(_SEQ.unpack(seq)[0])
        if failure is None:
            return None
        return codec.pack(failure)

    def load(self, rows: Mapping[bytes, bytes]) -> None:
        self.table = SortedDict({key.decode(): Group.of_row(row) for key, row in rows.items() if _FAILED not in key})
        for key, row in rows.items():
            name, is_failure, seq = key.partition(_FAILED)
            if is_failure:
                self.table[name.decode()].failed[_SEQ.unpack(seq)[0]] = Failure(*codec.unpack(row))
        self.held = Counter(group.owner for group in self.table.values() if group.owner)
        self.holding = {name: None for name, group in self.table.items() if group.settings.hold}
        self.with_letters = {name: None for name, group in self.table.items() if group.dead}
        self._oldest = [(0, name) for name in self.holding]


def _check_seek(start: int, id: int) -> None:
    if type(start) is not int or type(id) is not int or id < 1:
        raise ValueError(f"a seek to {start!r} with the id {id!r}")


def _key(name: str, seq: int) -> bytes:
    return name.encode() + _FAILED + _SEQ.pack(seq)


_CHANGES: Mapping[str, Callable[..., None]] = {
    "create": Groups._create,
    "remove": Groups._remove,
    "disown": Groups._disown,
    "set": Groups._set,
    "seek": Groups._seek,
    "seek_back": Groups._seek_back,
    "pause": Groups._pause,
    "redrive": Groups._redrive,
    "drop": Groups._drop,
    "clear": Groups._clear,
}


def level_needed(verb: str, *values: Any) -> int:
    """The feature level that a command for one group needs, beyond that of groups as such."""
    if verb == "create" and len(values) > 3:
        return CRASH_LIMIT_SINCE
    if verb == "disown":
        return DISOWNED_GROUPS_SINCE
    if verb == "seek_back":
        return SEEK_BACK_SINCE
    if verb == "set" and bool(values) and values[0].get("hold") is not None:
        return HOLD_SINCE
    if verb == "create" and len(values) > 2:
        return OWNERS_SINCE
    if verb == "clear" and len(values) > 2:
        return RULES_SINCE
    if verb == "clear":
        return MISSED_CLEARED_SINCE
    has_backoff = verb == "create" and bool(values) and values[0].get("backoff_ms") is not None
    if verb in ("set", "seek") or has_backoff:
        return GROUP_CHANGES_SINCE
    return 0


def encode_change(verb: str, group: str, *values: object) -> bytes:
    """The body of a command for one group: ``create`` with options, the first seq, and perhaps an owner and
    `Group.crashes_max`, ``remove``, ``disown``, ``pause`` with true or false, ``set`` with options, ``seek`` with a seq
    and a random id, ``seek_back`` with those and the seqs of redriven dead letters, ``redrive`` and ``drop`` with a
    range of dead letters, ``clear`` with the arguments of `Groups._clear`."""
    assert verb in _CHANGES
    return codec.pack([verb, group, *values])


def check_change(group: Group | None, verb: str, *values: int) -> None:
    """Raises `BadRequest` if a redrive or drop would split the dead letters into too many ranges. Every node rewrites
    all ranges whenever anything in ``group`` changes.
    """
    if group is None or verb not in ("redrive", "drop"):
        return
    left = RangeSet(group.letters)
    left.remove(*values)
    if len(left) > max(LETTERS_MAX, len(group.letters)):
        raise BadRequest(f"pending dead letters already span {LETTERS_MAX} ranges: redrive or drop the oldest first")
