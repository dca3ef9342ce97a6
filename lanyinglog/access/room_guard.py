"""Tests rights that depend on rooms: when a request is made, and again before anything is delivered."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from lanyinglog.access.memberships import UserRooms
from lanyinglog.access.rights import ROOMS_UNKNOWN, Rights
from lanyinglog.errors import Forbidden, NoLeader
from lanyinglog.log.interfaces import ReadableLog

T = TypeVar("T")


async def with_newest_rooms(rooms: UserRooms | None, attempt: Callable[[], Awaitable[T]]) -> T:
    """Runs ``attempt`` with the user's rooms loaded. If that is forbidden, it catches up with the leader, and repeats
    it if the rooms have changed, because the user may just have been added.
    """
    if rooms is None:
        return await attempt()
    rooms.catch_up_now()
    await rooms.load()
    version = rooms.version
    try:
        return await attempt()
    except Forbidden:
        await rooms.memberships.refresh()
        await rooms.load()
        if rooms.version == version:
            raise
    return await attempt()


def guard_for(rights: Rights, log: ReadableLog, check: Callable[[Rights], object]) -> RoomGuard | None:
    """The guard for a reader whose ``rights`` have passed ``check``. None if they would without any room."""
    if rights.rooms is None:
        return None
    try:
        check(rights.without_rooms)
    except Forbidden:
        return RoomGuard(rights.rooms, log, partial(check, rights))
    return None


class RoomGuard:
    """A `log.cursor.CursorGuard` for a reader of ``log``. ``check`` raises `Forbidden` unless it has its rights."""

    __slots__ = ("_check", "_checked_version", "_is_of_main", "_rooms")

    def __init__(self, rooms: UserRooms, log: ReadableLog, check: Callable[[], object]) -> None:
        self._rooms, self._check = rooms, check
        self._is_of_main = log is rooms.memberships.reader
        self._checked_version = -1

    def allows(self, seq: int) -> bool:
        memberships = self._rooms.memberships
        is_current = memberships.reach_now(seq) if self._is_of_main else not memberships.reader.cut_off
        return is_current and self.holds

    @property
    def holds(self) -> bool:
        """Whether the rooms are loaded, and give the rights."""
        return self._rooms.is_loaded and self.refusal is None

    @property
    def refusal(self) -> Forbidden | None:
        """Why the rights have ended, as far as this process knows. `confirm` also asks the leader."""
        if self._rooms.is_loaded and self._checked_version != self._rooms.version:
            try:
                self._check()
            except Forbidden as error:
                return error
            self._checked_version = self._rooms.version
        return None

    async def confirm(self, seq: int) -> None:
        memberships = self._rooms.memberships
        if self._is_of_main:
            await memberships.reach(seq)
        elif memberships.reader.cut_off:
            raise NoLeader(ROOMS_UNKNOWN)
        await self._rooms.load()
        if self.refusal is not None:
            # A process that lags may have admitted the reader by a membership from before a removal and an addition.
            await memberships.refresh()
            await self._rooms.load()
            self._check()
