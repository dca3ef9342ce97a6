"""Planted defects, which show that the checks can fail. Each removes one safeguard by patching the product for a run.

This module is the registry. The others define the defects of one topic each, and register them when imported. Audit
numbers are those of docs/internals/raft.md.
"""

from __future__ import annotations

import builtins
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from simulator.history import Violation
from simulator.patch_crashes import CrashWatcher
from simulator.plan import EXTRA_RUNS

Change = tuple[object, str, object]
"""An object, the name of its attribute, and the new value."""
MakeChanges = Callable[[], Sequence[Change]]
BROKEN_PATCH = "broken patch"
"""The rule that a run violates if the defect's own patch has crashed, whatever else has happened in it."""
CRASH_RULES = frozenset({"no crash", "no application error", "simulator"})
"""Any exception violates one of these, so a defect can't name them. It names its `Crash`."""
_NOTHING = object()


@dataclass(frozen=True, slots=True)
class Crash:
    """An exception that rightly catches a defect, such as an assertion of the product."""

    text: str
    """A part of its type and message that no other crash has, such as ``AssertionError: one write at a time``."""


@dataclass(frozen=True, slots=True)
class Defect:
    """One defect. ``changes`` makes new values each time, so that no state is carried from run to run."""

    name: str
    audit: str
    """Its number in docs/internals/raft.md, or an empty text for our own defences."""
    what: str
    caught_by: Sequence[str | Crash]
    """The rules that the missing safeguard protects."""
    changes: MakeChanges

    def __post_init__(self) -> None:
        assert self.caught_by and not isinstance(self.caught_by, str), f"{self.name} needs a list of rules"
        assert CRASH_RULES.isdisjoint(self.caught_by), f"{self.name} must name its crash"

    def is_caught_by(self, violation: Violation | None) -> bool:
        """Whether a run that has ended with ``violation`` has caught this defect."""
        if violation is None:
            return False
        if violation.rule in CRASH_RULES:
            crashes = [rule for rule in self.caught_by if isinstance(rule, Crash)]
            return any(crash.text in violation.detail for crash in crashes)
        return violation.rule in self.caught_by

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
        """Plants the defect while the context lasts. Raises a violation of `BROKEN_PATCH` if its patch does not fit
        the product, or has crashed meanwhile."""
        changes = self._checked_changes()
        crashes: list[Exception] = []
        watcher = CrashWatcher(self.changes.__module__, crashes.append)
        before = [(where, name, vars(where).get(name, _NOTHING)) for where, name, _ in changes]
        for where, name, instead in changes:
            setattr(where, name, watcher.wrap(instead))
        try:
            yield
        finally:
            for where, name, old in reversed(before):
                if old is _NOTHING:
                    delattr(where, name)
                else:
                    setattr(where, name, old)
            if crashes:
                raise _broken_patch(crashes[0])

    def _checked_changes(self) -> Sequence[Change]:
        try:
            changes = self.changes()
            for where, name, _ in changes:
                assert hasattr(where, name) or hasattr(builtins, name), f"{where} has no {name} any more"
        except Exception as error:
            raise _broken_patch(error) from error
        return changes


def _broken_patch(error: Exception) -> Violation:
    return Violation(BROKEN_PATCH, "".join(traceback.format_exception(error)))


DEFECTS: dict[str, Defect] = {}


def defect(what: str, *, caught_by: Sequence[str | Crash], audit: str = "") -> Callable[[MakeChanges], MakeChanges]:
    """Registers the decorated function as a defect with its own name."""

    def register(changes: MakeChanges) -> MakeChanges:
        DEFECTS[changes.__name__] = Defect(changes.__name__, audit, what, caught_by, changes)
        return changes

    return register


def before(cls: type, name: str, action: Callable[..., Any]) -> Change:
    """Makes ``cls.name`` call ``action`` first, with the same arguments."""
    original = getattr(cls, name)

    def both(*arguments: Any, **named: Any) -> Any:
        action(*arguments, **named)
        return original(*arguments, **named)

    return cls, name, both
