"""What `stored` adds for keys for campaigns and strict categories."""

from __future__ import annotations

from typing import Any

import lanyinglog


def write(server: str, public_key: str) -> None:
    with lanyinglog.sync.connect(server) as client:
        client.ask("key_set", key="campaigns", public=public_key, campaigns=True)
        client.push.set_category("login", ignore_quiet=True)
        client.push.set_strict_categories(True)


def contents(client: Any) -> dict[str, Any]:
    return {"strict_categories": client.push.has_strict_categories()}
