"""Runs a script of the JavaScript client against scripted nodes."""

from __future__ import annotations

import json
from typing import Any

from web.node import start
from web.virtual_clock import VirtualClock


def result_of(clock: VirtualClock | None, name: str, *servers: str) -> Any:
    """Runs a case until the program ends by itself. Returns what it has printed. Real nodes need real time."""
    program = start("faulty_servers.mjs", name, *servers, clock=clock)
    try:
        return json.loads(program.communicate(timeout=120)[0])
    finally:
        program.kill()
