"""Token revocations that tolerate wrong clocks, and records of tokens admitted before their ``iat``.

A revocation is compared with the ``iat`` of tokens, so it needs wall time. The clock can be wrong when a revocation is
made or when it is checked, and a node can't tell which. So a revocation keeps every time at which it may have been
made, and the latest that is not in the future applies. A clock that was ahead then locks nobody out once it is
corrected, and a clock that is briefly behind revives no token for good. `log.tokens.revocations` adds and removes
times.

A token whose ``iat`` is in the future appears to be issued after the next revocation. Times can't distinguish it from a
new token, so the log records that it was admitted, and after which entry.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

SECOND_NS = 1_000_000_000
SKEW_NS = 5 * SECOND_NS
"""The clock skew between nodes and token issuers that has no effect on revocations."""
LEEWAY_S_MAX = 3_600
"""The furthest that any node lets ``iat`` lie in the future."""
TIMES_MAX = 8
FINGERPRINT_BYTES = 16


class Revocation(NamedTuple):
    """A revocation of the tokens that were issued until it was made. ``times_ns`` are the times at which it may have
    been made, latest first. ``entry`` is the index of its entry, or 0 before feature level 9. ``until_ns`` is its
    expiry at levels before 8.
    """

    times_ns: tuple[int, ...]
    until_ns: int = 0
    entry: int = 0

    def made_ns(self, now_ns: int) -> int:
        """The time at which it counts as made: the latest of ``times_ns`` that is not in the future at ``now_ns``, or
        else the earliest.
        """
        return next((time_ns for time_ns in self.times_ns if time_ns <= now_ns + SKEW_NS), self.times_ns[-1])

    def covers(self, issued_at: int, now_ns: int) -> bool:
        """Whether it voids a token with this ``iat``."""
        # An iat is rounded down, so the token may be a second younger. Older levels have admitted tokens up to the
        # whole skew before their iat, without a record.
        return (issued_at + bool(self.entry)) * SECOND_NS <= self.made_ns(now_ns) + SKEW_NS

    def with_times(self, times_ns: Iterable[int]) -> Revocation:
        """A copy with these times. If there are too many, the latest one and the earliest ones are kept."""
        latest, *others = sorted(set(times_ns), reverse=True)
        return self._replace(times_ns=(latest, *others[1 - TIMES_MAX :]))

    def joined(self, other: Revocation | None) -> Revocation:
        """A revocation that voids everything that this one or ``other`` voids, at any time."""
        if other is None:
            return self
        floor = max(self.times_ns[-1], other.times_ns[-1])
        both = self.with_times(time_ns for time_ns in (*self.times_ns, *other.times_ns) if time_ns >= floor)
        return both._replace(entry=max(self.entry, other.entry))

    def keeping(self, times_ns: Iterable[int]) -> Revocation:
        """A copy that has ``times_ns`` again, if `joined` has dropped them for lack of space. Only its latest and its
        earliest time take precedence."""
        latest, earliest = self.times_ns[0], self.times_ns[-1]
        by_priority = dict.fromkeys(
            (latest, earliest, *(time_ns for time_ns in times_ns if time_ns > earliest), *self.times_ns)
        )
        return self._replace(times_ns=tuple(sorted(list(by_priority)[:TIMES_MAX], reverse=True)))

    def as_row(self) -> list[int]:
        """Its values in a checkpoint. Before level 9 there are two."""
        latest, *others = self.times_ns
        return [latest, self.until_ns, *((self.entry, *others) if self.entry or others else ())]

    @classmethod
    def of_row(cls, row: list[int]) -> Revocation:
        """The revocation with these values of a checkpoint (`as_row`)."""
        return cls((row[0], *row[3:]), *row[1:3])


class Admission(NamedTuple):
    """A node has admitted the token with this ``fingerprint`` when it had applied the log up to ``entry``. Every
    revocation in a later entry voids it."""

    fingerprint: bytes
    key: str
    user: str
    issued_at: int
    entry: int

    @classmethod
    def of(cls, values: Any) -> Admission:
        """Validates ``values`` as an admission, or raises `TypeError`."""
        admission = cls(*values)
        if (
            tuple(map(type, admission)) != (bytes, str, str, int, int)
            or len(admission.fingerprint) != FINGERPRINT_BYTES
        ):
            raise TypeError("malformed token admission")
        if not 0 <= admission.issued_at < (1 << 63) // SECOND_NS:
            raise TypeError("the iat of an admission is out of range")
        return admission


class Correction(NamedTuple):
    """The revocation for ``user`` of ``key`` may have been made at ``time_ns``; with ``is_final``, no later. ``entry``
    and ``latest_ns`` identify the revocation, because a newer one may replace it meanwhile.
    """

    key: str
    user: str
    entry: int
    latest_ns: int
    time_ns: int
    is_final: bool

    @classmethod
    def of(cls, values: Any) -> Correction:
        """Validates ``values`` as a correction, or raises `TypeError`."""
        correction = cls(*values)
        if tuple(map(type, correction)) != (str, str, int, int, int, bool):
            raise TypeError("malformed revocation correction")
        return correction
