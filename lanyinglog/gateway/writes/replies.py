"""``POST /v1/request/TOPIC``: publishes a request, and responds with its reply.

The node's own client receives the reply, on a topic for this request alone. The caller learns that topic, and may read
it at a node of the previous release, so no other caller's reply may go there.
"""

from __future__ import annotations

from http import HTTPStatus

from lanyinglog.client.request_reply import SINGLE_USE
from lanyinglog.errors import BadRequest, LanyingError, Outcome, OutcomeUnknown
from lanyinglog.format.batch import MESSAGE_BYTES_MAX
from lanyinglog.format.content import CONTENT_TYPE
from lanyinglog.format.json_lines import to_line
from lanyinglog.gateway.http.responses import JSON, Response, problem
from lanyinglog.gateway.routing.parameters import number
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.writes.publish import KEY, TOPIC
from lanyinglog.gateway.writes.trace_context import context_of

_TIMEOUT = number("timeout", "How long to wait for the reply, in seconds.", least=0.1, most=600, default=10)
_DEFAULT_TYPE = "application/x-www-form-urlencoded"
"""curl sends it with any body."""
_NO_REPLY = "the request is stored, and may still be processed: check that a responder runs, or raise timeout"


async def _request(request: Request) -> Response | None:
    """Publish a request and wait for its reply. The body is the request's payload, byte for byte."""
    topic, key, timeout = (request.values[parameter.name] for parameter in (TOPIC, KEY, _TIMEOUT))
    request.check_publish([topic])
    if "idempotency-key" in request.headers:
        raise BadRequest("a request can't have an Idempotency-Key, because each has its own reply: omit the header")
    payload = await request.read_body(MESSAGE_BYTES_MAX)
    headers = context_of(request.headers)
    content_type = request.headers.get(CONTENT_TYPE, "")
    if content_type not in ("", _DEFAULT_TYPE):
        headers[CONTENT_TYPE] = content_type
    client = await request.context.client.get()
    request.check_publish([topic])  # its user may have lost that right meanwhile
    request.spend(1, len(topic) + len(payload) + len(key or b"") + sum(map(len, headers.values())))
    reply = None
    try:
        async with request.watch_disconnect(can_resume=False):
            reply = await client.request(
                topic, payload, key=key, headers=headers, reply_topic=SINGLE_USE, timeout=timeout
            )
    except TimeoutError as error:
        return problem(OutcomeUnknown(str(error)), if_unknown=_NO_REPLY)
    if reply is None:
        return None  # the caller has gone
    try:
        request.check_publish([topic])
    except LanyingError as error:
        error = type(error)(error.message)  # the original may be shared with other requests
        error.outcome = Outcome.UNKNOWN
        return problem(error)
    request.context.own_writes.gave(reply.log, reply.seq)
    return Response(HTTPStatus.OK, to_line(reply), JSON, must_send=True)


ROUTES = (
    Route(
        "POST",
        "/v1/request/{topic}",
        Rule.BY_NAME,
        _request,
        (TOPIC, KEY, _TIMEOUT),
        {"application/octet-stream": "Payload"},
        {JSON: "StoredMessage"},
        tag=Tag.MESSAGES,
        operation_id="sendRequest",
    ),
)
