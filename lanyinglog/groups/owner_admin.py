"""The operations on what owners hold of the shared limits (`format.owners`): list it, and free it."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from heapq import nlargest
from operator import itemgetter
from typing import Any

import trio

from lanyinglog.access.shared_rows import own_group_test, own_row_test
from lanyinglog.errors import BadRequest, Busy, Conflict, StorageFull
from lanyinglog.format.batch import RunParts, encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.conditions import Condition, encode_conditions
from lanyinglog.format.levels import DISOWNED_GROUPS_SINCE
from lanyinglog.format.mqtt_sessions import is_shared_group
from lanyinglog.format.owners import SharedLimit, SharedRows, is_owner, key_and_user
from lanyinglog.format.tables import DELETES_WHEN_FULL_MAX, Row, table_topic
from lanyinglog.log.service import LogService
from lanyinglog.machine import delayed, groups, producers
from lanyinglog.machine.commands import KIND_CANCEL, KIND_GROUP, KIND_MQTT_DUTY
from lanyinglog.machine.groups import encode_change
from lanyinglog.machine.mqtt import sessions as mqtt_sessions
from lanyinglog.machine.mqtt.commands import encode_duty
from lanyinglog.machine.state_machine import StateMachine

OWNERS_LISTED_MAX = 5
"""For each limit, the owners that hold the most."""
FREED_AT_ONCE = 256
SEARCH_STEP = 4_096
FREE_S = 1.0
"""A request to free stops after about this long, and says where to go on."""
RETRY_S = 0.05


class OwnerAdmin:
    def __init__(self, service: LogService) -> None:
        self._reader, self._proposer = service.reader, service.proposer

    async def usage(self, owner: str | None = None, percent_min: int | None = None) -> dict[str, Any]:
        """Lists the shared limits that are used to ``percent_min``, each with its largest owners or with ``owner``."""
        await self._proposer.newest_seq()
        tables, limits = self._reader.tables, self._reader.table_limits
        sizes, least = await tables.sizes(), (percent_min or 0) / 100
        of_tables = {
            limits.count_limit: len(sizes),
            limits.bytes_limit(trio.current_time()): sum(size.bytes for size in sizes.values()),
        }
        is_listed = any(used >= least * limit.most for limit, used in of_tables.items())
        held = await tables.held(owner) if is_listed else ({}, {})
        usages = [*zip(of_tables, of_tables.values(), held, strict=True), *shared_usage(self._reader.machine)]
        keys = self._reader.access.keys
        rows = [_row(limit, used, held, owner, keys) for limit, used, held in usages if used >= least * limit.most]
        return {"limits": rows}

    async def owner_free(
        self, owner: str, after: str | None = None, shared: str | None = None, keep: Sequence[str] | None = None
    ) -> dict[str, Any]:
        """Removes some of what ``owner`` holds, and counts it. Unless ``after`` is null, call it again with that.

        Sessions go first, and delayed batches before rows, because their wills and puts would make new rows.
        ``shared`` says what becomes of the rows and groups that are not the user's own (`access.shared_rows`). ``keep``
        names groups that stay, and tables of which no row is deleted.
        """
        if not is_owner(owner):
            raise BadRequest(f"an owner is token:KEY:USER or anyone, not {owner!r:.99}")
        if shared not in (None, *SharedRows):
            raise BadRequest(f"shared must be keep, disown or delete, not {shared!r}")
        mode, keep = SharedRows(shared or SharedRows.DISOWN), keep or ()
        await self._proposer.newest_seq()
        ends_at, freed = trio.current_time() + FREE_S, Counter[str]()
        groups_before = self._reader.machine.groups.held[owner]
        machine = self._reader.machine
        epochs = await owned_keys(machine.mqtt.table.by_epoch, owner, machine.mqtt.table.of_owner)
        names, kept_groups = await self._sorted_groups(owner, mode, keep)
        keys = await owned_keys(machine.delayed.owned, owner, machine.delayed.held)
        for name, count, commands in self._removals(owner, iter(epochs), names, keys):
            for ticket in [self._proposer.command(kind, body) for kind, body in commands]:
                await ticket.wait()
            freed[name] += count
            # The groups of shared subscriptions go with their sessions.
            freed["groups"] = max(freed["groups"], groups_before - self._reader.machine.groups.held[owner])
            if count and trio.current_time() >= ends_at:
                return _answer(freed, after or "")
        if not after:  # later calls would count again the groups that keep their owner
            # The group of a shared subscription has stayed if it has other subscribers.
            kept_groups += [name for name in names if name in machine.mqtt.table.of_group]
            freed["shared_groups"] = len(kept_groups)
            if mode != SharedRows.KEEP:
                freed["disowned_groups"] = await self._disown_groups(owner, kept_groups)
        from_table, _, key = (after or "").partition("\0")
        for table in sorted(name for name in await self._reader.tables.tables_of(owner) if name >= from_table):
            next_key: str | None = key if table == from_table else ""
            is_deleted = self._deletion_test(owner, table, mode, keep)
            while next_key is not None:
                if trio.current_time() >= ends_at and (table, next_key) != (from_table, key):
                    return _answer(freed, f"{table}\0{next_key}")
                page = await self._reader.tables.scan_owned(
                    table, owner, after=next_key.encode(), limit=DELETES_WHEN_FULL_MAX
                )
                kept = {row.key: row for row in page.rows if not is_deleted(row.key)}
                try:
                    freed["rows"] += await self._delete(
                        table, [row.key.encode() for row in page.rows if row.key not in kept]
                    )
                    if kept and mode != SharedRows.KEEP:
                        await self._disown(table, list(kept.values()))
                    freed["shared_rows"] += len(kept)
                    next_key = page.after
                except (Busy, Conflict):  # a full disk takes one batch of deletes at a time
                    await trio.sleep(RETRY_S)
        return _answer(freed, None)

    async def _sorted_groups(self, owner: str, mode: SharedRows, keep: Container[str]) -> tuple[list[str], list[str]]:
        """Returns the names of the groups of ``owner`` that are to be removed, and of those that stay."""
        known = self._reader.machine.groups
        is_own = own_group_test(owner, self._reader.access.keys)
        removed, kept = [], []
        for name in await owned_keys(known.table, owner, known.held):
            group = known.table.get(name)
            if group is None:  # it was removed during the search
                continue
            is_of_mqtt = is_shared_group(name, group.settings.filters)  # `_removals` spares it while it has sessions
            if name not in keep and (mode == SharedRows.DELETE or is_of_mqtt or is_own(name)):
                removed.append(name)
            else:
                kept.append(name)
        return removed, kept

    async def _disown_groups(self, owner: str, names: list[str]) -> int:
        """Takes ``owner`` from the groups ``names``, and counts them. Below `DISOWNED_GROUPS_SINCE` they keep it."""
        if self._reader.level < DISOWNED_GROUPS_SINCE:
            return 0
        for part in _parts(names):
            table = self._reader.machine.groups.table
            owned = [name for name in part if name in table and table[name].owner == owner]
            for ticket in [self._proposer.command(KIND_GROUP, encode_change("disown", name)) for name in owned]:
                await ticket.wait()
        return len(names)

    def _deletion_test(self, owner: str, table: str, mode: SharedRows, keep: Container[str]) -> Callable[[str], bool]:
        """Returns a test of whether a row that ``owner`` holds in ``table``, given by its key, is to be deleted."""
        if table in keep:
            return lambda row: False
        if mode == SharedRows.DELETE:
            return lambda row: True
        return own_row_test(owner, table, self._reader.access.keys)

    def _removals(
        self, owner: str, owned: Iterator[int], group_names: list[str], delayed_keys: list[bytes]
    ) -> Iterator[tuple[str, int, list[tuple[int, bytes]]]]:
        """Each next step: what it frees, how many of them, and its commands."""
        machine = self._reader.machine
        sessions = machine.mqtt.table
        if owner in sessions.of_owner:
            while epochs := sessions.for_one_command(owned, FREED_AT_ONCE):
                yield "sessions", len(epochs), [(KIND_MQTT_DUTY, encode_duty("remove", epochs))]
        if owner in machine.groups.held:
            table = machine.groups.table
            for found in _parts(group_names):
                # Since the search, another client may have taken the name of a removed group. The group of a shared
                # subscription stays until its last subscriber has gone.
                names = [name for name in found if name in table and table[name].owner == owner]
                names = [name for name in names if name not in sessions.of_group]
                yield "groups", len(names), [(KIND_GROUP, encode_change("remove", name)) for name in names]
        for keys in _parts(delayed_keys):
            yield "delayed", len(keys), [(KIND_CANCEL, key) for key in keys]

    async def _delete(self, table: str, keys: Sequence[bytes]) -> int:
        if keys:
            await self._write(encode_in_parts(table_topic(table), [b""] * len(keys), keys))
        return len(keys)

    async def _disown(self, table: str, rows: Sequence[Row]) -> None:
        """Writes ``rows`` again without an owner. Raises `Conflict` if one of them has changed, or this could bring
        back a member who was removed.
        """
        values, keys = [row.value for row in rows], [row.key.encode() for row in rows]
        run = encode_in_parts(table_topic(table), values, keys, [row.headers for row in rows])
        try:
            await self._write(run, encode_conditions([Condition(table, row.key, row.seq) for row in rows]))
        except StorageFull as full:
            advice = "free with --shared keep or --shared delete, which write no row"
            raise StorageFull(f"the shared rows of {table} can't be disowned: {full.message}; {advice}") from full

    async def _write(self, run: RunParts, conditions: bytes = b"") -> None:
        batch = parse_batch(encode_batch(secrets.token_bytes(16), 1, [run], conditions=conditions))
        await self._proposer.submit(batch, received=trio.current_time()).wait()


def shared_usage(machine: StateMachine) -> Iterator[tuple[SharedLimit, int, Mapping[str, int]]]:
    """Each shared limit of the state machine, how much of it is used, and how much each owner holds."""
    batches, batch_bytes = delayed.shared_limits()
    yield batches, len(machine.delayed.sizes), machine.delayed.held
    yield batch_bytes, machine.delayed.bytes, machine.delayed.held_bytes
    yield groups.shared_limit(), len(machine.groups.table), machine.groups.held
    yield SharedLimit(producers.PRODUCERS_MAX, "producers"), len(machine.producers), machine.producers.held
    mqtt, limits = machine.mqtt, mqtt_sessions.shared_limits()
    yield limits.sessions, len(mqtt), mqtt.table.of_owner
    yield limits.subscriptions, mqtt.table.subscriptions, mqtt.table.held_subscriptions
    yield limits.will_bytes, mqtt.wills.bytes, mqtt.wills.held_bytes
    yield limits.shared_groups, len(mqtt.table.of_group), mqtt.held_groups


async def owned_keys(table: Mapping[Any, Any], owner: str, owners: Container[str]) -> list[Any]:
    """The keys of what ``owner`` has in ``table``, if it is among ``owners``. Other tasks run between the steps."""
    keys, found = list(table) if owner in owners else [], []
    for start in range(0, len(keys), SEARCH_STEP):
        await trio.lowlevel.checkpoint()
        found += [key for key in keys[start : start + SEARCH_STEP] if key in table and table[key].owner == owner]
    return found


def _parts(found: list[Any]) -> Iterator[list[Any]]:
    return (found[start : start + FREED_AT_ONCE] for start in range(0, len(found), FREED_AT_ONCE))


def _answer(freed: Counter[str], after: str | None) -> dict[str, Any]:
    counts = ("rows", "delayed", "groups", "sessions", "shared_rows", "shared_groups", "disowned_groups")
    return {name: freed[name] for name in counts} | {"after": after}


def _row(
    limit: SharedLimit, used: int, held: Mapping[str, int], owner: str | None, keys: Container[str]
) -> dict[str, Any]:
    of_owners = (
        (holding for holding in held.items() if is_owner(holding[0]))
        if owner is None
        else [(owner, held.get(owner, 0))]
    )
    largest = [
        (*key_and_user(name, keys), size) for name, size in nlargest(OWNERS_LISTED_MAX, of_owners, key=itemgetter(1))
    ]
    users = [{"key": key, "user": user or None, "held": size} for key, user, size in largest if size]
    return {"limit": limit.unit, "used": used, "max": limit.most, "users": users}
