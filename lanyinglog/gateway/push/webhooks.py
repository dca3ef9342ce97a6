"""The routes for webhooks. Changing one needs an administrator, because a webhook can read any topic."""

from __future__ import annotations

from msgspec import structs

from lanyinglog.client.push.webhooks import Webhooks
from lanyinglog.errors import BadRequest
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.reads.starts import LOG
from lanyinglog.gateway.routing.json_body import read_object
from lanyinglog.gateway.routing.parameters import Parameter, number
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.push.webhooks.settings import LIMIT_BOUNDS
from lanyinglog.push.webhooks.webhook import NAME_PATTERN, OVERLAP_S, OVERLAP_S_MAX, check_name
from lanyinglog.wire.fields import SEQ_MAX

NAME_SCHEMA = {"type": "string", "pattern": f"^{NAME_PATTERN}$"}
_NAME = Parameter("webhook", "The webhook's name.", check_name, NAME_SCHEMA, "path")
_OVERLAP = number("overlap", "Seconds for which the old secret signs too.", most=OVERLAP_S_MAX, default=OVERLAP_S)
_SEQ = number("seq", "Only the attempts of this message.", least=1, most=SEQ_MAX, default=None, whole=True)
_SETTINGS = (*LIMIT_BOUNDS, "headers")


async def _webhooks(request: Request) -> Webhooks:
    """Checks that the caller is an operator, and returns the `Webhooks` of the process's own client. Call it after
    reading the body, because the right may end meanwhile.
    """
    client = await request.context.client.get()
    Rule.OPERATOR.check(request.rights)
    return client.webhooks


async def _add(request: Request) -> Response:
    """Add a webhook, and get its secret. It needs a key with --admin."""
    fields = await read_object(request, ("name", "url", "filter", "start", "hold", "backoff", *_SETTINGS))
    given = {name: value for name, value in fields.items() if value is not None}
    if missing := [name for name in ("name", "url", "filter") if name not in given]:
        raise BadRequest(f"a webhook needs name, url and filter, and {missing[0]} is missing")
    secret = await (await _webhooks(request)).add(**given)
    return structs.replace(as_json({"name": given["name"], "secret": secret}), must_send=True)


async def _list(request: Request) -> Response:
    """List the webhooks with their state. URLs are shown without their paths. It needs a key with --watch."""
    webhooks = await (await request.context.client.get()).webhooks.list()
    return as_json({"webhooks": [webhook.without_path().as_dict() for webhook in webhooks]})


async def _info(request: Request) -> Response:
    """Get a webhook's state and last answers. It needs a key with --watch, and --admin to see the URL's path."""
    described = await (await request.context.client.get()).webhooks.info(request.values[_NAME.name])
    return as_json((described if request.rights.admin else described.without_path()).as_dict())


async def _change(request: Request) -> Response:
    """Change a webhook's URL, limits, headers or hold. Absent fields stay. It needs a key with --admin."""
    fields = await read_object(request, ("url", "hold", *_SETTINGS))
    await (await _webhooks(request)).set(request.values[_NAME.name], **fields)
    return _done(request)


async def _retry(request: Request) -> Response:
    """Try a webhook's waiting messages now. It needs a key with --admin."""
    name = request.values[_NAME.name]
    return as_json({"name": name, "retried": await (await _webhooks(request)).retry(name)})


async def _attempts(request: Request) -> Response:
    """List a webhook's recent attempts, newest first. It needs a key with --watch."""
    webhooks, values = (await request.context.client.get()).webhooks, request.values
    attempts = await webhooks.attempts(values[_NAME.name], values[_SEQ.name], log=values[LOG.name])
    return as_json({"attempts": [attempt.as_dict() for attempt in attempts]})


async def _remove(request: Request) -> Response:
    """Remove a webhook, with its secret and its undelivered messages. It needs a key with --admin."""
    await (await _webhooks(request)).remove(request.values[_NAME.name])
    return _done(request)


