"""The dashboard at the root of the web port: the static files in `lanyinglog/web`, and ``GET /v1/cluster``. The page
``/inbox`` lets a user try push without an application, and ``/console`` is for campaigns and support.

The files are the same for every user, and are read once. The Content-Security-Policy lets the browser load only these
files and connect only to cluster members, so message text can't run scripts or fetch anything even if the page had an
escaping bug. Only the console may also load images from elsewhere, for its preview.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from importlib import resources

from msgspec import structs

from lanyinglog.gateway.dashboard.overview import Overview
from lanyinglog.gateway.dashboard.push_overview import new_push_overview
from lanyinglog.gateway.http.origin_check import with_localhost
from lanyinglog.gateway.http.responses import JSON, Response, as_json
from lanyinglog.gateway.routing.context import Context
from lanyinglog.gateway.routing.request import Request
from lanyinglog.gateway.routing.route import Route, Tag
from lanyinglog.gateway.routing.route_rules import Rule

POLICY = {
    "default-src": "'none'",
    **dict.fromkeys(("script-src", "style-src", "img-src", "connect-src"), "'self'"),
    **dict.fromkeys(("base-uri", "form-action", "frame-ancestors"), "'none'"),
}
_CONSOLE_POLICY = POLICY | {"img-src": "'self' http: https:"}
_HEADERS = (
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-cache"),
)
_WEB = resources.files("lanyinglog") / "web"
_PAGES = {"/": "index.html", "/inbox": "inbox.html", "/console": "console.html"}
_PARTS = (
    *("page.css", "page.js", "inbox.js", "console.css", "console.js"),
    *("address.js", "language.js", "zh.js", "icon.svg"),
    *sorted(f"dashboard/{file.name}" for file in (_WEB / "dashboard").iterdir() if file.name.endswith(".js")),
)
_CONTENT_TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}


async def _file(response: Response, policy: dict[str, str], request: Request) -> Response:
    members = [f"ws://{name}" for name in with_localhost(request.context.server.web_addresses())]
    policy = policy | {"connect-src": " ".join(["'self'", *members])}
    header = ("content-security-policy", "; ".join(map(" ".join, policy.items())))
    return structs.replace(response, headers=[*response.headers, header])


async def _cluster(request: Request) -> Response:
    """Get the cluster's state and health checks, as seen by this node."""
    overview = await request.context.shared(_new_overview).newest()
    topics = {topic: count for topic, count in overview["topics"].items() if request.rights.may_see(topic)}
    return as_json({**overview, "topics": topics, "findings": await all_findings(request)})


async def all_findings(request: Request) -> Sequence[Mapping[str, object]]:
    """The health checks of the cluster and of push, as JSON. Those that have failed come first."""
    overview = request.context.shared(_new_overview)
    findings = (await overview.newest())["findings"]
    if not overview.has_push:
        return findings
    push_findings = await request.context.shared(new_push_overview).findings()
    return sorted([*findings, *push_findings], key=lambda finding: bool(finding["ok"]))


def _new_overview(context: Context) -> Overview:
    edge = context.server.node if context.server.is_edge else None
    return Overview(context.reader, context.tls, edge)


def _route(path: str, name: str) -> Route:
    body, content_type = _WEB.joinpath(name).read_bytes(), _CONTENT_TYPES[name.rpartition(".")[2]]
    policy = _CONSOLE_POLICY if path == "/console" else POLICY
    return Route("GET", path, Rule.PUBLIC, partial(_file, Response(200, body, content_type, _HEADERS), policy))


ROUTES = (
    Route(
        "GET",
        "/v1/cluster",
        Rule.MONITOR,
        _cluster,
        gives={JSON: "Cluster"},
        tag=Tag.CLUSTER,
        operation_id="getCluster",
    ),
    *(_route(path, name) for path, name in _PAGES.items()),
    *(_route(f"/{name}", name) for name in _PARTS),
)
