"""Combines the metrics of a process and of its children into one page for Prometheus."""

from __future__ import annotations

from collections.abc import Iterable

from prometheus_client import CONTENT_TYPE_LATEST

from lanyinglog.gateway.http.responses import Response
from lanyinglog.process.metrics import Rendered


def joined(processes: Iterable[Rendered]) -> Response:
    """Joins the rendered metrics of several processes into one response for Prometheus. The format wants all series of
    a metric together, below one pair of ``# HELP`` and ``# TYPE`` lines.
    """
    texts_by_name: dict[str, list[bytes]] = {}
    for rendered in processes:
        for name, text in rendered.items():
            if name in texts_by_name:
                _help, _type, series = text.split(b"\n", 2)
                texts_by_name[name].append(series)
            else:
                texts_by_name[name] = [text]
    body = b"".join(text for texts in texts_by_name.values() for text in texts)
    return Response(200, body, CONTENT_TYPE_LATEST)
