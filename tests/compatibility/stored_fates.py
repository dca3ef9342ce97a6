"""What `stored` adds for dead letters that have their original's time and their handler's stack trace."""

from __future__ import annotations

from typing import Any

from compatibility import wire
from support.waiting import until

GROUP = "traced"


def write(server: str, client: Any) -> dict[str, int]:
    """Stores a dead letter of `GROUP`. Returns the seq and the timestamp of its original."""
    original = client.publish(GROUP, b"raises")
    # The trace of a real handler would put this machine's paths into the record.
    with wire.connected(server, {}) as (connection, _):
        wire.fail_then_reject(connection, GROUP)
        until(lambda: client.ask("group_info", group=GROUP)["letters"], what="the dead letter is stored")
    return {"seq": original.seq, "timestamp": original.timestamp}
