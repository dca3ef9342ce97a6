"""A worker's outcomes, from the end of a job until the leader confirms them. No I/O.

One round of `Settle` frames is in flight at a time, which batches acks. `rejoining` says what is sent again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from lanyinglog.client.consumer.job import ACK, Job
from lanyinglog.client.consumer.rejoining import SENT_OUTCOMES, JobClaim
from lanyinglog.format.ranges import Range, RangeSet
from lanyinglog.wire.groups import WEAK_CLAIMS_MAX, AckKind, AckRange, Settle


class Outcomes:
    def __init__(self) -> None:
        self.count = self._count_sent = self._count_confirmed = 0
        """How many jobs have ended with an outcome, and how many of those are sent and confirmed."""
        self.acked: dict[int, Job] = {}
        """Acks not yet sent."""
        self.others: list[AckRange] = []
        """Other outcomes not yet sent."""
        self.failed: list[Job] = []
        """The jobs of `others`."""
        self.sent: list[Settle] = []
        """The round in flight."""
        self._acked_sent: dict[int, Job] = {}
        self._failed_sent: list[Job] = []
        self._number = 0

    def add(self, job: Job, kind: AckKind, reason: str, delay_ms: int | None) -> None:
        self.count += 1
        if kind is ACK:
            self.acked[job.seq] = job
        else:
            self.failed.append(job)
            self.others.append(AckRange(kind, job.seq, job.seq + 1, delay_ms, reason, job._trace))

    def release(self, seqs: Iterable[int]) -> None:
        """Gives back messages that the program has not seen."""
        self.others += _acks(AckKind.RELEASE, seqs)

    @property
    def jobs(self) -> list[Job]:
        """The jobs whose outcomes are unconfirmed."""
        return [*self.acked.values(), *self._acked_sent.values(), *self.failed, *self._failed_sent]

    def unsent(self) -> list[AckRange]:
        return _acks(ACK, self.acked) + self.others

    def send(self, unsent: list[AckRange], extended: Iterable[int]) -> list[Settle]:
        """Begins a round with the result of `unsent`, and returns its `Settle` frames.

        It has one frame for each reason and trace.
        """
        by_reason: dict[tuple[str, str], list[AckRange]] = {("", ""): []}
        for ack in unsent + _acks(AckKind.EXTEND, extended):
            by_reason.setdefault((ack.reason, ack.trace), []).append(ack)
        for same in by_reason.values():
            self._number += 1
            self.sent.append(Settle(self._number, tuple(same)))
        self._acked_sent, self._failed_sent, self._count_sent = self.acked, self.failed, self.count
        self.acked, self.failed, self.others = {}, [], []
        return self.sent

    def confirm(self, number: int) -> bool:
        """Notes that the frames up to ``number`` are confirmed. Returns whether that ends the round."""
        self.sent = [settle for settle in self.sent if settle.number > number]
        if not self.sent:
            self._count_confirmed, self._acked_sent, self._failed_sent = self._count_sent, {}, []
        return not self.sent

    def resend(self, lost: RangeSet) -> None:
        """Takes the round in flight back, except for ``lost`` messages. A new leader may not know it."""
        again = [ack for ack in self._claimed_acks() if ack.kind is not ACK] + self.others
        self.others = [
            ack._replace(start=start, stop=stop) for ack in again for start, stop in lost.missing(ack.start, ack.stop)
        ]
        self.acked = {seq: job for seq, job in (self._acked_sent | self.acked).items() if not job.lost}
        claimed = RangeSet((ack.start, ack.stop) for ack in again)
        self.failed += [job for job in self._failed_sent if job.seq in claimed]
        self.sent, self._acked_sent, self._failed_sent = [], {}, []

    def ranges(self) -> Iterator[Range]:
        """The messages whose outcomes would be sent after a reconnect."""
        for ack in self._claimed_acks() + self.unsent():
            yield ack.start, ack.stop

    def weak_claims(self) -> dict[int, int | None]:
        """The delay of each failure whose retry another worker may have, by seq."""
        weak = [ack for ack in self._claimed_acks() if SENT_OUTCOMES[ack.kind] is JobClaim.WEAK]
        return {ack.start: ack.delay_ms for ack in weak[:WEAK_CLAIMS_MAX]}

    def _claimed_acks(self) -> list[AckRange]:
        return [ack for settle in self.sent for ack in settle.acks if SENT_OUTCOMES[ack.kind] is not JobClaim.NONE]

    @property
    def all_confirmed(self) -> bool:
        return not (self.acked or self.others or self.sent)

    @property
    def all_committed(self) -> bool:
        """Whether all outcomes that need a commit are confirmed."""
        kinds = {ack.kind for settle in self.sent for ack in settle.acks}
        return not (self.acked or self.others) and kinds <= {AckKind.RELEASE, AckKind.EXTEND}

    def has_confirmed(self, count: int) -> bool:
        return self._count_confirmed >= count or self.all_confirmed


def _acks(kind: AckKind, seqs: Iterable[int]) -> list[AckRange]:
    return [AckRange(kind, start, stop) for start, stop in RangeSet.of_numbers(seqs)]
