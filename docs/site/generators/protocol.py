"""The protocol's frames, operations and errors, from the tables that nodes check requests against."""

from __future__ import annotations

from collections.abc import Mapping

from generators.markup import bounds, code, prose, table
from lanyinglog.errors import BY_CODE, LanyingError
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import BY_KIND, CLIENT_MESSAGES
from lanyinglog.wire.fields import NAME_BYTES_MAX, SEQ_MAX, U32_MAX, Value
from lanyinglog.wire.operations import OPERATIONS
from lanyinglog.wire.tables import Checksummed

_TYPES = {int: "integer", str: "string", bytes: "binary", bool: "boolean", list: "list", dict: "map"}


def frames() -> str:
    rows = [
        (
            f"{kind} {code(message.NAME)}",
            "client" if message in CLIENT_MESSAGES else "node",
            code(message.FEATURE) if message.FEATURE else "",
            _fields(_header(message)),
            "yes" if message.HAS_BODY else "",
        )
        for kind, message in sorted(BY_KIND.items())
    ]
    return table(("kind and name", "sent by", "feature", "header", "body"), rows)


def operations() -> str:
    rows = []
    for verb, operation in OPERATIONS.items():
        page = f"a page, sorted by `{operation.pages_by}`, whose rows have:<br>" if operation.pages_by else ""
        answer = page + _fields(operation.gives)
        rows.append((code(verb), str(operation.asked), code(operation.right), _fields(operation.takes), answer))
    return table(("verb", "sent to", "right", "arguments", "answer"), rows)


def errors() -> str:
    rows = [
        (code(name), error.outcome, _meaning(error), prose(error.advice)) for name, error in sorted(BY_CODE.items())
    ]
    return table(("code", "outcome", "meaning", "what to do"), rows)


def _meaning(error: type[LanyingError]) -> str:
    if error is LanyingError:  # its docstring describes the base class
        return "The node failed for a reason that has no code of its own."
    return prose((error.__doc__ or "").partition("\n\n")[0])


def _header(message: type[WireMessage]) -> Mapping[str, Value]:
    return {**message.FIELDS, "crc": Value(int, high=U32_MAX)} if issubclass(message, Checksummed) else message.FIELDS


def _fields(fields: Mapping[str, Value]) -> str:
    return "<br>".join(f"{code(name)}: {_type(value)}" for name, value in fields.items())


def _type(value: Value) -> str:
    """The type, with its limits unless they are the usual ones."""
    text, high = _TYPES[value.type], None if value.high == SEQ_MAX else value.high
    if value.type is str:
        text += "" if high == NAME_BYTES_MAX else f" (up to {high:,} bytes)" if high else " (any length)"
    elif value.type is bytes:
        text += f" ({high} bytes)"
    elif limits := bounds(value.low, high):
        text += f" ({limits})"
    if value.items and value.items.or_null:
        text += f" of ({_type(value.items)})"
    elif value.items:
        text += f" of {_type(value.items)}"
    return f"{text}, or nil" if value.or_null else text
