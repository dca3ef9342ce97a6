"""The kind of each provider's name, such as ``apns`` for ``seller-ios``, as a row of ``push.setup``.

A name without a row is its own kind. The row is apart from the announcement (`rows`), because it outlives the provider,
as its devices do. It is written once, and again only when an operator gives the name another kind.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from lanyinglog.format.notifications import compact_json
from lanyinglog.format.tables import Row
from lanyinglog.push.rows import optional_text, parse_row, text, without_none

KIND_PREFIX = "provider-kind."


class NamedKind(NamedTuple):
    """The kind that a provider's name stands for.

    Devices that were registered before the timestamp ``since`` have tokens of the kind ``former``, if any.
    """

    kind: str
    former: str | None = None
    since: int = 0

    def encode(self) -> bytes:
        return compact_json(without_none(kind=self.kind, former=self.former))

    def has_voided(self, registered: int) -> bool:
        return self.former is not None and registered < self.since


def kind_key(name: str) -> str:
    return KIND_PREFIX + name


def named_kind(row: Row | None) -> NamedKind | None:
    since = 0 if row is None else row.timestamp
    return parse_row(row, lambda value: NamedKind(text(value["kind"]), optional_text(value.get("former")), since))


def kinds_in(rows: Iterable[Row]) -> dict[str, str]:
    """The kinds in ``rows``, by name."""
    return {row.key.removeprefix(KIND_PREFIX): named.kind for row in rows if (named := named_kind(row))}


def add_command(name: str, kind: str) -> str:
    """The command that adds this provider, for advice."""
    return f"lanyinglog provider add {kind}" + ("" if name == kind else f" --name {name}")
