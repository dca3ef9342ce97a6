"""Planted defects, which show that the checks can fail. Each removes one safeguard by patching the product for a run.

This module is the registry. The others define the defects of one topic each, and register them when imported. Audit
numbers are those of docs/internals/raft.md.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from simulator.plan import EXTRA_RUNS

Change = tuple[object, str, object]
"""An object, the name of its attribute, and the new value."""
_NOTHING = object()


@dataclass(frozen=True, slots=True)
class Defect:
    """One defect. ``changes`` makes new values each time, so that no state is carried from run to run."""

    name: str
    audit: str
    """Its number in docs/internals/raft.md, or an empty text for our own defences."""
    what: str
    changes: Callable[[], Sequence[Change]]

    @property
    def needs_conditions(self) -> bool:
        """Whether only conditional writers can show it, as its name says. A search for any other has none."""
        return "conditions" in self.name.split("_")

    @property
    def run(self) -> str | None:
        """The extra run that alone can show it, and with which its name begins. A search leaves out all others."""
        prefix = self.name.partition("_")[0]
        return prefix if prefix in EXTRA_RUNS else None

    @contextmanager
    def plant(self) -> Iterator[None]:
        """Plants the defect while the context lasts."""
        changes = self.changes()
        for where, name, _ in changes:
            assert hasattr(where, name) or hasattr(builtins, name), f"{where} has no {name} any more"
        before = [(where, name, vars(where).get(name, _NOTHING)) for where, name, _ in changes]
        for where, name, instead in changes:
            setattr(where, name, instead)
        try:
            yield
        finally:
            for where, name, old in reversed(before):
                if old is _NOTHING:
                    delattr(where, name)
                else:
                    setattr(where, name, old)


DEFECTS: dict[str, Defect] = {}


def defect(what: str, *, audit: str = "") -> Callable[[Callable[[], Sequence[Change]]], Callable[[], Sequence[Change]]]:
    """Registers the decorated function as a defect with its own name."""

    def register(changes: Callable[[], Sequence[Change]]) -> Callable[[], Sequence[Change]]:
        DEFECTS[changes.__name__] = Defect(changes.__name__, audit, what, changes)
        return changes

    return register


def before(cls: type, name: str, action: Callable[..., Any]) -> Change:
    """Makes ``cls.name`` call ``action`` first, with the same arguments."""
    original = getattr(cls, name)

    def both(*arguments: Any, **named: Any) -> Any:
        action(*arguments, **named)
        return original(*arguments, **named)

    return cls, name, both
