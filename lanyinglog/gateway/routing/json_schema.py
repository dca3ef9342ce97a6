"""Building blocks for the JSON schemas of the OpenAPI document."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

TEXT = {"type": "string"}
FLAG = {"type": "boolean"}
COUNT = {"type": "integer", "format": "int64", "minimum": 0}
"""Client generators treat an integer without a format as 32 bits, which is too small for a timestamp."""
SECONDS = {"type": "number", "format": "double", "minimum": 0}
ANY_OBJECT = {"type": "object", "patternProperties": {"": {"description": "Any value."}}}
"""To openapi-typescript a bare object is empty. ``additionalProperties`` would change openapi-generator's Go types."""


def object_of(required: Mapping[str, Any], **optional: Any) -> dict[str, Any]:
    return {"type": "object", "properties": {**required, **optional}, "required": list(required)}


def body_of(required: Mapping[str, Any], **optional: Any) -> dict[str, Any]:
    """Builds the schema of a request's body: an object with no other fields, in which null stands for an absent
    optional one.
    """
    return object_of(required, **{name: or_null(schema) for name, schema in optional.items()}) | {
        "additionalProperties": False
    }


def or_null(schema: Mapping[str, Any]) -> dict[str, Any]:
    return {"anyOf": [schema, {"type": "null"}]}


def array_of(items: Mapping[str, Any]) -> dict[str, Any]:
    return {"type": "array", "items": items}
