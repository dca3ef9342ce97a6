"""`Rooms`, which is ``client.rooms``: who is in which room. It reads and writes the rows of `format.rooms`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, NamedTuple, Self, TypeVar

import anyio.lowlevel

from lanyinglog.client.misuse_errors import AsyncWithOnly
from lanyinglog.client.push.log_access import LogAccess
from lanyinglog.client.tables.paging import paged_get, paged_scan
from lanyinglog.client.tables.table import Table, TableContext
from lanyinglog.client.tables.watch import Watch
from lanyinglog.errors import BadRequest, Conflict
from lanyinglog.format import rooms
from lanyinglog.format.conditions import CONDITIONS_MAX, Condition
from lanyinglog.format.rooms import MEMBERSHIPS_AT_ONCE_MAX, ROOMS_TABLE, MembershipKey
from lanyinglog.format.tables import Change, Row
from lanyinglog.text.values import Duration

ADD_ATTEMPTS_MAX = 32
"""An attempt fails only if one of its users is a member. The next one leaves out all who are."""

T = TypeVar("T")
Membership = TypeVar("Membership", bound=tuple[Any, ...])


class RoomMember(NamedTuple):
    """A membership, or a change of one, as `Rooms.watch` yields it."""

    room: str
    """The name of the room."""
    user: str
    """The name of the user."""
    role: str
    """The user's role in the room. It is empty for a plain member."""
    removed: bool
    """Whether the user was removed from the room."""
    seq: int
    """The seq of the message that made the change."""


class RosterChange(NamedTuple):
    """The difference that `Rooms.replace` makes to the members of a room."""

    added: dict[str, str]
    """The role of each new member, by user."""
    changed: dict[str, str]
    """The new role of each member whose role changes, by user."""
    removed: dict[str, str]
    """The former role of each member who is removed, by user."""


def member_in(row: Row) -> RoomMember | None:
    """Returns the membership in ``row``, or None if it has none. A program that writes the table itself can leave such
    rows.
    """
    if (key := MembershipKey.parse(row.key.encode())) is None:
        return None
    return RoomMember(key.room, key.user, rooms.role_in(row.value), row.deleted, row.seq)


class Rooms:
    """The members of rooms, and their roles. A room exists while it has a member. See docs/rooms.md.

    A change of up to 1,000 memberships is atomic. A larger one is made in order, 1,000 at a time: if it fails, repeat
    it. An invalid name raises `BadRequest` or `TypeError` before anything changes. Other errors are those of
    `Client.publish`. Lists include every change that was acknowledged to any client before the call.
    """

    def __init__(self, context: TableContext) -> None:
        self._context = context
        self._table = Table(ROOMS_TABLE, context)

    async def add(
        self, room: str, users: str | Iterable[str], *, role: str | None = None, timeout: Duration | None = None
    ) -> None:
        """Makes one user or several members, with ``role``. Without one, members keep theirs, and others become plain
        members. The role ``""`` makes all of them plain members.
        """
        rooms.check_room(room)
        if role is not None:
            rooms.check_role(role)
        await self.add_many(((room, user, role) for user in rooms.user_list(users)), timeout=timeout)

    async def remove(self, room: str, users: str | Iterable[str], *, timeout: Duration | None = None) -> None:
        """Removes one user or several from ``room``, if they are members."""
        rooms.check_room(room)
        await self.remove_many(((room, user) for user in rooms.user_list(users)), timeout=timeout)

    async def replace(
        self,
        room: str,
        members: Iterable[str] | Mapping[str, str | None],
        *,
        dry_run: bool = False,
        timeout: Duration | None = None,
    ) -> RosterChange:
        """Makes ``members`` the only members of ``room``, and returns the difference. ``dry_run`` changes nothing.

        ``members`` are names, or roles by name. Without a role, or with None, a member keeps the present one. Only the
        difference is written, so what others change meanwhile may stay. Raises `BadRequest` for an empty list.
        """
        wanted = dict(members) if isinstance(members, Mapping) else dict.fromkeys(rooms.user_list(members))
        if not wanted:
            raise BadRequest(f"an empty list would remove all members of {room!r}: if that is meant, use remove")
        listed = ((room, user, role) for user, role in wanted.items())
        await _checked_parts(listed, ("room", "user", "role"))
        held = await self.members(room, timeout=timeout)
        change = RosterChange(
            {user: role or "" for user, role in wanted.items() if user not in held},
            {user: role for user, role in wanted.items() if role is not None and held.get(user, role) != role},
            {user: role for user, role in held.items() if user not in wanted},
        )
        if not dry_run:
            steps = [rooms.addition(room, *member) for member in (change.added | change.changed).items()]
            steps += [rooms.removal(room, user) for user in change.removed]
            for at in range(0, len(steps), MEMBERSHIPS_AT_ONCE_MAX):
                part = steps[at : at + MEMBERSHIPS_AT_ONCE_MAX]
                await self._context.publish([row_change for step in part for row_change in step], (), timeout)
        return change

    async def add_many(
        self, memberships: Iterable[tuple[str, str, str | None]], *, timeout: Duration | None = None
    ) -> None:
        """Adds each ``(room, user, role)``, as `add` does. ``timeout`` applies to each 1,000."""

        async def publish(changes: Sequence[Change], conditions: Sequence[Condition]) -> None:
            if changes:
                await self._context.publish(changes, conditions, timeout)

        for part in await _checked_parts(memberships, ("room", "user", "role")):
            await add_members(self._table, part, publish, timeout)

    async def remove_many(self, memberships: Iterable[tuple[str, str]], *, timeout: Duration | None = None) -> None:
        """Removes each ``(room, user)``, as `remove` does. ``timeout`` applies to each 1,000."""
        for part in await _checked_parts(memberships, ("room", "user")):
            await self._context.publish(
                [change for membership in part for change in rooms.removal(*membership)], (), timeout
            )

    async def members(self, room: str, *, timeout: Duration | None = None) -> dict[str, str]:
        """The role of each member of ``room``, by user. It is empty for a plain member."""
        return {
            member.user: member.role async for member in self._scan(rooms.room_prefix(rooms.check_room(room)), timeout)
        }

    async def of(self, user: str, *, timeout: Duration | None = None) -> dict[str, str]:
        """The role of ``user`` in each of the user's rooms, by room."""
        return {
            member.room: member.role async for member in self._scan(rooms.user_prefix(rooms.check_user(user)), timeout)
        }

    def watch(
        self,
        *,
        room: str | None = None,
        user: str | None = None,
        on_reset: Callable[[], object] | None = None,
        timeout: Duration | None = None,
    ) -> RoomWatch:
        """Watches the members of ``room``, or the rooms of ``user``: first all of them, and then each change.

        ``on_reset`` is as for `Table.watch`.
        """
        if room is not None and user is None:
            prefix = rooms.room_prefix(rooms.check_room(room))
        elif user is not None and room is None:
            prefix = rooms.user_prefix(rooms.check_user(user))
        else:
            raise BadRequest("watch either a room or a user: watch(room='7b') or watch(user='anna')")
        return RoomWatch(self._table.watch(prefix, on_reset=on_reset, timeout=timeout))

    async def _scan(self, prefix: str, timeout: Duration | None) -> AsyncIterator[RoomMember]:
        async for row in paged_scan(self._table, prefix, linearizable=True, timeout=timeout):
            if member := member_in(row):
                yield member


