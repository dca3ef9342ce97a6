"""Callbacks from a part to its owner that form no reference cycle, which might never be freed (`process.gc_tuning`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import ParamSpec, TypeVar
from weakref import WeakMethod

P = ParamSpec("P")
T = TypeVar("T")


def weakly(method: Callable[P, T]) -> Callable[P, T]:
    """Wraps ``method`` without keeping its object alive. The object must outlive all calls."""
    reference = WeakMethod(method)

    def call(*arguments: P.args, **keywords: P.kwargs) -> T:
        bound = reference()
        assert bound is not None, "a part has outlived its owner"
        return bound(*arguments, **keywords)

    return call
