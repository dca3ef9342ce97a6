"""The parts of the manual that are generated from the code.

Most are committed: a page has each between two comments, and `renew` rewrites what is between them. For the reference
of the routes and the benchmarks' tables, a page has only a placeholder line, which `expand` replaces on the site.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from generators import (
    commands,
    features,
    index,
    monitoring,
    protocol,
    protocol_example,
    python_api,
    results,
    routes,
    settings,
)
from generators.index import ROOT

PARTS: Mapping[str, Callable[[], str]] = {
    "index": index.index,
    "features": features.features,
    "commands": commands.commands,
    **{f"python-{name}": partial(python_api.page, name) for name in python_api.PAGES},
    "python-errors": python_api.errors,
    "routes": routes.routes,
    "schemas": routes.schemas,
    "frames": protocol.frames,
    "operations": protocol.operations,
    "errors": protocol.errors,
    "protocol-example": protocol_example.example,
    "node-metrics": partial(monitoring.metrics, "lanyinglog.gateway.metrics.metrics", "lanyinglog.process.metrics"),
    "archive-metrics": partial(monitoring.metrics, "lanyinglog.gateway.metrics.archive_metrics"),
    "group-metrics": partial(monitoring.metrics, "lanyinglog.gateway.metrics.group_metrics"),
    "edge-metrics": partial(monitoring.metrics, "lanyinglog.edge.metrics", "lanyinglog.process.metrics"),
    "mqtt-metrics": partial(monitoring.metrics, "lanyinglog.mqtt.server.metrics"),
    "alerts": monitoring.alerts,
    "settings": settings.settings,
    "limits": settings.limits,
    "results": results.results,
}
"""Each returns Markdown, whose links begin at the repository's root."""
COMMITTED = re.compile(r"^(?P<begin><!-- generated: (?P<name>[\w-]+).*?-->\n).*?(?P<end>^<!-- end -->)", re.M | re.S)
PLACEHOLDER = re.compile(r"^> .*`python3 docs --print (?P<name>[\w-]+)`.*$", re.M)
_LINK = re.compile(r"(?<=\]\()[\w./-]+\.(md|svg)")


def outdated() -> Iterator[tuple[Path, str]]:
    """The pages whose committed parts differ from the code, each with the text that it should have."""
    for page in sorted((ROOT / "docs").rglob("*.md")):
        text = page.read_text()
        if (renewed := renew(text, page)) != text:
            yield page, renewed


def renew(text: str, page: Path) -> str:
    """``text`` with current committed parts. ``page`` is its absolute path."""
    return COMMITTED.sub(lambda found: f"{found['begin']}\n{_part(found['name'], page)}\n\n{found['end']}", text)


def expand(text: str, page: Path) -> str:
    """``text`` with parts in place of its placeholders. ``page`` is its absolute path."""
    return PLACEHOLDER.sub(lambda found: _part(found["name"], page), text)


def _part(name: str, page: Path) -> str:
    return _LINK.sub(lambda link: os.path.relpath(ROOT / link[0], page.parent), PARTS[name]())
