"""Tells from pydantic's classes whether a model that is written with its computed fields can be read back."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any, NamedTuple


class Traits(NamedTuple):
    """What is true of a class, or of one of the classes in its fields."""

    computes: bool
    computes_deprecated: bool
    needs_round_trip: bool
    """It can be read back only from pydantic's round-trip form, which has no computed fields."""


def computed_fields_of(kind: Any) -> dict[str, Any]:
    """Returns pydantic's description of each computed field of ``kind``, by name."""
    if not hasattr(kind, "__pydantic_decorators__"):
        return {}
    return {name: decorator.info for name, decorator in kind.__pydantic_decorators__.computed_fields.items()}


def traits_of(kind: Any) -> Traits:
    computes = computes_deprecated = needs_round_trip = False
    for schema in _schemas_in(kind.__pydantic_core_schema__):
        if schema.get("type") == "json":  # a ``Json`` field would be written parsed, but is read as text
            needs_round_trip = True
        computed = computed_fields_of(schema.get("cls"))
        if not computed:
            continue
        computes = True
        if any(field.deprecated for field in computed.values()):
            computes_deprecated = True
        if not _ignores(schema, {field.alias or name for name, field in computed.items()}):
            needs_round_trip = True
    return Traits(computes, computes_deprecated, needs_round_trip)


def _ignores(schema: dict[str, Any], keys: set[str]) -> bool:
    """Whether the class of ``schema`` ignores ``keys`` when it is read."""
    kind = schema["cls"]
    if schema.get("config", {}).get("extra_fields_behavior") in ("forbid", "allow"):
        return False
    if schema.get("custom_init") and inspect.getfullargspec(kind.__init__).varkw is None:
        return False
    return all(keys.isdisjoint(_keys_of(name, field)) for name, field in kind.__pydantic_fields__.items())


def _keys_of(name: str, field: Any) -> Iterator[object]:
    """Yields the keys under which a field is written or read."""
    yield from (name, field.serialization_alias)
    for choice in getattr(field.validation_alias, "choices", [field.validation_alias]):
        yield getattr(choice, "path", [choice])[0]


def _schemas_in(schema: object) -> Iterator[dict[str, Any]]:
    """Yields each dict in pydantic's core ``schema``."""
    if isinstance(schema, dict):
        yield schema
        schema = list(schema.values())
    if isinstance(schema, list | tuple):
        for part in schema:
            yield from _schemas_in(part)
