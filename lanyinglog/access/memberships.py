"""The rooms of the users who are connected to this process.

A user's rows are read once, and then kept up to date from the changes in ``main``. Nobody pushes those changes here:
whoever is about to deliver a seq first calls `Memberships.reach`, and a task does so a few times a second.

Invariants

1. A loaded user has every change up to ``through``, and possibly later ones.
2. So after `reach` for a seq, the rights that follow from the rooms are at least as new as that message.
3. Only the `ROOMS_OF_USER_MAX` memberships of a user with the lowest seqs count, so all processes choose the same.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from heapq import heappush, heappushpop
from itertools import islice
from typing import TYPE_CHECKING

import trio

from lanyinglog.errors import LanyingError, NoLeader, Trimmed
from lanyinglog.format.results import Page
from lanyinglog.format.rooms import (
    BY_ROOM,
    ROOMS_OF_USER_MAX,
    ROOMS_TABLE,
    ROOMS_TOPIC,
    MembershipKey,
    role_in,
    user_prefix,
)
from lanyinglog.format.routes import MAIN
from lanyinglog.format.tables import PAGE_ROWS_MAX, KeySet, keyed_messages
from lanyinglog.format.topics import topic_token
from lanyinglog.tasks.shared_call import SharedCall

if TYPE_CHECKING:  # `key test` also runs on Windows, where the log can't be imported
    from lanyinglog.log.interfaces import ReadableLog

FOLLOW_INTERVAL_S = 0.2
KEEP_S, KEPT_USERS_MAX = 10.0, 1_000
"""The rooms of a user who has left are kept for a moment, or each HTTP request would read them again."""
REFRESH_S_MAX = 2.0
AT_ONCE_MAX = 4_096
"""The most messages that are scanned for changes without yielding."""
LOADS_MAX = 4
"""Users who are loaded at a time, so that a mass reconnect leaves the disk and the link to other reads."""
_PAGE_BYTES = 256 << 10
_BY_ROOM = BY_ROOM.encode()
_Change = tuple[int, str, bytes]  # seq, room, value
_token_of = lru_cache(maxsize=16_384)(topic_token)  # also lets the members of a room share one string


class OldestRooms:
    """Collects one user's memberships in any order, and keeps the `ROOMS_OF_USER_MAX` that were written first."""

    def __init__(self) -> None:
        self._newest_first: list[tuple[int, str, str]] = []  # a heap of negated seq, room and role
        self.has_too_many = False

    def add(self, seq: int, room: str, role: str) -> None:
        if len(self._newest_first) < ROOMS_OF_USER_MAX:
            heappush(self._newest_first, (-seq, room, role))
        else:
            heappushpop(self._newest_first, (-seq, room, role))
            self.has_too_many = True

    def roles(self) -> dict[str, str]:
        """The role in each room that it has kept, by the room's escaped name."""
        return {_token_of(room): role for _, room, role in self._newest_first}


class UserRooms:
    """One user's rooms. ``roles`` has the role in each, by the room's escaped name. It counts only if ``is_loaded``."""

    __slots__ = (
        "changes_early",
        "has_too_many",
        "is_loaded",
        "loading",
        "memberships",
        "roles",
        "seq",
        "user",
        "version",
        "watchers",
    )

    def __init__(self, memberships: Memberships, user: str) -> None:
        self.memberships, self.user = memberships, user
        self.roles: dict[str, str] = {}
        self.has_too_many = False
        """Whether the user is in further rooms, which give no rights."""
        self.is_loaded = False
        self.version = 0
        """Rises with each change."""
        self.seq = 0  # as of which the rows were read
        self.watchers: dict[Callable[[], None], None] = {}
        self.changes_early: list[_Change] | None = None  # those that arrive while the rows are read
        self.loading = trio.Lock()

    async def load(self) -> None:
        """Reads the user's rooms unless they are loaded, and returns once ``is_loaded``. Raises the errors of reading a
        table.
        """
        await self.memberships.load(self)

    def are_unknown_for(self, topic: str) -> bool:
        """Whether ``topic`` is in a log that may work while this process is cut off from ``main``."""
        main = self.memberships.reader
        return bool(main.cut_off) and main.routes.log_of(topic) != MAIN

    def catch_up_now(self) -> None:
        """Applies the changes that this process has in memory, so that a request right after one is judged by it."""
        self.memberships.reach_now(self.memberships.reader.last_seq)

    def apply(self, seq: int, room: str, value: bytes) -> None:
        if self.changes_early is not None:
            self.changes_early.append((seq, room, value))
        elif self.is_loaded and seq > self.seq:
            self._change(topic_token(room), value)

    def _change(self, token: str, value: bytes) -> None:
        if value and token not in self.roles and len(self.roles) >= ROOMS_OF_USER_MAX:
            self.has_too_many = True
            return
        if value:
            self.roles[token] = role_in(value)
        else:
            self.roles.pop(token, None)
        if self.has_too_many:  # another room may count now, and only the rows say which
            self.is_loaded = False

    def notify(self) -> None:
        self.version += 1
        for changed in list(self.watchers):
            changed()


