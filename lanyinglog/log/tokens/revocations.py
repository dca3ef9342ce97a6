"""Maintenance entries for token revocation: time corrections, and records of admitted tokens. No I/O.

`machine.tokens.revocation` explains both. Any node may admit a token, and reports it to the leader until the record
appears in the log. The leader also scans the revocations incrementally:

| it finds | it proposes |
|---|---|
| all times of a revocation are in the future: the clock was ahead | to add the present, as it was made no later |
| an earlier time applies, and the clock has been steady since | to drop the later times before they take effect |
| an earlier time applies, and should long be final | the present, because that clock may have been behind |
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from lanyinglog.log.cluster_clock import WallTime
from lanyinglog.machine.tokens.access import Access, encode_upkeep
from lanyinglog.machine.tokens.revocation import SECOND_NS, SKEW_NS, Admission, Correction, Revocation

PENDING_MAX = 4_096
"""The most admissions that a node keeps until they are in the log, and that a leader queues from peers."""
AT_ONCE_MAX = 256
"""The most admissions, and corrections, in one entry. Also the most admissions that a node sends at a time."""
SCANNED_MAX = 2_000
"""Revocations scanned in one step, which takes a few milliseconds."""
AHEAD_NS_MIN = 60 * SECOND_NS
"""A revocation that is ahead by less is not corrected. If the clock is behind instead, a correction would revive tokens
that the leeway for ``iat`` still admits.
"""
STEADY_NS = 3_600 * SECOND_NS
"""A clock that has been steady for this long is trusted, as for retention."""


class Upkeep:
    """One node's admissions that are not in the log yet, and the leader's scan of revocations."""

    def __init__(self) -> None:
        self.pending: dict[bytes, Admission] = {}
        self._unsent: list[Admission] = []
        self._resend_at = 0.0
        self._heard: dict[bytes, Admission] = {}
        self._targets: Iterator[tuple[str, str]] = iter(())

    def admit(self, admission: Admission) -> bool:
        """Keeps ``admission`` until the log has it. False if too many wait already."""
        if admission.fingerprint not in self.pending:
            if len(self.pending) >= PENDING_MAX:
                return False
            self.pending[admission.fingerprint] = admission
            if len(self._unsent) < AT_ONCE_MAX:
                self._unsent.append(admission)
        return True

    def to_send(self, access: Access, now: float, again_s: float) -> list[Admission]:
        """The admissions to send to the leader: new ones, and every ``again_s`` those that the log still lacks."""
        unsent, self._unsent = self._unsent, []
        if now < self._resend_at:
            return unsent
        self._resend_at = now + again_s
        self.pending = {
            mark: admission for mark, admission in self.pending.items() if not access.has_admission(admission)
        }
        return list(dict.fromkeys((*islice(self.pending.values(), AT_ONCE_MAX), *unsent)))

    def hear(self, admission: Admission) -> None:
        """Queues an admission reported to the leader. If the queue is full it is dropped, and the sender retries."""
        if len(self._heard) < PENDING_MAX:
            self._heard.setdefault(admission.fingerprint, admission)

    def proposal(self, access: Access, wall: WallTime) -> bytes | None:
        """The body of the leader's next command, or None if all is in order."""
        heard = [self._heard.pop(mark) for mark in list(islice(self._heard, AT_ONCE_MAX))]
        admissions = [admission for admission in heard if not access.has_admission(admission)]
        corrections = list(islice(self._corrections(access, wall), AT_ONCE_MAX))
        return encode_upkeep(admissions, corrections) if admissions or corrections else None

    def _corrections(self, access: Access, wall: WallTime) -> Iterator[Correction]:
        if access.latest_ns <= wall.high_ns + SKEW_NS:
            return
        scanned = 0
        for scanned, target in enumerate(islice(self._targets, SCANNED_MAX), 1):  # noqa: B007
            revocation = access.revocations.get(target)
            if revocation is not None and (found := _corrected(revocation, wall)) is not None:
                yield Correction(*target, revocation.entry, revocation.times_ns[0], *found)
        if not scanned:
            self._targets = iter(list(access.revocations))


def _corrected(revocation: Revocation, wall: WallTime) -> tuple[int, bool] | None:
    """The time with which to correct ``revocation``, and whether that is final. None if it needs no correction now."""
    now_ns = wall.high_ns
    if revocation.times_ns[0] <= now_ns + SKEW_NS:
        return None
    made_ns = revocation.made_ns(now_ns)
    if made_ns > now_ns + SKEW_NS:
        # This clock may just have jumped backwards. The present alone would then revive tokens at the other nodes.
        possible_ns = [time_ns for time_ns in wall.candidates_ns if now_ns <= time_ns < made_ns - AHEAD_NS_MIN]
        return (max(possible_ns), False) if possible_ns else None
    if now_ns - made_ns > 2 * STEADY_NS:
        return now_ns, False
    next_ns = min(time_ns for time_ns in revocation.times_ns if time_ns > made_ns)
    wait_ns = min(STEADY_NS, (next_ns - SKEW_NS - made_ns) * 3 // 4)
    return (made_ns, True) if min(wall.low_ns - made_ns, wall.steady_s * SECOND_NS) >= wait_ns else None
