"""Checks a user's delayed batch or will again when it is due, because it outlives the connection that was checked.

The key's rights and the user's rooms count as they are then. The end of a token does not count, and neither does the
removal of its key: both are routine, and must not lose a message.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from urllib.parse import unquote

import trio

from lanyinglog.access.certificates import NOTHING, rule_for_anyone
from lanyinglog.access.memberships import REFRESH_S_MAX, ListedRooms
from lanyinglog.access.rejections import NoToken
from lanyinglog.access.rights import ANYONE, Rights, Token
from lanyinglog.errors import BadBatch, Forbidden, NoLeader
from lanyinglog.format.batch import BatchView, skim_batch
from lanyinglog.format.owners import key_and_user
from lanyinglog.format.rooms import ROOM_BYTES_MAX, ROOMS_TABLE, role_in, user_prefix
from lanyinglog.format.tables import changes_in, table_of
from lanyinglog.format.topics import covers
from lanyinglog.log.interfaces import ReadableLog

CHECKS_AT_ONCE = 64
"""Topics and rows between two checkpoints: a few milliseconds."""
_Write = tuple[str | None, str]  # None and a topic, or a table and a key


class DueWrites:
    """Checks whether the owners of delayed batches and wills may still write them. Use one only for the writes that are
    due at one moment, since it remembers what it has read.

    Its methods raise the errors of reading ``main``. Unless this process leads that log, ``newest_seq`` asks its
    leader.
    """

    def __init__(self, main: ReadableLog, newest_seq: Callable[[], Awaitable[int]] | None = None) -> None:
        self._main, self._newest_seq = main, newest_seq
        self._roles: dict[tuple[str, str], str | None] = {}  # by user and room
        self._checks = 0

    async def refusal(self, batch: BatchView) -> str | None:
        """Why the owner of the delayed ``batch`` may no longer write it, or None."""
        writes: list[_Write] = [(None, run.topic) for run in batch.runs if table_of(run.topic) is None]
        with suppress(BadBatch):  # the log refuses it
            writes += [(run.table, key.decode(errors="replace")) for run in changes_in(batch) for key in run.keys]
        rights = self._rights(batch.owner)
        # What needs no room goes on while main has no leader.
        if rights is not None and not await self._refusal(replace(rights, room_rights=()), writes):
            return None
        await self._catch_up()
        rights = self._rights(batch.owner)
        return None if rights is None else await self._refusal(rights, writes)

    async def has_lost_room(self, owner: str, will: bytes) -> bool:
        """Whether ``will`` needs a membership or a role that ``owner`` lacks.

        Only rooms count, because a change of the key ends the connection, which is what the will reports.
        """
        if (rights := self._rights(owner)) is None or (skimmed := skim_batch(will, 0, len(will))) is None:
            return False
        topic = skimmed[2][0][0]
        is_of_room = any(covers(right, topic) for right in rights.in_any_room("publish"))
        return is_of_room and await self._refusal(rights, [(None, topic)]) is not None

    def _rights(self, owner: str) -> Rights | None:
        """The present rights of ``owner``. None unless exactly one key fits ``owner``, whose two names may both contain
        colons.
        """
        keys = self._main.access.keys
        if owner == ANYONE:
            return Rights.of(ANYONE, rule_for_anyone(keys) or NOTHING)
        name, user = key_and_user(owner, keys)
        if name not in keys or not user or (":" in name and key_and_user(name, keys)[0] in keys):
            return None
        return Rights.of(Token(name, user, 0, 0), keys[name])

    async def _catch_up(self) -> None:
        if self._newest_seq is not None:
            with trio.move_on_after(REFRESH_S_MAX) as wait:
                await self._main.wait_beyond(await self._newest_seq() - 1)
            if wait.cancelled_caught:
                raise NoLeader("the log main has no leader that could confirm the rights of its user")
            self._newest_seq = None

    async def _refusal(self, rights: Rights, writes: Sequence[_Write]) -> str | None:
        for table, name in dict.fromkeys(writes):
            self._checks += 1
            if self._checks % CHECKS_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()
            in_rooms = await self._with_rooms(rights, "publish" if table is None else "table_write", name)
            try:
                if table is None:
                    in_rooms.check_publish([name])
                else:
                    in_rooms.check_table_write(table, [name.encode()])
            except (Forbidden, NoToken) as error:
                return error.message
        return None

    async def _with_rooms(self, rights: Rights, kind: str, name: str) -> Rights:
        """``rights`` with those of the user's rooms that the topic or key ``name`` may be in."""
        user, roles = rights.user, {}
        for room in {unquote(right.token_in(name) or "") for right in rights.room_rights if right.kind == kind}:
            if (user, room) not in self._roles and 0 < len(room.encode()) <= ROOM_BYTES_MAX:
                page = await self._main.tables.get(ROOMS_TABLE, [(user_prefix(user) + room).encode()])
                self._roles[user, room] = role_in(page.rows[0].value) if page.rows else None
            if (role := self._roles.get((user, room))) is not None:
                roles[room] = role
        return replace(rights, rooms=ListedRooms(roles)) if rights.room_rights else rights
