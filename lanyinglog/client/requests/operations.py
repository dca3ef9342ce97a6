"""Sends an operation to the logs that it concerns (`wire.operations.InLog`), and combines their answers.

An answer or row from a log other than ``main`` gets the key ``log``, if the caller can't know where it is from.
"""

from __future__ import annotations

import heapq
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

import anyio

from lanyinglog.client.logs import Logs
from lanyinglog.client.requests import calls
from lanyinglog.errors import BadTopic, LanyingError, UnknownGroup
from lanyinglog.format.delayed import split_delayed_id, with_log
from lanyinglog.format.routes import MAIN, AmbiguousLog, Routes, in_words
from lanyinglog.format.topics import check_filter, escaped_spellings, lacks_escapes
from lanyinglog.wire.operations import InLog, Operation, operation
from lanyinglog.wire.requests import FILTERS_MAX

DOTTED_NAME_SEARCH_MS = 200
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
    """Runs the operation ``verb`` (`calls.ask`) in ``log``, or if that is None, in the logs that it concerns.
    ``filter`` is that of a listing.
    """
    row = operation(verb)
    row.check(arguments)
    ask_in = partial(_ask_in, logs, row, arguments, timeout, select)

    async def in_log_of_group(routes: Routes) -> dict[str, Any]:
        return await ask_in(await find_group(logs, routes, arguments["group"], timeout=timeout))

    if verb == "topic_purge":
        await _check_escapes(logs, log, check_filter(arguments["filter"]), timeout)
    match row.logs:
        case InLog.MAIN:
            return await ask_in(MAIN)
        case InLog.OF_ID if (named := split_delayed_id(arguments["id"])[1]) != MAIN:
            return await ask_in(named)
        case InLog.WITH_ROWS if log is None:
            listing = partial(_list, ask_in, row.pages_by, filter or arguments.get("filter"))
            return await logs.routed(listing, timeout=timeout, is_read=True)
        case InLog.OF_FILTER if log is None:
            return await _in_logs_of(logs, ask_in, check_filter(arguments["filter"]), timeout)
        case InLog.OF_GROUP if log is None:
            return await logs.routed(in_log_of_group, timeout=timeout)
    return await ask_in(MAIN if log is None else log)


async def _ask_in(
    logs: Logs, asked: Operation, arguments: Mapping[str, Any], timeout: float, select: Select | None, log: str
) -> dict[str, Any]:
    try:
        answer = await calls.ask(logs.servers(log), asked.verb, arguments, timeout=timeout, select=select)
    except LanyingError as error:
        if log != MAIN and log not in error.message:
            error.message = f"the log {log}: {error.message}"
            error.args = (error.message,)
        raise
    if log != MAIN and asked.logs in (InLog.WITH_ROWS, InLog.OF_ID, InLog.OF_GROUP):
        for row in answer["rows"] if asked.pages_by else [answer]:
            row["log"] = log
            if "id" in asked.gives:  # that of a delayed message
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


async def _check_escapes(logs: Logs, log: str | None, filter: str, timeout: float) -> None:
    """Raises `BadTopic` if ``filter`` matches no message, although it would with the escapes of a name. Such a purge
    would seem to erase a person, and erase nothing.

    The client asks, because the escaped name may belong to another log.
    """
    spellings = escaped_spellings(filter)[:FILTERS_MAX]
    # A filter with an early wildcard may take a search of the whole index. Only a likely mistake is worth that.
    within_ms = None if lacks_escapes(filter) else DOTTED_NAME_SEARCH_MS

    async def search(routes: Routes, filters: Sequence[str]) -> list[dict[str, Any]]:
        arguments = {"filters": list(filters), "within_ms": within_ms}
        ask_in = partial(_ask_in, logs, operation("filter_match"), arguments, timeout, None)
        return await in_each(routes.logs_of(filters) if log is None else [log], ask_in)

    async def find_meant(routes: Routes) -> str | None:
        if any(found["filter"] or not found["complete"] for found in await search(routes, [filter])):
            return None
        return next((found["filter"] for found in await search(routes, spellings) if found["filter"]), None)

    meant = await logs.routed(find_meant, timeout=timeout, is_read=True) if spellings else None
    if meant is not None:
        error = BadTopic(f"no topic matches {filter}, so nothing was purged, but some match {meant}")
        error.advice = "the names of users and rooms are escaped in topics: use that spelling"
        raise error


async def _in_logs_of(
    logs: Logs, ask_in: Callable[[str], Awaitable[dict[str, Any]]], filter: str, timeout: float
) -> dict[str, Any]:
    """Calls ``ask_in`` for each log that ``filter`` spans, and returns the first log's answer. A log that the client
    learns of meanwhile is asked too.
    """
    answers: dict[str, dict[str, Any]] = {}

    async def ask_one(log: str) -> None:
        answers[log] = await ask_in(log)

    async def ask_all(routes: Routes) -> dict[str, Any]:
        while left := [log for log in logs.routes.logs_of([filter]) if log not in answers]:
            await in_each(left, ask_one)
        return answers[logs.routes.logs_of([filter])[0]]

    return await logs.routed(ask_all, timeout=timeout)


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
            await _ask_in(logs, operation("group_info"), {"group": group}, timeout, None, log)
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