async def _test(request: Request) -> Response:
    """Have a pusher send one signed request, and get the receiver's answer. It needs a key with --admin."""
    return as_json((await (await _webhooks(request)).test(request.values[_NAME.name])).as_dict())


async def _pause(request: Request) -> Response:
    """Stop sending to a webhook. It needs a key with --admin."""
    await (await _webhooks(request)).pause(request.values[_NAME.name])
    return _done(request)


async def _resume(request: Request) -> Response:
    """Continue a paused webhook. It needs a key with --admin."""
    await (await _webhooks(request)).resume(request.values[_NAME.name])
    return _done(request)


async def _rotate(request: Request) -> Response:
    """Get a new secret for a webhook. It needs a key with --admin."""
    name = request.values[_NAME.name]
    secret = await (await _webhooks(request)).rotate(name, overlap=request.values[_OVERLAP.name])
    return structs.replace(as_json({"name": name, "secret": secret}), must_send=True)


def _done(request: Request) -> Response:
    return as_json({"name": request.values[_NAME.name]})


_ALL = "/v1/push/webhooks"
_ONE = _ALL + "/{webhook}"
_SECRET, _NAMED = {JSON: "WebhookSecret"}, {JSON: "WebhookName"}
ROUTES = (
    Route(
        "POST",
        _ALL,
        Rule.OPERATOR,
        _add,
        (),
        {JSON: "NewWebhook"},
        _SECRET,
        tag=Tag.WEBHOOKS,
        operation_id="addWebhook",
    ),
    Route("GET", _ALL, Rule.MONITOR, _list, gives={JSON: "Webhooks"}, tag=Tag.WEBHOOKS, operation_id="listWebhooks"),
    Route(
        "POST",
        f"{_ONE}/test",
        Rule.OPERATOR,
        _test,
        (_NAME,),
        gives={JSON: "WebhookTest"},
        is_cancellable=True,
        tag=Tag.WEBHOOKS,
        operation_id="testWebhook",
    ),
    Route(
        "POST",
        f"{_ONE}/pause",
        Rule.OPERATOR,
        _pause,
        (_NAME,),
        gives=_NAMED,
        tag=Tag.WEBHOOKS,
        operation_id="pauseWebhook",
    ),
    Route(
        "POST",
        f"{_ONE}/resume",
        Rule.OPERATOR,
        _resume,
        (_NAME,),
        gives=_NAMED,
        tag=Tag.WEBHOOKS,
        operation_id="resumeWebhook",
    ),
    Route(
        "POST",
        f"{_ONE}/rotate",
        Rule.OPERATOR,
        _rotate,
        (_NAME, _OVERLAP),
        gives=_SECRET,
        tag=Tag.WEBHOOKS,
        operation_id="rotateWebhookSecret",
    ),
    Route(
        "POST",
        f"{_ONE}/retry",
        Rule.OPERATOR,
        _retry,
        (_NAME,),
        gives={JSON: "WebhookRetried"},
        tag=Tag.WEBHOOKS,
        operation_id="retryWebhook",
    ),
    Route(
        "GET",
        f"{_ONE}/attempts",
        Rule.MONITOR,
        _attempts,
        (_NAME, _SEQ, LOG),
        gives={JSON: "WebhookAttempts"},
        tag=Tag.WEBHOOKS,
        operation_id="listWebhookAttempts",
    ),
    Route(
        "GET", _ONE, Rule.MONITOR, _info, (_NAME,), gives={JSON: "Webhook"}, tag=Tag.WEBHOOKS, operation_id="getWebhook"
    ),
    Route(
        "PUT",
        _ONE,
        Rule.OPERATOR,
        _change,
        (_NAME,),
        {JSON: "WebhookUrl"},
        _NAMED,
        tag=Tag.WEBHOOKS,
        operation_id="changeWebhook",
    ),
    Route(
        "DELETE", _ONE, Rule.OPERATOR, _remove, (_NAME,), gives=_NAMED, tag=Tag.WEBHOOKS, operation_id="removeWebhook"
    ),
)
