"""The routes of templates. An app's token reaches none of them, because they hold what has not been sent yet."""

from __future__ import annotations

from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING

from lanyinglog.format.notifications import check_name
from lanyinglog.gateway.http.responses import JSON, Refused, Response, as_json
from lanyinglog.gateway.push.local_log import LocalLog
from lanyinglog.gateway.routing.json_body import read_object
from lanyinglog.gateway.routing.parameters import Parameter
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule
from lanyinglog.gateway.writes.publish import TIMEOUT

if TYPE_CHECKING:
    from lanyinglog.client.push.templates import Templates
    from lanyinglog.push.notifications.templates import Template

BODY_BYTES_MAX = 512 << 10
"""A template fits even if all of its text is escaped."""
TEMPLATE_SCHEMA = {"type": "string", "pattern": "^[A-Za-z0-9_-]{1,64}$"}

_NAME = Parameter(
    "template", "The template's name.", partial(check_name, what="a template's name"), TEMPLATE_SCHEMA, "path"
)


class UnknownTemplate(Refused):
    """There is no template with this name. The code tells it from the 404 of a wrong URL."""

    code = "unknown_template"
    advice = "GET /v1/push/templates lists them"


def _templates(request: Request) -> Templates:
    from lanyinglog.client.push.templates import Templates  # most nodes never need it

    return Templates(LocalLog(request))


async def _existing(request: Request) -> Template:
    if (found := await _templates(request).get(name := request.values[_NAME.name])) is None:
        raise UnknownTemplate(HTTPStatus.NOT_FOUND, f"there is no template {name}")
    return found


async def _list(request: Request) -> Response:
    """List the templates, with all their texts. It needs a key with --watch or --campaigns."""
    return as_json({"templates": [template.described() for template in await _templates(request).list()]})


async def _get(request: Request) -> Response:
    """Get a template. It needs a key with --watch or --campaigns."""
    return as_json((await _existing(request)).described())


async def _preview(request: Request) -> Response:
    """Render a template as a user with a language would get it. Nothing is sent. It needs a key with --watch."""
    body = await read_object(request, ("args", "language"))
    Rule.WATCH.check(request.rights)  # the right may have ended while the body was read
    language, shown = (await _existing(request)).preview(body.get("args"), body.get("language"))
    return as_json({"language": language, "title": shown.title, "body": shown.body})


async def _set(request: Request) -> Response:
    """Create or replace a whole template. It needs a key with --admin."""
    body = await read_object(request, ("languages", "default", "vendor_ids"), bytes_max=BODY_BYTES_MAX)
    Rule.OPERATOR.check(request.rights)  # the right may have ended while the body was read
    languages = body.pop("languages", {})
    template = await _templates(request).set(request.values[_NAME.name], languages, **body)
    return as_json(template.described())


async def _remove(request: Request) -> Response:
    """Remove a template. It needs a key with --admin."""
    return as_json({"found": await _templates(request).remove(request.values[_NAME.name])})


_ONE = "/v1/push/templates/{template}"
ROUTES = (
    Route(
        "GET",
        "/v1/push/templates",
        Rule.CAMPAIGNS_OR_WATCH,
        _list,
        gives={JSON: "Templates"},
        tag=Tag.NOTIFICATIONS,
        operation_id="listTemplates",
    ),
    Route(
        "POST",
        f"{_ONE}/preview",
        Rule.WATCH,
        _preview,
        (_NAME,),
        {JSON: "PreviewRequest"},
        {JSON: "Preview"},
        tag=Tag.NOTIFICATIONS,
        operation_id="previewTemplate",
    ),
    Route(
        "GET",
        _ONE,
        Rule.CAMPAIGNS_OR_WATCH,
        _get,
        (_NAME,),
        gives={JSON: "Template"},
        tag=Tag.NOTIFICATIONS,
        operation_id="getTemplate",
    ),
    Route(
        "PUT",
        _ONE,
        Rule.OPERATOR,
        _set,
        (_NAME, TIMEOUT),
        {JSON: "TemplateRequest"},
        {JSON: "Template"},
        tag=Tag.NOTIFICATIONS,
        operation_id="setTemplate",
    ),
    Route(
        "DELETE",
        _ONE,
        Rule.OPERATOR,
        _remove,
        (_NAME, TIMEOUT),
        gives={JSON: "Found"},
        tag=Tag.NOTIFICATIONS,
        operation_id="removeTemplate",
    ),
)
