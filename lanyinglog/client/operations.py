"""Sends an operation to the logs that it concerns, and combines their answers.

| operations | go to |
|---|---|
| those with a ``group`` | the log that has the group |
| ``topics``, ``groups``, ``delayed`` | each log that can have rows. Rows outside ``main`` get the key ``log`` |
| ``topic_purge`` | each log of the filter |
| ``delayed_cancel`` | the log that the id names |
| all others | ``main`` |
"""

from __future__ import annotations

import heapq
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

import anyio

from lanyinglog.client import calls
from lanyinglog.client.logs import Logs
from lanyinglog.errors import LanyingError, UnknownGroup
from lanyinglog.format.delayed import split_delayed_id, with_log
from lanyinglog.format.routes import MAIN, AmbiguousLog, Routes, in_words
from lanyinglog.format.topics import check_filter
from lanyinglog.wire.operations import operation

LISTINGS = ("topics", "groups", "delayed")
CLUSTER_WIDE = ("logs", "log_create", "log_remove", "log_nodes", "keys", "key_set", "key_remove", "key_revoke")
"""These go to ``main`` even from a client that is bound to another log."""
Select = Callable[[calls.Rows, calls.Rows], bool]
T = TypeVar("T")


async def ask(
    logs: Logs,
    log: str | None,
    verb: str,
    arguments: Mapping[str, Any],
    *,
    timeout: float,
    select: Select | None = None,
    filter: str | None = None,
) -> dict[str, Any]:
    """`calls.ask` in ``log``, or if that is None, in the logs that it concerns. ``filter`` is that of a listing."""
    operation(verb).check(arguments)
    ask_in = partial(_ask_in, logs, verb, arguments, timeout, select)
    if verb == "delayed_cancel":
        named = split_delayed_id(arguments["id"])[1]
        return await ask_in(log or MAIN if named == MAIN else named)
    if log is not None:
        return await ask_in(MAIN if verb in CLUSTER_WIDE else log)
    if verb in LISTINGS:
        listing = partial(_list, ask_in, operation(verb).pages_by, filter or arguments.get("filter"))
        return await logs.routed(listing, timeout=timeout, is_read=True)
    if verb == "topic_purge":
        return await _purge(logs, ask_in, check_filter(arguments["filter"]), timeout)
    if "group" in arguments:

        async def in_its_log(routes: Routes) -> dict[str, Any]:
            return await ask_in(await find_group(logs, routes, arguments["group"], timeout=timeout))

        return await logs.routed(in_its_log, timeout=timeout)
    return await ask_in(MAIN)


async def _ask_in(
    logs: Logs, verb: str, arguments: Mapping[str, Any], timeout: float, select: Select | None, log: str
) -> dict[str, Any]:
    try:
        answer = await calls.ask(logs.servers(log), verb, arguments, timeout=timeout, select=select)
    except LanyingError as error:
        if log != MAIN and log not in error.message:
            error.message = f"the log {log}: {error.message}"
            error.args = (error.message,)
        raise
    if log != MAIN and (verb in LISTINGS or verb == "delayed_cancel" or "group" in arguments):
        for row in answer["rows"] if verb in LISTINGS else [answer]:
            row["log"] = log
            if verb.startswith("delayed"):
                row["id"] = with_log(split_delayed_id(row["id"])[0], log)
    return answer


async def _list(
    ask_in: Callable[[str], Awaitable[dict[str, Any]]], sorted_by: str, filter: str | None, routes: Routes
) -> dict[str, Any]:
    pages = await in_each(routes.names if filter is None else routes.logs_of([check_filter(filter)]), ask_in)
    if len(pages) == 1:
        return pages[0]

    def key(row: dict[str, Any]) -> str:
        return split_delayed_id(row["id"])[0] if sorted_by == "id" else str(row[sorted_by])

    rows = list(heapq.merge(*(page["rows"] for page in pages), key=key))
    return {"rows": rows, "more": any(page["more"] for page in pages)}


async def _purge(
    logs: Logs, ask_in: Callable[[str], Awaitable[dict[str, Any]]], filter: str, timeout: float
) -> dict[str, Any]:
    """Returns the first log's answer. A log that the client learns of meanwhile is purged too."""
    answers: dict[str, dict[str, Any]] = {}

    async def purge_in(log: str) -> None:
        answers[log] = await ask_in(log)

    async def purge_all(routes: Routes) -> dict[str, Any]:
        while left := [log for log in logs.routes.logs_of([filter]) if log not in answers]:
            await in_each(left, purge_in)
        return answers[logs.routes.logs_of([filter])[0]]

    return await logs.routed(purge_all, timeout=timeout)


async def in_each(names: Sequence[str], call: Callable[[str], Awaitable[T]]) -> list[T]:
    """Runs ``call`` for each log concurrently. If some fail, it raises the first log's error when all have ended."""
    if len(names) == 1:
        return [await call(names[0])]
    results: dict[str, T] = {}
    errors: dict[str, LanyingError] = {}

    async def run(name: str) -> None:
        try:
            results[name] = await call(name)
        except LanyingError as error:
            errors[name] = error

    async with anyio.create_task_group() as tasks:
        for name in names:
            tasks.start_soon(run, name)
    for name in filter(errors.__contains__, names):
        raise errors[name]
    return [results[name] for name in names]


async def find_group(logs: Logs, routes: Routes, group: str, *, timeout: float) -> str:
    """The log that has ``group``, or the only log. Raises `UnknownGroup` if none has it, `AmbiguousLog` if several do.

    Once it is found, the other logs get only `Timing.silence_s` more, so that one that is down holds up no other.
    """
    if not routes:
        return MAIN
    found: list[str] = []

    async def look_in(log: str) -> None:
        try:
            await _ask_in(logs, "group_info", {"group": group}, timeout, None, log)
        except UnknownGroup:
            return
        except LanyingError:
            if not found:
                raise
            return
        found.append(log)
        patience.deadline = min(patience.deadline, anyio.current_time() + logs.main.timing.silence_s)

    with anyio.CancelScope() as patience:
        await in_each(routes.names, look_in)
    if len(found) > 1:
        names = in_words(log for log in routes.names if log in found)
        raise AmbiguousLog(f"the logs {names} each have a group {group!r}")
    if not found:
        raise UnknownGroup(f"none of the logs {in_words(routes.names)} has a group {group!r}")
    return found[0]
