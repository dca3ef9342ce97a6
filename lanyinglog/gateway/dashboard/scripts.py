"""Serves the JavaScript client's files, for pages and mini programs without a build step."""

from __future__ import annotations

from functools import partial
from importlib import resources

from lanyinglog.gateway.http.responses import Response
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route
from lanyinglog.gateway.routing.route_rules import Rule

_NAMES = ("lanyinglog.js", "lanyinglog-push.js", "lanyinglog-sw.js", "lanyinglog-mini.js")


async def _script(response: Response, _: Request) -> Response:
    return response


def _route(name: str) -> Route:
    body = (resources.files("lanyinglog") / "web" / name).read_bytes()
    response = Response(200, body, "text/javascript; charset=utf-8", [("cache-control", "no-cache")])
    return Route("GET", f"/{name}", Rule.PUBLIC, partial(_script, response))


ROUTES = tuple(map(_route, _NAMES))
