"""`Audiences`, which is ``client.audiences``: the sets of users that broadcasts go to."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple, SupportsFloat

import anyio.lowlevel

from lanyinglog.client.push.audience_index import audiences_of
from lanyinglog.client.push.log_access import LogAccess, first_rows
from lanyinglog.client.push.members import read_page
from lanyinglog.client.tables.paging import paged_get
from lanyinglog.errors import BadRequest, UnknownAudience
from lanyinglog.format import tables
from lanyinglog.format.tables import PAGE_ROWS_MAX
from lanyinglog.push.audiences import (
    ALL,
    after_audience,
    check_audience,
    check_score,
    member_key,
    member_of,
    member_prefix,
    member_value,
)
from lanyinglog.push.names import MEMBERS_TABLE
from lanyinglog.text.values import is_data_frame

COUNTED_MAX = 10_000
"""A list of audiences counts this many members of each."""

Users = Iterable[str] | Mapping[str, SupportsFloat | None]
"""Names, or each name with its score."""


class AudienceInfo(NamedTuple):
    """An audience and the number of its members. With ``more``, counting stopped there."""

    audience: str
    members: int
    more: bool = False


class MemberPage(NamedTuple):
    """Users with their scores. Unless ``after`` is None, pass it to get the next page."""

    users: dict[str, float | None]
    after: str | None


class Audiences:
    """Named sets of users. An audience exists while it has a member. See docs/broadcasts.md.

    A change of more than 1,000 users is not atomic. If it fails, repeat it. Methods raise `BadRequest` for an invalid
    argument, before they change anything.
    """

    def __init__(self, client: LogAccess) -> None:
        self._client = client

    async def add(
        self, audience: str, users: Iterable[str] | Mapping[str, SupportsFloat | None], *, replace: bool = False
    ) -> int:
        """Adds ``users``, or sets their scores. With ``replace``, removes all other members. Returns their number.

        A new member's inbox has none of the audience's earlier broadcasts. Adding a member again does not change that.
        An empty replacement raises `BadRequest`: to remove all members, use `delete`.
        """
        scores = await _scores_by_key(check_audience(audience), users)
        keys = list(scores)
        if replace:
            if not keys:
                raise BadRequest(f"an empty list would remove all members of {audience}: if that is meant, delete it")
            await self._client.table(MEMBERS_TABLE)._announce("audience_replace", audience)
        for at in range(0, len(keys), PAGE_ROWS_MAX):
            part = keys[at : at + PAGE_ROWS_MAX]
            stored = await paged_get(self._client.table(MEMBERS_TABLE), part, linearizable=True)
            values = {key: member_value(scores[key], stored.get(key)) for key in part}
            if puts := [tables.put(MEMBERS_TABLE, key, value) for key, value in values.items() if value is not None]:
                await self._client.publish_batch(puts)
        if replace:
            await self._remove_all_but(audience, scores)
        return len(scores)

    async def remove(self, audience: str, users: Iterable[str]) -> int:
        """Removes ``users``. Returns how many of them were members."""
        keys, removed = list(await _scores_by_key(check_audience(audience), users)), 0
        for at in range(0, len(keys), PAGE_ROWS_MAX):
            rows = await paged_get(self._client.table(MEMBERS_TABLE), keys[at : at + PAGE_ROWS_MAX], linearizable=True)
            removed += await self._delete(list(rows))
        return removed

    async def delete(self, audience: str) -> int:
        """Removes all members, and so the audience. Returns their number."""
        await self._client.table(MEMBERS_TABLE)._announce("audience_delete", check_audience(audience))
        return await self._remove_all_but(audience, {})

    async def info(self, audience: str, *, most: int | None = None) -> AudienceInfo:
        """Counts the members by reading them, and stops once it has ``most``. Raises `UnknownAudience` for none.

        The audience ``"*"`` is all users, to whom `Broadcasts.send_all` sends.
        """
        if most is not None and (type(most) is not int or most < 1):
            raise BadRequest(f"most must be a positive whole number, not {most!r:.99}")
        if audience != ALL:
            await self.check_exists(audience)
        info = await self._count(audience, most)
        if audience == ALL and not info.members:
            raise UnknownAudience("there are no users yet: nobody has a device, a preference or a notification")
        return info

    async def members(self, audience: str, *, after: str | None = None, limit: int = PAGE_ROWS_MAX) -> MemberPage:
        """Up to ``limit`` members, at most 1,000."""
        prefix = member_prefix(check_audience(audience))
        page = await self._client.table(MEMBERS_TABLE).page(
            prefix, after=None if after is None else prefix + after, limit=limit, linearizable=after is None
        )
        return MemberPage(dict(filter(None, map(member_of, page.rows))), page.after and page.after.removeprefix(prefix))

    async def check_exists(self, audience: str) -> None:
        """Raises `UnknownAudience` unless ``audience`` has a member."""
        prefix = member_prefix(check_audience(audience))
        if not (await first_rows(self._client.table(MEMBERS_TABLE), prefix, limit=1, linearizable=True)).rows:
            raise UnknownAudience(f"there is no audience {audience!r}, or it has no member")

    async def names(self) -> Sequence[str]:
        """The names of all audiences. It costs one read for each."""
        return await audience_names(self._client)

    async def list(self) -> Sequence[AudienceInfo]:
        """All audiences, by name. Up to 10,000 members of each are counted."""
        return [await self._count(name, COUNTED_MAX) for name in await self.names()]

    async def _count(self, audience: str, most: int | None) -> AudienceInfo:
        count, after = 0, None
        while True:
            is_first = audience == ALL and after is None  # callers have just read the members table linearizably
            listed, after = await read_page(self._client, audience, after, linearizable=is_first)
            count += len(listed)
            if after is None or (most is not None and count >= most):
                return AudienceInfo(audience, count, more=after is not None)

    async def _remove_all_but(self, audience: str, kept: Container[str]) -> int:
        table, removed, after = self._client.table(MEMBERS_TABLE), 0, None
        while True:
            page = await table.page(member_prefix(audience), after=after, linearizable=after is None)
            removed += await self._delete([row.key for row in page.rows if row.key not in kept])
            if (after := page.after) is None:
                return removed

    async def _delete(self, keys: Sequence[str]) -> int:
        if keys:
            await self._client.publish_batch([tables.delete(MEMBERS_TABLE, key) for key in keys])
        return len(keys)


async def audience_names(client: LogAccess, *, most: int | None = None) -> list[str]:
    table = client.table(MEMBERS_TABLE)
    names: list[str] = []
    page = await first_rows(table, limit=1, linearizable=True)
    while page.rows and len(names) != most:
        name, dot, _ = page.rows[0].key.partition(".")
        names += [name] if dot else []
        page = await first_rows(table, after=after_audience(name) if dot else name, limit=1)
    return sorted(names)


async def leave_all_audiences(client: LogAccess, user: str) -> None:
    """Removes ``user`` from every audience. Without an index, it costs one read for each."""
    own = await audiences_of(client, user, linearizable=True)
    keys = [member_key(audience, user) for audience in (await audience_names(client) if own is None else own)]
    found = list(await paged_get(client.table(MEMBERS_TABLE), keys, linearizable=False))
    for at in range(0, len(found), PAGE_ROWS_MAX):
        await client.publish_batch([tables.delete(MEMBERS_TABLE, key) for key in found[at : at + PAGE_ROWS_MAX]])


async def _scores_by_key(audience: str, users: Users) -> dict[str, float | None]:
    if isinstance(users, str | bytes) or not isinstance(users, Iterable):
        raise BadRequest(f"users must be a list of names, or map names to scores, not {users!r:.99}")
    if is_data_frame(users):
        raise BadRequest(
            'users must be names, not a whole DataFrame: pass one column, such as frame["user"], or with scores'
            ' dict(zip(frame["user"], frame["score"]))'
        )
    scores: dict[str, float | None] = {}
    for number, (user, score) in enumerate(users.items() if isinstance(users, Mapping) else ((u, None) for u in users)):
        scores[member_key(audience, user)] = check_score(user, score)
        if number % PAGE_ROWS_MAX == 0:  # a node runs this too, for requests over HTTP
            await anyio.lowlevel.checkpoint()
    return scores
