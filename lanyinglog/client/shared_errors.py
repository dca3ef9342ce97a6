"""Copies of errors, for several callers or with another outcome."""

from __future__ import annotations

from typing import NoReturn

from lanyinglog.errors import LanyingError, Outcome


def copy_of(error: LanyingError) -> LanyingError:
    """Copies ``error`` for another caller. An exception raised twice would accumulate both tracebacks."""
    copy = type(error)(error.message, hint=error.hint)
    copy.outcome = error.outcome
    return copy


def after_lost_reply(refusal: LanyingError) -> LanyingError:
    """Copies ``refusal`` with the outcome unknown, because an earlier attempt of its request has got no reply.

    The client may have lost its right since that attempt, even through it.
    """
    copy = type(refusal)(f"rejected, but an earlier attempt may have succeeded: {refusal.message}", hint=refusal.hint)
    copy.outcome = Outcome.UNKNOWN
    return copy


def raise_again(failure: Exception) -> NoReturn:
    """Raises a ``failure`` that several callers share."""
    if isinstance(failure, LanyingError):
        raise copy_of(failure) from failure
    raise failure


def stems_from(error: BaseException, failure: Exception | None) -> bool:
    """Whether ``error`` is ``failure``, or arose from it as `raise_again` or a program's ``except`` clause raises."""
    seen: set[int] = set()
    link: BaseException | None = error
    while link is not None and id(link) not in seen:
        if link is failure:
            return True
        seen.add(id(link))
        link = link.__cause__ or link.__context__
    return False
