"""Ways to keep a callback or an error without a reference cycle, which might never be freed (`process.gc_tuning`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import ParamSpec, TypeVar
from weakref import WeakMethod

P = ParamSpec("P")
T = TypeVar("T")
E = TypeVar("E", bound=BaseException)


def weakly(method: Callable[P, T]) -> Callable[P, T]:
    """Wraps ``method`` without keeping its object alive. The object must outlive all calls."""
    reference = WeakMethod(method)

    def call(*arguments: P.args, **keywords: P.kwargs) -> T:
        bound = reference()
        assert bound is not None, "a part has outlived its owner"
        return bound(*arguments, **keywords)

    return call


def without_frames(error: E) -> E:
    """Removes the traceback and the causes of ``error``, whose frames refer to whatever stores it."""
    error.__traceback__ = error.__cause__ = error.__context__ = None
    return error
