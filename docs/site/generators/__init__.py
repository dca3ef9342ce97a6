"""The parts of the manual that are generated from the code.

A page has a placeholder line for each, which tells the reader of a checkout how to print it. On the site, `expand`
replaces that line by the part.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import PurePath

from generators import commands, monitoring, protocol, protocol_example, routes, settings

PARTS: Mapping[str, Callable[[], str]] = {
    "commands": commands.commands,
    "routes": routes.routes,
    "schemas": routes.schemas,
    "frames": protocol.frames,
    "operations": protocol.operations,
    "errors": protocol.errors,
    "protocol-example": protocol_example.example,
    "node-metrics": partial(monitoring.metrics, "lanyinglog.gateway.metrics"),
    "archive-metrics": partial(monitoring.metrics, "lanyinglog.gateway.archive_metrics"),
    "group-metrics": partial(monitoring.metrics, "lanyinglog.gateway.group_metrics"),
    "edge-metrics": partial(monitoring.metrics, "lanyinglog.edge.metrics"),
    "mqtt-metrics": partial(monitoring.metrics, "lanyinglog.mqtt.server.metrics"),
    "alerts": monitoring.alerts,
    "settings": settings.settings,
    "limits": settings.limits,
}
"""Each returns Markdown, whose links begin at the repository's root."""
PLACEHOLDER = re.compile(r"^> .*`python3 docs --print ([\w-]+)`.*$", re.MULTILINE)


def expand(text: str, page: PurePath) -> str:
    """``text`` with its generated parts. ``page`` is its path in the repository."""
    root = "../" * len(page.parent.parts)
    return PLACEHOLDER.sub(lambda found: PARTS[found[1]]().replace("](docs/", f"]({root}docs/"), text)
