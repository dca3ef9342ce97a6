"""The lists of users that the clients of one process watch, with the grace period.

Invariants

1. A user leaves a list only when the relay has not known the user for `GRACE_S`, all of it on one link. The clock
   stands still without a link, and a new link starts every user's grace period again.
2. A watch has no queue. It remembers the users that it has sent, and each update is the difference to the newest list.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import trio

from lanyinglog.access.rights import Rights
from lanyinglog.access.room_guard import RoomGuard
from lanyinglog.errors import BadRequest, Busy, LanyingError
from lanyinglog.net.loop_budget import yield_if_spent
from lanyinglog.wire.presence import GRACE_S, NAMES_MAX, ROWS_MAX, PresenceRow, PresenceStep, PresenceUpdate, take_rows

TOPICS_MAX = 100_000
"""That the clients of one process watch."""
LISTED_MAX = 1_000_000
"""The users of all lists of a process together, above which its most demanding end user loses all watches."""
FIRST_UPDATE_S = 0.5
"""A new list waits this long for the users of all processes: 3 ticks on the way, and 2 for a busy process."""
PAUSE_S_PER_WATCH = 0.001
"""After an update, a list pauses for this long for each watch, so that a crowd takes about a tenth of a core."""
PAUSE_S_MAX = 5.0


class _Published(NamedTuple):
    users: frozenset[str] | None  # None above `NAMES_MAX`
    size: int
    is_settled: bool


@dataclass(slots=True, eq=False)
class _UserList:
    topic: str
    watches: dict[ServedWatch, None] = field(default_factory=dict)
    users: set[str] = field(default_factory=set)
    has_begun: bool = False
    is_settled: bool = False
    due_at: float = 0.0
    published: _Published | None = None


class ServedWatch:
    """One client's watch of the users who are present in a topic.

    ``owner`` is its end user, if any (`format.owners`).
    """

    __slots__ = ("_error", "_guard", "_list", "_rights", "_rooms", "_seen", "_sent", "_woken", "owner")

    def __init__(self, users: _UserList, rights: Rights, owner: str) -> None:
        self._list, self._rights, self.owner = users, rights, owner
        self._seen: _Published | None = None
        self._sent: frozenset[str] = frozenset()
        self._error: LanyingError | None = None
        self._woken = trio.lowlevel.ParkingLot()
        self._rooms, self._guard = rights.rooms, None
        if self._rooms is not None:
            check = partial(rights.check_subscribe, [users.topic])
            self._guard = RoomGuard(self._rooms, self._rooms.memberships.reader, check)
            self._rooms.memberships.open(rights.user, self._rooms_changed)

    def close(self) -> None:
        if self._rooms is not None:
            self._rooms.memberships.close(self._rooms, self._rooms_changed)

    def _rooms_changed(self) -> None:
        if (self._guard is not None and not self._guard.holds) or self._visible() != self._seen:
            self.wake()

    def wake(self) -> None:
        self._woken.unpark()

    def end(self, error: LanyingError) -> None:
        self._error = error
        self.wake()

    async def next(self, wait_turn: Callable[[], Awaitable[None]]) -> PresenceUpdate:
        """Waits for an update, or raises why the watch has ended. Cancel-safe.

        ``wait_turn`` returns when the client may be sent one. The rights are checked after that.
        """
        while True:
            await wait_turn()
            await self._check_rooms()
            if self._error is not None:
                raise type(self._error)(self._error.message)  # a shared one would collect all tracebacks
            if (published := self._visible()) is not None and published != self._seen:
                return self._update_to(published)
            await self._woken.park()

    async def whole_list(self) -> tuple[list[str], int]:
        """Waits for the first update, and returns the names that the client may see, and the number of other users.

        Unlike an update, it has names also above `NAMES_MAX`. Raises what `next` raises.
        """
        await self.next(yield_if_spent)
        if self._rights.may_see_names(self._list.topic):
            return sorted(self._list.users), 0
        return [], len(self._list.users)

    def _visible(self) -> _Published | None:
        """Returns the topic's published list, without the names unless the client may see them. The right to names is
        tested each time, because it may come from a role.
        """
        published = self._list.published
        if published is None or self._rights.may_see_names(self._list.topic):
            return published
        return published._replace(users=None)

    async def _check_rooms(self) -> None:
        if self._rooms is not None and self._guard is not None:
            seq = self._rooms.memberships.reader.last_seq
            if not self._guard.allows(seq):
                await self._guard.confirm(seq)

    def _update_to(self, published: _Published) -> PresenceUpdate:
        before, self._seen = self._sent, published
        if published.users is not None:
            self._sent = published.users
        changes = sorted(self._sent - before), sorted(before - self._sent)
        return PresenceUpdate(changes, published.size, published.users is None, published.is_settled)


class PresenceLists:
    """Keeps the list of present users for each topic that this process's clients watch. `link` calls `receive`, `take`
    and `advance`. Times are on the clock that `advance` moves.
    """

    def __init__(self) -> None:
        self._lists: dict[str, _UserList] = {}
        self._now = 0.0
        self._leaving: OrderedDict[tuple[_UserList, str | None], float] = OrderedDict()
        """When users leave, earliest first. None stands for all who may have left before the list began."""
        self._changed: set[_UserList] = set()
        self._unwatched: set[_UserList] = set()
        self._rows: deque[PresenceRow] = deque()

    @contextmanager
    def watch(self, topic: str, rights: Rights, owner: str) -> Iterator[ServedWatch]:
        """Yields a watch of the users who are present in ``topic``, for the length of the block. The caller has checked
        the client's right to ``topic``. Raises `Busy`.
        """
        if (users := self._lists.get(topic)) is None:
            if len(self._lists) >= TOPICS_MAX:
                raise Busy(f"the presence of {TOPICS_MAX:,} topics is watched at this process, which is its limit")
            users = self._lists[topic] = _UserList(topic)
            self._rows.append((PresenceStep.WATCH, topic, ""))
        watch = ServedWatch(users, rights, owner)
        users.watches[watch] = None
        try:
            yield watch
        finally:
            watch.close()
            del users.watches[watch]
            if not users.watches:
                self._unwatched.add(users)

    def drop_unwatched(self) -> None:
        while self._unwatched:
            if not (users := self._unwatched.pop()).watches:
                del self._lists[users.topic]
                self._rows.append((PresenceStep.UNWATCH, users.topic, ""))

    def end_all(self, error: LanyingError) -> None:
        for users in self._lists.values():
            for watch in users.watches:
                watch.end(error)

    def start_over(self) -> None:
        """Prepares for a new link, whose relay knows nothing of this process."""
        self.drop_unwatched()
        self._rows = deque((PresenceStep.WATCH, topic, "") for topic in self._lists)
        self._leaving.clear()

    def take(self) -> list[PresenceRow]:
        return take_rows(self._rows)

    def receive(self, rows: Sequence[PresenceRow]) -> None:
        for step, topic, user in rows:
            if (users := self._lists.get(topic)) is None:
                continue
            if step == PresenceStep.BEGIN:
                self._begin(users)
            elif step == PresenceStep.JOIN:
                self._join(users, user)
            elif step == PresenceStep.LEAVE:
                self._leave_later(users, user)

    def _begin(self, users: _UserList) -> None:
        if not users.has_begun:
            users.has_begun, users.due_at = True, self._now + FIRST_UPDATE_S
            self._change(users)
        for user in users.users:
            self._leave_later(users, user)
        if not users.is_settled:
            self._leave_later(users, None)

    def _join(self, users: _UserList, user: str) -> None:
        self._leaving.pop((users, user), None)
        if user in users.users:
            return
        users.users.add(user)
        self._change(users)
        if users.published is None and len(users.users) % ROWS_MAX == 0:
            # A crowd takes many frames, and the first update would have only a part of it.
            users.due_at = self._now + FIRST_UPDATE_S

    def _change(self, users: _UserList) -> None:
        if users.has_begun:  # otherwise the row was meant for an earlier list of this topic
            self._changed.add(users)

    def _leave_later(self, users: _UserList, user: str | None) -> None:
        self._leaving[users, user] = self._now + GRACE_S
        self._leaving.move_to_end((users, user))

    def advance(self, seconds: float) -> None:
        """Ends the grace periods that are over, and wakes the watches of changed lists."""
        self._now += seconds
        while self._leaving and next(iter(self._leaving.values())) <= self._now:
            (users, user), _ = self._leaving.popitem(last=False)
            if user is None:
                users.is_settled = True
            else:
                users.users.discard(user)
            self._change(users)
        for users in [changed for changed in self._changed if changed.due_at <= self._now]:
            self._changed.remove(users)
            names = frozenset(users.users) if len(users.users) <= NAMES_MAX else None
            users.published = _Published(names, len(users.users), users.is_settled)
            users.due_at = self._now + min(PAUSE_S_PER_WATCH * len(users.watches), PAUSE_S_MAX)
            for watch in users.watches:
                watch.wake()

    def enforce_limits(self) -> None:
        """At the limit of topics or of listed users, ends the watches of an end user who has over a tenth of them."""
        if len(self._lists) >= TOPICS_MAX:
            self._end_greediest(lambda _: 1, TOPICS_MAX, "topics")
        elif sum([len(listed.users) for listed in self._lists.values()]) > LISTED_MAX:
            self._end_greediest(lambda users: min(len(users.users), LISTED_MAX // 10), LISTED_MAX, "users")

    def _end_greediest(self, size_of: Callable[[_UserList], int], limit: int, noun: str) -> None:
        held: Counter[str] = Counter()
        for users in self._lists.values():
            held.update({watch.owner: size_of(users) for watch in users.watches if watch.owner})
        for owner, size in held.most_common(1):
            if size > limit // 10:
                error = BadRequest(f"you watch the presence of {size:,} {noun}, and this process is full: watch fewer")
                for watch in (
                    watch for users in self._lists.values() for watch in users.watches if watch.owner == owner
                ):
                    watch.end(error)
