"""A public surface as flat facts, one a line: ``python Client.publish(key) default = None``.

A fact has a name, and may have a value. Today's code may add facts. Any other difference needs a step (`differences`).
"""

from __future__ import annotations

import re
from pathlib import Path

RELEASES = Path(__file__).resolve().parent / "releases"
Facts = dict[str, str]
"""Name -> value. An empty value says only that the name exists, as for a JSON key whose value was null."""
_JSON_TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}


def as_text(facts: Facts) -> str:
    return "".join(f"{name} = {value}\n" if value else f"{name}\n" for name, value in sorted(facts.items()))


def from_text(text: str) -> Facts:
    return {name: value for name, _, value in (line.partition(" = ") for line in text.splitlines())}


def record() -> Path:
    """The folder of the one release whose surface is recorded."""
    (surface,) = RELEASES.glob("*/surface.txt")
    return surface.parent


def recorded_in(file: str) -> Facts:
    return from_text((record() / file).read_text())


def broken(recorded: Facts, today: Facts) -> dict[str, str]:
    """The name of each recorded fact that does not hold today -> what happened to it."""
    found = {name: "is gone" for name in recorded if name not in today}
    for name, value in recorded.items():
        if value and today.get(name) and today[name] != value and not _needs_fewer(value, today[name]):
            found[name] = f"was {value}, and is {today[name]}"
    return found


def _needs_fewer(recorded: str, today: str) -> bool:
    """Whether a required argument has become optional. Each argument's name and position are facts of their own."""
    old, new = (re.fullmatch(r"(called|awaited) with (\d+) arguments", one) for one in (recorded, today))
    return old is not None and new is not None and old[1] == new[1] and int(new[2]) < int(old[2])


def shape(name: str, value: object) -> Facts:
    """The keys of a JSON or msgpack value and their types, at any depth. Names of nodes become ``*``."""
    facts = {name: _JSON_TYPES.get(type(value), "")}
    if isinstance(value, dict):
        inner = [(f"{name}.{re.sub(r'^n[0-9]$', '*', key)}", one) for key, one in value.items()]
    else:
        inner = [(f"{name}[]", one) for one in value] if isinstance(value, list) else []
    for path, one in inner:
        for key, kind in shape(path, one).items():
            facts[key] = kind or facts.get(key, "")
    return facts
