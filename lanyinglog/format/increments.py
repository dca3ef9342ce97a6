"""An increment of a row. Its batch has it twice: among the conditions, and as a put of a placeholder.

The leader replaces the placeholder by the sum (`log.conditions.sums`). So rights and limits are those of a put with a
condition, and the log gets an ordinary put.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from lanyinglog.errors import BadRequest
from lanyinglog.format.tables import Change, check_table, encode_key, is_own_table

NUMBERS = range(-(1 << 63), 1 << 63)
HEADER_BYTES_MAX = 4 << 10
"""The leader copies a row's headers into the batch, after that has passed the limits of its sender."""
_NUMBER = re.compile(rb"\s{0,8}[-+]?[0-9]{1,32}\s{0,8}")


def number_in(value: bytes) -> int | None:
    """The whole number that a row's ``value`` spells, or None."""
    return int(value) if _NUMBER.fullmatch(value) else None


class Increment(NamedTuple):
    """Adds ``by`` to the row ``key`` of the table ``subject``, unless the sum is below ``min``."""

    subject: str
    key: str
    by: int
    min: int | None = None

    def checked(self) -> Increment:
        """Returns itself if it is valid. Raises `BadRequest` or `TypeError` otherwise."""
        encode_key(self.key)
        if is_own_table(check_table(self.subject)):
            raise BadRequest(f"the table {self.subject} holds lanyinglog's own state, and has no numbers to increment")
        for number in (self.by, 0 if self.min is None else self.min):
            if type(number) is not int or number not in NUMBERS:
                raise BadRequest(f"an increment and its min are whole numbers of 64 bits, not {number!r:.99}")
        return self

    @property
    def row(self) -> tuple[str, bytes]:
        return self.subject, self.key.encode()

    @property
    def placeholder(self) -> bytes:
        """The value that the increment's put has until the leader replaces it with the sum.

        No sum is longer. It has the amount, because an idempotency key identifies a batch by its messages.
        """
        return b"increment %-10d" % self.by

    def as_put(self) -> Change:
        return Change.put(self.subject, self.key, self.placeholder)