class RoomWatch(AsyncWithOnly):
    """Current memberships, and then each change, as `RoomMember` values. Created by `Rooms.watch`. See `Watch`."""

    USAGE = "async with client.rooms.watch(...) as members:"

    def __init__(self, rows: Watch) -> None:
        self._rows = rows
        rows.USAGE = self.USAGE

    async def __aenter__(self) -> Self:
        await self._rows.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._rows.__aexit__(kind, error, trace)

    @property
    def is_current(self) -> bool:
        """Whether the current memberships have all been returned, so that only changes follow."""
        return self._rows.is_current

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> RoomMember:
        while (member := member_in(await anext(self._rows))) is None:
            pass
        return member

    async def current(self) -> AsyncIterator[RoomMember]:
        """Yields until `is_current`, without waiting for changes. Iterate over the watch itself to continue."""
        async for row in self._rows.current():
            if member := member_in(row):
                yield member


async def add_members(
    table: Table,
    memberships: Sequence[tuple[str, str, str | None]],
    store: Callable[[Sequence[Change], Sequence[Condition]], Awaitable[T]],
    timeout: Duration | None = None,
) -> T:
    """Calls ``store`` with the batch that adds each ``(room, user, role)``, and again if that raises `Conflict`.

    The batch leaves out known members whose role is None, so it may be empty. It requires that the others without a
    role are no members, as far as a batch has room for conditions. If they all fit, it reads only after a conflict, so
    that the first batch keeps its place in call order.
    """
    unnamed = {rooms.membership_keys(room, user)[1] for room, user, role in memberships if role is None}
    attempts = 0
    while True:
        if attempts or len(unnamed) > CONDITIONS_MAX:
            unnamed -= (await paged_get(table, unnamed, linearizable=True, timeout=timeout)).keys()
        guarded = sorted(unnamed)[:CONDITIONS_MAX]
        changes: list[Change] = []
        missing = set(unnamed)
        for room, user, role in memberships:
            key = rooms.membership_keys(room, user)[1]
            if role is not None or key in missing:
                changes += rooms.addition(room, user, role or "")
                missing.discard(key)
        try:
            return await store(changes, [Condition.row(ROOMS_TABLE, key, 0) for key in guarded])
        except Conflict as conflict:
            attempts += 1
            if attempts == ADD_ATTEMPTS_MAX:
                raise
            if guarded:  # she was a member at this call's turn, so a removal that followed it must stay
                unnamed.remove(guarded[conflict.position])


async def _checked_parts(memberships: Iterable[Membership], fields: tuple[str, ...]) -> list[list[Membership]]:
    """Validates ``memberships``, and returns them in lists that each fit into a batch."""
    parts: list[list[Membership]] = []
    for number, membership in enumerate(memberships):
        if not isinstance(membership, tuple | list) or len(membership) != len(fields):
            raise TypeError(f"a membership must be ({', '.join(fields)}), not {membership!r:.99}")
        room, user, *role = membership
        rooms.check_room(room)
        rooms.check_user(user)
        if role and role[0] is not None:
            rooms.check_role(role[0])
        if number % MEMBERSHIPS_AT_ONCE_MAX == 0:
            if parts:  # a million take seconds. The first part must not wait, or it would lose its place in call order
                await anyio.lowlevel.checkpoint()
            parts.append([])
        parts[-1].append(membership)
    return parts


async def leave_all_rooms(client: LogAccess, user: str) -> None:
    """Removes ``user`` from every room, even from one whose name is not valid."""
    table, prefix, after = client.table(ROOMS_TABLE), rooms.user_prefix(user), None
    while True:
        page = await table.page(prefix, after=after, linearizable=after is None)
        keys = [key for row in page.rows for key in rooms.membership_keys(row.key.removeprefix(prefix), user)]
        if keys:
            await client.publish_batch([Change.delete(ROOMS_TABLE, key) for key in keys])
        if (after := page.after) is None:
            return
