"""`Route`: an entry of the web port's route table, and how a request finds its entry.

A handler takes a `Request` and returns a `Response`. It returns None if it has sent the response itself, as streams do,
or has switched the connection to another protocol. Any `LanyingError` that it raises is sent as a problem document.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from http import HTTPStatus

from lanyinglog.errors import BadRequest
from lanyinglog.gateway.http import idempotency_key
from lanyinglog.gateway.http.responses import Refused, Response
from lanyinglog.gateway.routing.parameters import Parameter, ParameterTable
from lanyinglog.gateway.routing.request import TOKEN, Request
from lanyinglog.gateway.routing.route_rules import Rule

IN_HEADER = "send it in the header Authorization, as in Bearer TOKEN"
Handler = Callable[[Request], Awaitable[Response | None]]


class Tag(StrEnum):
    """A group of routes in the OpenAPI document. Client generators make a class or module of each."""

    MESSAGES = "messages"
    TABLES = "tables"
    ROOMS = "rooms"
    GROUPS = "groups"
    NOTIFICATIONS = "notifications"
    WEBHOOKS = "webhooks"
    BROADCASTS = "broadcasts"
    CLUSTER = "cluster"


@dataclass(frozen=True, slots=True)
class Route:
    """An entry of the route table. ``path`` may have parameters in braces. Only the last one may contain slashes."""

    method: str
    path: str
    rule: Rule
    handler: Handler
    parameters: Sequence[Parameter] = ()
    takes: Mapping[str, str] = field(default_factory=dict)
    """Content types of the body, each with the name of its schema in `openapi`."""
    gives: Mapping[str, str] = field(default_factory=dict)
    """The same for the response. Without any, the route is not in the OpenAPI document."""
    is_cancellable: bool = False
    """Whether the handler can safely be cancelled when the user's rights end. A GET always can."""
    tag: Tag | None = None
    operation_id: str = ""
    """A route of the OpenAPI document has a tag and this id, from which client generators name a method. So both are
    names in users' programs, and released ones never change. That is why they are not derived from the handler's name.
    """

    def is_by_device(self, request: Request) -> bool:
        """Whether a device's secret stands in for the token of ``request``."""
        return self.rule is Rule.PUSH_OR_DEVICE and request.device_secret is not None

    def match(self, path: str) -> Mapping[str, str] | None:
        """The path parameters as ``path`` spells them, or None if it does not match."""
        found = _pattern(self.path).fullmatch(path)
        if found is None:
            return None
        return found.groupdict()


@cache
def _pattern(path: str) -> re.Pattern[str]:
    parts = re.split(r"{(\w+)}", path)  # literals and names in turn
    pieces = [re.escape(parts[0])]
    for at in range(1, len(parts), 2):
        is_last = at == len(parts) - 2
        value = ".*" if is_last else "[^/]*"
        pieces.append(f"(?P<{parts[at]}>{value})")
        pieces.append(re.escape(parts[at + 1]))
    return re.compile("".join(pieces))


class RouteIndex:
    """Finds routes by the first two segments of a path, which must have no parameter."""

    def __init__(self, routes: Sequence[Route]) -> None:
        self._paths = ", ".join(sorted({route.path for route in routes}))
        self._by_start: dict[tuple[str, ...], list[tuple[Route, ParameterTable]]] = {}
        for route in routes:
            assert "{" not in "".join(_start(route.path)), route.path
            self._by_start.setdefault(_start(route.path), []).append((route, ParameterTable(route.parameters)))

    def find(self, request: Request) -> Route:
        """Finds the route for ``request``, and stores the parsed parameters in the request. Raises `Refused` if there
        is no route, and `BadRequest` for an invalid value.
        """
        path = request.path
        routes = self._by_start.get(_start(path), ())
        method = request.method
        if method == "HEAD":
            method = "GET"  # the server leaves the body out
        for route, parameters in routes:
            if route.method != method:
                continue
            in_path = route.match(path)
            if in_path is None:
                continue
            if f"&{TOKEN.name}=" in f"&{request.query}" and TOKEN not in route.parameters:
                raise BadRequest(f"this URL must not contain a token, because URLs end up in logs: {IN_HEADER}")
            values = parameters.read(in_path, request.query, request.headers)
            if idempotency_key.NAME in values:
                values[idempotency_key.NAME] = idempotency_key.header_of(request.headers)
            request.values = values
            return route

        methods = {route.method for route, _ in routes if route.match(path) is not None}
        if not methods:
            raise Refused(HTTPStatus.NOT_FOUND, f"there is no {path:.99}; routes: {self._paths}")
        if "GET" in methods:
            methods.add("HEAD")
        allowed = ", ".join(sorted(methods))
        raise Refused(HTTPStatus.METHOD_NOT_ALLOWED, f"{path:.99} allows only {allowed}", [("allow", allowed)])


def _start(path: str) -> tuple[str, ...]:
    return tuple(path.split("/", 3)[:3])
