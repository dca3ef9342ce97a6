"""What clients, gateways and edges tell the leader for the audit trail: whom they ask for, and what they will write."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any, NamedTuple

from lanyinglog.wire.fields import NAME_BYTES_MAX
from lanyinglog.wire.requests import OperationRequest

ANNOUNCED: Mapping[str, str | None] = {
    **dict.fromkeys(("table_drop", "table_load")),
    **dict.fromkeys(("webhook_add", "webhook_set", "webhook_rotate", "webhook_remove"), "push.webhooks"),
    **dict.fromkeys(("category_set", "category_remove", "template_set", "template_remove"), "push.setup"),
    **dict.fromkeys(("audience_replace", "audience_delete"), "push.members"),
}
"""The changes that nodes see only as writes to a table, and that table. None stands for the one that is named."""


class Caller(NamedTuple):
    """Who has asked for an operation. ``via`` is the client that says so, unless this process saw it itself."""

    name: str
    address: str
    via: str = ""


CALLER = ContextVar[Caller | None]("caller", default=None)
"""Whose request this task serves."""


def request_for_caller(verb: str, arguments: Mapping[str, Any], log: str) -> OperationRequest:
    if (caller := CALLER.get()) is None:
        return OperationRequest(verb, arguments, log)
    name, address = (text.encode(errors="replace")[:NAME_BYTES_MAX].decode(errors="ignore") for text in caller[:2])
    return OperationRequest(verb, arguments, log, name, address)
