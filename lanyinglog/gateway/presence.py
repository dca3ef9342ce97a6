"""Presence: the users currently subscribed to a topic, on any node or edge.

Only clients with a session count, such as browsers with a WebSocket. Nodes keep no state about HTTP readers between
requests.
"""

from __future__ import annotations

from lanyinglog.format.topics import check_filter
from lanyinglog.gateway.parameters import FILTER_SCHEMA, Parameter
from lanyinglog.gateway.request import Request, Route
from lanyinglog.gateway.responses import JSON, Response, as_json

_FILTER = Parameter("filter", "A topic or filter that subscriptions must cover.", check_filter, FILTER_SCHEMA)


async def _present(request: Request) -> Response:
    """List the users currently subscribed to these topics. Subscribers without a user name are counted in others."""
    asked = request.values[_FILTER.name] or ">"
    request.rights.check_subscribe([asked])
    users = await request.context.client.presence.users(asked)
    return as_json({"users": sorted(filter(None, users)), "others": users.get("", 0)})


ROUTES = (Route("GET", "/v1/present", _present, (_FILTER,), gives={JSON: "Present"}),)
