"""Delayed messages over HTTP: list and cancel. `publish` schedules them."""

from __future__ import annotations

from dataclasses import replace

from lanyinglog.errors import LanyingError
from lanyinglog.format.delayed import ID_PATTERN, check_delayed_id
from lanyinglog.format.json_lines import utc_time
from lanyinglog.gateway.http.responses import JSON, Response, as_json, problem
from lanyinglog.gateway.reads.read import COUNT_MAX, FILTER
from lanyinglog.gateway.routing.parameters import Parameter, number
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.session import authorize

_SCHEMA = {"type": "string", "pattern": ID_PATTERN}
_ID = Parameter("id", "The id that the publish or the listing gave.", check_delayed_id, _SCHEMA, "path")
_LISTING = (
    replace(FILTER, text="Topic filter. Default: all topics.", default=None, many_max=1),
    Parameter("after", "Continue after this id: the after value of the previous response.", check_delayed_id, _SCHEMA),
    number("count", "Maximum number of rows to return.", least=1, most=COUNT_MAX, default=100, whole=True),
)


async def _list(request: Request) -> Response:
    """List pending delayed messages. The earliest comes first."""
    client, values = await request.context.client.get(), request.values
    found = await client.delayed(values["filter"], after=values["after"], limit=values["count"] + 1)
    rows = [{**message._asdict(), "time": utc_time(message.due)} for message in found[: values["count"]]]
    return as_json({"rows": rows, "after": rows[-1]["id"] if len(found) > len(rows) else None})


async def _cancel(request: Request) -> Response:
    """Cancel a delayed message. The outcome says whether it is cancelled, or was published first."""
    arguments = authorize.confined({"id": request.values[_ID.name]}, "delayed_cancel", request.rights)
    try:
        return as_json(await (await request.context.client.get()).ask("delayed_cancel", **arguments))
    except LanyingError as error:
        return problem(error, if_unknown="retry the request, which is idempotent")


ROUTES = (
    Route(
        "GET",
        "/v1/delayed",
        Rule.MONITOR,
        _list,
        _LISTING,
        gives={JSON: "DelayedMessages"},
        tag=Tag.MESSAGES,
        operation_id="listDelayedMessages",
    ),
    Route(
        "DELETE",
        "/v1/delayed/{id}",
        Rule.WRITER,
        _cancel,
        (_ID,),
        gives={JSON: "Cancellation"},
        tag=Tag.MESSAGES,
        operation_id="cancelDelayedMessage",
    ),
)
