"""Each order that SQLite commits is in the log once and in order, while relays and leaders fail."""

from __future__ import annotations

from typing import Any

from acceptance.outbox_campaign import run_campaign
from acceptance.scale import Scale


def run(scale: Scale) -> dict[str, Any]:
    """Commits 20,000 orders."""
    return run_campaign("sqlite", scale)
