"""The newest seq that a client has written, read or been given. No I/O.

Reads ask for at least that seq. So at any node a client reads its own writes and the commits of its jobs and messages,
and never goes back in time (P11).
Conditions ask here in which era their seq was read.
"""

from __future__ import annotations

from collections.abc import Iterable

from lanyinglog.format.lineage import Lineage, shared_through, shared_with

CONFIRMED_MAX = 65_536


class SeenSeqs:
    """The newest seq seen in each era. A restored log may never reach the seqs of the log that it replaced."""

    def __init__(self) -> None:
        self._newest: dict[Lineage, int] = {}  # grows by one with each restore
        self._learnt: dict[
            Lineage, int
        ] = {}  # the same with what subscriptions have passed over, which no read waits for
        self._confirmed: dict[int, None] = {}  # seqs that the client has also seen in the newest era, oldest first
        self.foreign_job_at = 0
        """For ``main``: when the last job of an additional log arrived, by `given_jobs.next_moment`."""

    def note(self, lineage: Lineage | None, seq: int) -> None:
        """Records that a node with ``lineage`` has reported message ``seq``."""
        if seq > self._newest.get(lineage or (), 0):
            self._newest[lineage or ()] = seq
            self.learn(lineage or (), seq)

    def learn(self, lineage: Lineage, seq: int) -> None:
        """Records for `era_of` that the client has learnt of ``seq``. Unlike after `note`, no read waits for it."""
        if seq > self._learnt.get(lineage, 0):
            if lineage not in self._learnt:
                self._confirmed.clear()
            self._learnt[lineage] = seq

    @property
    def has_earlier_eras(self) -> bool:
        return len(self._learnt) > 1

    def confirm(self, seqs: Iterable[int]) -> None:
        """Records that the client has read ``seqs`` in the newest era."""
        for seq in seqs:
            self._confirmed[seq] = None
            if len(self._confirmed) > CONFIRMED_MAX:
                del self._confirmed[next(iter(self._confirmed))]

    def era_of(self, seq: int, lineage: Lineage) -> int | None:
        """The id of the era in which this client has learnt ``seq``, if the log has ``lineage``.

        A seq is only a number. One that it may have learnt before a restore replaced that message counts as of the old
        era, until it is confirmed.
        """
        for known, newest in self._learnt.items():
            if known and shared_through(known, lineage) < seq <= newest and seq not in self._confirmed:
                return known[-1].id
        if not lineage:
            return None
        return lineage[-1].id

    def min_seq(self, lineage: Lineage) -> int | None:
        """The seq that a node with ``lineage`` must have. None if that node lags by a whole era."""
        newest = 0
        for known, seq in self._newest.items():
            shared = shared_with(known, lineage)
            if shared is None:
                return None
            newest = max(newest, min(seq, shared))
        return newest
