"""Serves a metrics port."""

from __future__ import annotations

from gateway import web_port

from lanyinglog.gateway.http.responses import Response
from support.memory_service import MemoryLogService


async def _fails() -> Response:
    raise KeyError("role")


async def _metrics() -> Response:
    return Response(200, b"a 1\n")


ROUTES = {"/metrics": _metrics, "/broken": _fails}


def served():
    """The metrics port of a node that needs tokens elsewhere."""
    return web_port.served(MemoryLogService(), is_open=False, only=ROUTES)
