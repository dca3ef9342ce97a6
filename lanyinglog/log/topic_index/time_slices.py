"""Long work as a generator that yields how many postings it has just handled, so that callers can do it in slices."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

T = TypeVar("T")
Steps = Generator[int, None, T]

SLICE_POSTINGS = 2_048
"""The work of one slice: 1 to 2 ms, for which a worker thread holds the interpreter's lock."""


def advance(steps: Steps[T], postings: int = SLICE_POSTINGS) -> tuple[T] | None:
    """Does one slice of ``steps``. Returns their result in a tuple once they have ended."""
    try:
        while postings > 0:
            postings -= next(steps)
    except StopIteration as end:
        return (end.value,)
    return None
