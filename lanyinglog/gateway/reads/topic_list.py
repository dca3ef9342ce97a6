"""Lists the topics that a caller may see, of all logs."""

from __future__ import annotations

import heapq
from contextlib import ExitStack
from operator import itemgetter
from typing import Any

from lanyinglog.format.routes import MAIN
from lanyinglog.gateway.reads.starts import LOG, check_exists, readers_of
from lanyinglog.gateway.routing.request import Request
from lanyinglog.log.reader import TOPICS_PAGE
from lanyinglog.session import authorize


async def topics_page(request: Request, after: str | None) -> dict[str, Any]:
    """Returns a page of the topics that the caller may see, in all logs, as the operation ``topics`` does. Rows outside
    ``main`` have the key ``log``.
    """
    rights, routes = request.rights, request.context.reader.routes
    if only := request.values[LOG.name]:
        await check_exists(request, only)
        logs: tuple[str, ...] = (only,)
    elif rights.everywhere:
        logs = routes.names
    else:
        logs = routes.logs_of([*rights.readable, *rights.in_any_room("subscribe")]) or (MAIN,)
    with ExitStack() as stack:
        readers = await readers_of(request, logs, stack)
        pages = [await authorize.visible_topics(rights, reader, after) for reader in readers]
    if logs == (MAIN,):
        return pages[0]
    lists = [
        page["rows"] if log == MAIN else [{**row, "log": log} for row in page["rows"]]
        for log, page in zip(logs, pages, strict=True)
    ]
    merged = list(heapq.merge(*lists, key=itemgetter("topic")))
    # Several logs can have dead letters of one name, and the next page begins after that name.
    ends = [row["topic"] for row in merged[TOPICS_PAGE - 1 : TOPICS_PAGE]]
    ends += [page["rows"][-1]["topic"] for page in pages if page["more"]]
    last = min(ends, default=None)
    rows = [row for row in merged if last is None or row["topic"] <= last]
    return {"rows": rows, "more": len(rows) < len(merged) or any(page["more"] for page in pages)}
