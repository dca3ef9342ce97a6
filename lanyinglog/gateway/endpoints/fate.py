"""The routes that tell what became of messages.

They ask through the node's internal client, which has full rights. So each removes what its caller may not see.
"""

from __future__ import annotations

from typing import Any

import trio

from lanyinglog.access.rights import Rights
from lanyinglog.errors import BadRequest
from lanyinglog.format.fate import FATES_LIMIT, FATES_LIMIT_MAX, JOBS_LIMIT, JOBS_LIMIT_MAX, Fate, Fates, JobState
from lanyinglog.format.groups import check_group
from lanyinglog.format.topics import check_filter
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.reads.message_json import DECODERS
from lanyinglog.gateway.reads.starts import LOG, client_of
from lanyinglog.gateway.routing.json_schema import COUNT, FLAG, TEXT, array_of, object_of, or_null
from lanyinglog.gateway.routing.parameters import FILTER_SCHEMA, GROUP_SCHEMA, Parameter, integer, number
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.session.authorize import seen_job, seen_message

_STATUSES = array_of({"$ref": "#/components/schemas/JobStatus"})
SCHEMAS = {
    "JobStatus": object_of(
        {
            "group": TEXT,
            "seq": COUNT,
            "state": {**TEXT, "enum": [state.value for state in JobState]},
            "why": TEXT,
            "redrives": COUNT,
        },
        **dict.fromkeys(("worker", "address", "host", "reason", "trace"), or_null(TEXT)),
        **dict.fromkeys(("waits_for", "process", "failures", "letter"), or_null(COUNT)),
        **dict.fromkeys(("started_at", "failed_at", "retry_at"), or_null(COUNT)),
    ),
    "Fate": object_of(
        {"log": TEXT, "seq": COUNT, "retained": FLAG, "groups": _STATUSES},
        timestamp=or_null(COUNT),
        topic=or_null(TEXT),
        key=or_null(TEXT),
    ),
    "Fates": object_of(
        {"messages": array_of({"$ref": "#/components/schemas/Fate"}), "searched": COUNT, "complete": FLAG}
    ),
    "JobPage": object_of({"jobs": _STATUSES, "more": FLAG}),
}
_OF_FATE = (
    integer("seq", "The message's seq. Give this, or filter.", least=1),
    Parameter("filter", "A topic or filter, whose newest messages are described.", check_filter, FILTER_SCHEMA),
    Parameter("key", "With filter: only messages with this key.", str, TEXT),
    number("limit", "With filter: the most messages.", least=1, most=FATES_LIMIT_MAX, default=FATES_LIMIT, whole=True),
    LOG,
)
_OF_JOBS = (
    Parameter("group", "The group's name.", check_group, GROUP_SCHEMA, "path"),
    integer("after", "List the jobs after this seq.", least=0, default=0),
    number("limit", "The most jobs.", least=1, most=JOBS_LIMIT_MAX, default=JOBS_LIMIT, whole=True),
    LOG,
)


async def _fate(request: Request) -> Response:
    """Tell what became of a message, or of the newest ones of a topic and key, in each consumer group and webhook."""
    seq, filter, key = request.values["seq"], request.values["filter"], request.values["key"]
    client = await client_of(request)
    if seq is not None and filter is None and key is None:
        fates = Fates([await client.fate(seq)], searched=1, complete=True)
    elif seq is None and filter is not None:
        request.rights.check_subscribe([filter])
        fates = await client.fates(filter, key=key, limit=request.values["limit"])
    else:
        raise BadRequest("give either seq, or filter and perhaps key, as in fate?filter=orders&key=4711")
    return await trio.to_thread.run_sync(_response, request.rights, fates, limiter=DECODERS)


def _response(rights: Rights, fates: Fates) -> Response:
    messages = [_seen_fate(rights, fate) for fate in fates.messages]
    return as_json({"messages": messages, "searched": fates.searched, "complete": fates.complete})


def _seen_fate(rights: Rights, fate: Fate) -> dict[str, Any]:
    message = seen_message(rights, fate.as_dict())
    return message | {"groups": [seen_job(rights, row) for row in message["groups"]]}


async def _jobs(request: Request) -> Response:
    """List a consumer group's running and retrying jobs, by seq."""
    client = await client_of(request)
    values = request.values
    page = await client.group_jobs(values["group"], after=values["after"], limit=values["limit"])
    return as_json({"jobs": [seen_job(request.rights, job.as_dict()) for job in page.jobs], "more": page.more})


ROUTES = (
    Route(
        "GET", "/v1/fate", Rule.WATCH, _fate, _OF_FATE, gives={JSON: "Fates"}, tag=Tag.GROUPS, operation_id="getFate"
    ),
    Route(
        "GET",
        "/v1/groups/{group}/jobs",
        Rule.WATCH,
        _jobs,
        _OF_JOBS,
        gives={JSON: "JobPage"},
        tag=Tag.GROUPS,
        operation_id="listJobs",
    ),
)
