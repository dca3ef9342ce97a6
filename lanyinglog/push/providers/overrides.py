"""Merges a caller's ``overrides`` into a provider's message, as a JSON merge patch (RFC 7396)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any


def overridden(message: Mapping[str, Any], overrides: Mapping[str, Any] | None, *protected: str) -> Mapping[str, Any]:
    """``message`` with ``overrides``: objects are merged, null removes a key, and any other value replaces it.

    What would add, change or remove a ``protected`` path, such as ``"target.token"``, is left out. Protect the token,
    the app and the id.
    """
    if not overrides:
        return message
    for path in protected:
        overrides = _without(overrides, path.split("."))
    return _patched(message, overrides)


def combined(first: Mapping[str, Any], second: Mapping[str, Any]) -> dict[str, Any]:
    """Combines two merge patches into one, in which ``second`` wins. Nulls stay, because they have yet to remove
    something.
    """
    both = {**first, **second}
    for name in first.keys() & second.keys():
        if isinstance(first[name], Mapping) and isinstance(second[name], Mapping):
            both[name] = combined(first[name], second[name])
    return both


def _patched(target: object, patch: Mapping[str, Any]) -> dict[str, Any]:
    result = dict(target) if isinstance(target, Mapping) else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = _patched(result.get(name), value) if isinstance(value, Mapping) else value
    return result


def _without(patch: Mapping[str, Any], path: Sequence[str]) -> dict[str, Any]:
    kept = {}
    for name, value in patch.items():
        if _folded(name) != _folded(path[0]):
            kept[name] = value
        elif len(path) > 1 and isinstance(value, Mapping):
            kept[name] = _without(value, path[1:])
    return kept


def _folded(name: str) -> str:
    """Returns ``name`` in lower case and without underscores, for comparing keys. Services take
    ``restrictedPackageName`` for ``restricted_package_name``, and headers in any letter case.
    """
    return name.lower().replace("_", "")
