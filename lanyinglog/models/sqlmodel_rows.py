"""Reads a SQLModel table class, which pydantic builds through a constructor that validates nothing."""

from __future__ import annotations

from typing import Any

from lanyinglog.models.documents import parse, write


def is_table_class(kind: Any) -> bool:
    return hasattr(kind, "__sqlmodel_relationships__") and bool(kind.model_config.get("table"))


def validate_row(kind: Any, payload: bytes) -> Any:
    """Returns ``payload`` as an object of the table class ``kind``, with validated fields. Raises `ValueError`."""
    document = parse(payload.decode())
    if isinstance(document, dict):
        for name, field in kind.model_fields.items():
            key = field.alias or name
            if field.default is None and document.get(key) is None:
                document.pop(key, None)  # as with ``id: int = Field(default=None)``, before the database sets it
    validated = object.__new__(kind)
    kind.__pydantic_validator__.validate_json(write(document), self_instance=validated)  # this skips the constructor
    return kind(**vars(validated))  # only the constructor registers the object with SQLAlchemy