class ListedRooms(UserRooms):
    """A user's rooms as they were listed. They follow no log, so they serve only for checks."""

    def __init__(self, roles: Mapping[str, str]) -> None:
        """``roles`` has the role in each room, from the oldest membership to the newest."""
        oldest = islice(roles.items(), ROOMS_OF_USER_MAX)
        self.roles = {topic_token(room): role for room, role in oldest}
        self.has_too_many = len(roles) > ROOMS_OF_USER_MAX

    def are_unknown_for(self, topic: str) -> bool:
        return False


class Memberships:
    """Keeps the rooms of this process's connected users up to date. ``reader`` is that of ``main``, and ``newest_seq``
    asks its leader. The caller runs `run`.
    """

    def __init__(self, reader: ReadableLog, newest_seq: Callable[[], Awaitable[int]]) -> None:
        self.reader, self.newest_seq = reader, newest_seq
        self._users: dict[str, UserRooms] = {}
        self._kept_until: dict[str, float] = {}  # the users without a watcher, oldest first
        self._through = 0
        self._eras: object = None
        self._first_user = trio.lowlevel.ParkingLot()
        self._loads = trio.CapacityLimiter(LOADS_MAX)
        self._reading = trio.Lock()
        self._refresh = SharedCall(self._reach_newest)

    def open(self, user: str, changed: Callable[[], None]) -> UserRooms:
        """The rooms of ``user``, which may not be loaded yet. Calls ``changed`` after each change, until `close`."""
        if not self._users:
            self._start_over()
            self._first_user.unpark()
        if user not in self._users:
            self._users[user] = UserRooms(self, user)
        self._kept_until.pop(user, None)
        self._users[user].watchers[changed] = None
        return self._users[user]

    def close(self, rooms: UserRooms, changed: Callable[[], None]) -> None:
        del rooms.watchers[changed]
        if not rooms.watchers:
            self._kept_until[rooms.user] = trio.current_time() + KEEP_S
            self._drop_kept()

    def _drop_kept(self) -> None:
        while self._kept_until:
            user, until = next(iter(self._kept_until.items()))
            if until > trio.current_time() and len(self._kept_until) <= KEPT_USERS_MAX:
                return
            del self._kept_until[user], self._users[user]

    async def run(self) -> None:
        """Applies the log's changes of memberships to the loaded users, until cancelled."""
        while True:
            if not self._users:
                await self._first_user.park()
            with trio.move_on_after(KEEP_S):
                await self.reader.wait_beyond(self._through)
            with suppress(LanyingError):  # the log can't be read now, and then it delivers nothing either
                await self.reach(self.reader.last_seq)
            self._drop_kept()
            await trio.sleep(FOLLOW_INTERVAL_S)

    # ---------------------------------------------------------------------------------------------------------- loading
    async def load(self, rooms: UserRooms) -> None:
        if rooms.is_loaded:
            return
        async with rooms.loading:
            while not rooms.is_loaded:
                async with self._loads:
                    await self._load_once(rooms)

    async def _load_once(self, rooms: UserRooms) -> None:
        if not self.reader.has_state:
            raise NoLeader("this node has to catch up before it knows your rooms: try another node")
        early: list[_Change] = []
        rooms.changes_early = early
        try:
            oldest, seq = await self._read_rows(rooms.user)
            is_complete = rooms.changes_early is early
        finally:
            rooms.changes_early = None
        if is_complete:
            rooms.roles, rooms.has_too_many = oldest.roles(), oldest.has_too_many
            rooms.seq, rooms.is_loaded = seq, True
            for change in early:
                rooms.apply(*change)
            rooms.notify()

    async def _read_rows(self, user: str) -> tuple[OldestRooms, int]:
        """Reads the user's role in each room, and returns those with the seq of the first page. Later pages may be
        newer, which the changes after it even out.
        """
        prefix, oldest, seqs = user_prefix(user), OldestRooms(), []
        after: str | None = ""
        while after is not None:
            keys = KeySet((prefix.encode(),))
            page = await self.reader.tables.scan(ROOMS_TABLE, keys, after=after.encode(), limit=PAGE_ROWS_MAX)
            role_by_value = {value: sys.intern(role_in(value)) for value in {row.value for row in page.rows}}
            for row in page.rows:
                room = row.key.removeprefix(prefix)
                if room:
                    oldest.add(row.seq, room, role_by_value[row.value])
            seqs.append(page.seq)
            after = page.after
        return oldest, seqs[0]

    # -------------------------------------------------------------------------------------------------------- following
    def reach_now(self, seq: int) -> bool:
        """Applies all changes of memberships up to ``seq`` without waiting. Returns False if it would have to wait."""
        if self.reader.lineage != self._eras:
            self._start_over()
        while self._through < seq:
            if seq - self._through > AT_ONCE_MAX:
                return False
            page = self.reader.read_now(
                after=self._through, filters=(ROOMS_TOPIC,), messages_max=AT_ONCE_MAX, bytes_max=_PAGE_BYTES
            )
            if page is None or page.through <= self._through:
                return False
            self._apply(page)
        return True

    async def reach(self, seq: int) -> None:
        """Applies all changes up to ``seq``. Raises the errors of reading the log."""
        while not self.reach_now(min(seq, self.reader.last_seq)):
            async with self._reading:
                await self._read_changes()

    async def _read_changes(self) -> None:
        eras = self._eras
        try:
            page = await self.reader.read(
                after=self._through, filters=(ROOMS_TOPIC,), messages_max=AT_ONCE_MAX, bytes_max=_PAGE_BYTES
            )
        except Trimmed:
            self._start_over()
        else:
            if eras == self._eras == self.reader.lineage:
                self._apply(page)

    def _apply(self, page: Page) -> None:
        changed: dict[UserRooms, None] = {}
        for message in (keyed for item in page.items for keyed in keyed_messages(item)):
            if message.key.startswith(_BY_ROOM):  # half of the rows, which need no parsing
                continue
            seq, key = message.source.first_seq + message.at, MembershipKey.parse(message.key)
            if seq > self._through and key is not None and key.is_by_user and key.user in self._users:
                rooms = self._users[key.user]
                changed[rooms] = None
                rooms.apply(seq, key.room, message.changes.values[message.at])
        self._through = max(self._through, page.through)
        for rooms in changed:
            rooms.notify()

    def _start_over(self) -> None:
        """Goes on from the end of the log, because changes are trimmed or the log was restored. Users load again."""
        self._through, self._eras = self.reader.last_seq, self.reader.lineage
        for rooms in list(self._users.values()):
            rooms.is_loaded, rooms.changes_early = False, None
            rooms.notify()

    async def refresh(self) -> None:
        """Applies all changes that were acknowledged before the call. Callers share the round trip to the leader.

        Raises `NoLeader` if that takes too long.
        """
        with trio.move_on_after(REFRESH_S_MAX), suppress(LanyingError):
            await self._refresh.call()
            return
        raise NoLeader("this process can't tell whether your rooms have just changed: try another")

    async def _reach_newest(self) -> None:
        seq = await self.newest_seq()
        await self.reader.wait_beyond(seq - 1)
        await self.reach(seq)
