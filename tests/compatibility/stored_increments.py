"""What `stored` adds for increments, and for producer ids that are each end user's own."""

from __future__ import annotations

from contextlib import suppress

from compatibility import wire

import lanyinglog


def write(server: str) -> None:
    """Stores a sum, and a refusal for each reason."""
    with lanyinglog.sync.connect(server) as client:
        stock = client.table("stock")
        for key, value in (("tea", "17"), ("none", "0"), ("text", "many"), ("lowest", str(-(2**63)))):
            stock.put(key, value)
        stock.put("headers", "1", headers={"note": "x" * 5_000})
        for key in ("tea", "none", "text", "lowest", "headers"):
            with suppress(lanyinglog.Conflict, lanyinglog.UnverifiableCondition), client.batch() as batch:
                batch.increment("stock", key, -1, min=0 if key == "none" else None)
        assert (stock.get("tea").value, stock.get("headers").value) == (b"16", b"1")


def publish_named(server: str, token: str, user: str) -> int:
    """Publishes under a producer id that all users choose, and returns the seq."""
    with wire.connected(server, {}, token=token) as (connection, _):
        reply = connection.ask(wire.PUBLISH, {}, wire._batch(f"chat.{user}".encode(), b"homework-7".ljust(16)))
    return int(reply.header["first_seq"])
