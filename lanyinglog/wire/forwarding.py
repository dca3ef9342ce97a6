"""The message of a peer that relays one client's requests to the leader. `lanyinglog.wire.codec` has the rules."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Self

from lanyinglog.format.batch import OWNER_BYTES_MAX
from lanyinglog.wire.base import Body, WireMessage
from lanyinglog.wire.fields import Fields, Value

_TEXT = Value(str)
_CLIENT = {
    **dict.fromkeys(
        ("publish", "subscribe", "groups", "table_read", "table_write", "features"), Value(list, items=_TEXT)
    ),
    "delete": Value(list, or_null=True, items=_TEXT),  # an edge of 0.11 omits it
    **dict.fromkeys(("watch", "admin", "everywhere", "anonymous", "may_hold"), Value(bool)),
    **dict.fromkeys(("user", "address", "program"), _TEXT),
    "owner": Value(str, high=OWNER_BYTES_MAX),
}


class ActFor(WireMessage, frozen=True):
    """Turns a peer's connection into that of ``client`` for good, with its address and rights. The reply is `Pong`."""

    KIND, NAME, FEATURE, HAS_BODY, BODY = 50, "act_for", "feed", True, Body.of_map("client")
    client: Mapping[str, Any]

    @classmethod
    def read(cls, fields: Fields, body: bytes) -> Self:
        return cls(Fields(cls.NAME, cls._attributes(fields, body)["client"]).read(_CLIENT))
