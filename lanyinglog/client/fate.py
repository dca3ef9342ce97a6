"""Asks the leaders what became of messages. In each function, ``log`` is the one that the client is bound to."""

from __future__ import annotations

from typing import Any

from lanyinglog.client.logs import Logs
from lanyinglog.client.requests import calls, operations
from lanyinglog.errors import BadRequest
from lanyinglog.format.fate import FATE_KEY_BYTES_MAX, JOBS_LIMIT_MAX, Fate, Fates, JobPage, JobStatus
from lanyinglog.format.routes import MAIN, AmbiguousLog, Routes, in_words


async def fate_of_seq(logs: Logs, log: str | None, seq: int, *, timeout: float) -> Fate:
    async def ask(routes: Routes) -> Fate:
        if log is None and routes:
            raise AmbiguousLog(f"the logs {in_words(routes.names)} each have their own seqs")
        name = log or MAIN
        answer = await operations.ask(logs, name, "message_fate", {"seq": seq}, timeout=timeout)
        groups = [JobStatus.of(row) for row in answer["rows"]]
        return Fate(name, seq, answer["retained"], answer["timestamp"], answer["topic"], answer["key"], groups)

    return await logs.routed(ask, timeout=timeout, is_read=True)


async def newest_fates(
    logs: Logs, log: str | None, filter: str, *, key: str | bytes | None, limit: int, timeout: float
) -> Fates:
    arguments = {"filter": filter, "key_hex": _key_hex(key), "limit": limit}

    async def search_in(name: str) -> dict[str, Any]:
        return await operations.ask(logs, name, "message_search", arguments, timeout=timeout)

    async def search(routes: Routes) -> dict[str, dict[str, Any]]:
        names = routes.logs_of([filter])
        if log is not None:
            names = (log,)
        return dict(zip(names, await operations.in_each(names, search_in), strict=True))

    answers = await logs.routed(search, timeout=timeout, is_read=True)
    matches = []
    for name, answer in answers.items():
        matches += [(match["timestamp"], name, match["seq"]) for match in answer["matches"]]
    matches.sort(reverse=True)
    return Fates(
        messages=[await fate_of_seq(logs, name, seq, timeout=timeout) for _, name, seq in matches[:limit]],
        searched=sum(answer["searched"] for answer in answers.values()),
        complete=all(answer["complete"] for answer in answers.values()),
    )


async def job_page(logs: Logs, log: str | None, group: str, *, after: int, limit: int, timeout: float) -> JobPage:
    if type(limit) is not int or not 1 <= limit <= JOBS_LIMIT_MAX:
        raise BadRequest(f"limit must be from 1 to {JOBS_LIMIT_MAX}, not {limit!r:.99}")

    def select(rows: calls.Rows, page: calls.Rows) -> bool:
        rows += page
        return len(rows) < limit

    arguments = {"group": group, "after": after}
    answer = await operations.ask(logs, log, "group_jobs", arguments, timeout=timeout, select=select)
    jobs = [JobStatus.of(row) for row in answer["rows"][:limit]]
    return JobPage(jobs, more=answer["more"] or len(answer["rows"]) > limit)


def _key_hex(key: str | bytes | None) -> str | None:
    if key is None:
        return None
    if isinstance(key, str):
        key = key.encode(errors="surrogateescape")
    if not isinstance(key, bytes) or len(key) > FATE_KEY_BYTES_MAX:
        raise BadRequest(f"key must be text or bytes, of at most {FATE_KEY_BYTES_MAX} bytes, not {key!r:.99}")
    return key.hex()
