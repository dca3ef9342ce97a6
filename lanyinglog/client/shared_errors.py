"""Errors that several callers get."""

from __future__ import annotations

from typing import NoReturn

from lanyinglog.errors import LanyingError


def copy_of(error: LanyingError) -> LanyingError:
    """Copies ``error`` for another caller. An exception raised twice would accumulate both tracebacks."""
    copy = type(error)(error.message, hint=error.hint)
    copy.outcome = error.outcome
    return copy


def raise_again(failure: Exception) -> NoReturn:
    """Raises a ``failure`` that several callers share."""
    if isinstance(failure, LanyingError):
        raise copy_of(failure) from failure
    raise failure
