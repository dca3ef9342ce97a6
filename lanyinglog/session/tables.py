"""Answers reads of tables, for every protocol: checks the request and the client's rights, and waits for its seq."""

from __future__ import annotations

import trio

from lanyinglog.access.rights import Rights
from lanyinglog.access.room_guard import with_newest_rooms
from lanyinglog.errors import BadRequest, NoLeader, Trimmed
from lanyinglog.format.batch import decode_run
from lanyinglog.format.tables import KeySet, Row, RowPage, check_table, encode_key, encode_prefix, table_of, table_topic
from lanyinglog.log.interfaces import ReadableLog, ReadableTables
from lanyinglog.wire.requests import Subscribe
from lanyinglog.wire.tables import RowsGet, RowsScan

CATCH_UP_S_MAX = 1.0
"""How long a read waits for its ``min_seq``. After that, another node is the better choice."""


def read_now(asked: RowsGet | RowsScan, reader: ReadableLog, rights: Rights) -> RowPage | None:
    """Returns the rows that ``asked`` names if they can be read without waiting, and otherwise None. The caller then
    uses `read`.
    """
    if (
        rights.rooms is not None
        or isinstance(asked, RowsScan)
        or asked.put_seq is not None
        or reader.last_seq < asked.min_seq
        or not reader.has_state
    ):
        return None
    return reader.tables.get_now(asked.table, _checked_keys(asked, rights))


async def read(asked: RowsGet | RowsScan, reader: ReadableLog, rights: Rights) -> RowPage:
    """Reads the page of a table's rows that ``asked`` names. Raises `BadRequest`, `Forbidden`, and `NoLeader` or `Busy`
    if this node is behind.
    """
    rooms = rights.rooms
    if rooms is None:
        return await _read(asked, reader, rights)

    async def read_with_rooms() -> RowPage:
        while True:  # until the rights that chose the rows are those at their seq
            await rooms.load()
            version, page = rooms.version, await _read(asked, reader, rights)
            await catch_up(reader, page.seq)
            await rooms.memberships.reach(page.seq)
            if rooms.version == version:
                return page

    return await with_newest_rooms(rooms, read_with_rooms)


async def _read(asked: RowsGet | RowsScan, reader: ReadableLog, rights: Rights) -> RowPage:
    if isinstance(asked, RowsGet):
        keys = _checked_keys(asked, rights)
        tables = await as_of(reader, asked.min_seq)
        if asked.put_seq is not None:
            row = await _row_put_at(reader, asked.table, asked.put_seq)
            if row is None or row.deleted or row.key not in asked.keys:
                return RowPage([], reader.last_seq)
            return RowPage([row], reader.last_seq)
        return await tables.get(asked.table, keys)
    visible = rights.readable_keys(check_table(asked.table), encode_prefix(asked.prefix))
    after = encode_prefix(asked.after or "")
    tables = await as_of(reader, asked.min_seq)
    return await tables.scan(asked.table, visible, after=after, limit=asked.limit)


async def as_of(reader: ReadableLog, seq: int) -> ReadableTables:
    """Returns tables whose reads include message ``seq``. Raises `NoLeader` if this node is too far behind."""
    if reader.last_seq < seq:
        ahead = reader.tables.ahead_at(seq)
        if ahead is not None:
            return ahead
    await catch_up(reader, seq)
    return reader.tables


async def _row_put_at(reader: ReadableLog, table: str, seq: int) -> Row | None:
    """The change that message ``seq`` made to ``table``, if the log still has it.

    It must be alone in its run, as a single increment is. A long run would take too long to decode here.
    """
    await catch_up(reader, seq)
    try:
        page = await reader.read(after=seq - 1, filters=[table_topic(table)], messages_max=1, bytes_max=1)
    except Trimmed:
        return None
    for item in page.items:
        if item.first_seq == seq and item.count == 1:
            return Row.of(decode_run(item.run, first_seq=seq, timestamp=item.timestamp)[0])
    return None


def watched_keys(subscribe: Subscribe, rights: Rights) -> KeySet | None:
    """The keys that ``subscribe`` gets, or None if it does not watch a table. Raises `BadRequest` and `Forbidden`."""
    if subscribe.key_prefix is None:
        return None
    table = None
    if len(subscribe.filters) == 1:
        table = table_of(subscribe.filters[0])
    if table is None:
        raise BadRequest("a subscription with a key_prefix has one filter, the topic of a table")
    return rights.readable_keys(check_table(table), encode_prefix(subscribe.key_prefix))


def _checked_keys(asked: RowsGet, rights: Rights) -> list[bytes]:
    keys = sorted(set(map(encode_key, asked.keys)))
    rights.check_table_read(check_table(asked.table), keys)
    return keys


async def catch_up(reader: ReadableLog, seq: int) -> None:
    """Returns once ``reader`` has message ``seq``. Raises `NoLeader` if that takes too long."""
    if reader.last_seq < seq:
        with trio.move_on_after(CATCH_UP_S_MAX):
            await reader.wait_beyond(seq - 1)
    if reader.last_seq < seq:
        raise NoLeader(f"this node has messages up to seq {reader.last_seq}, not yet {seq}: try another node")
    if not reader.has_state:
        raise NoLeader("this node has to catch up before it can read: try another node")
