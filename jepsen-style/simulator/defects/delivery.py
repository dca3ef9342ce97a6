"""Planted defects in consumer groups, transactions and delayed messages. Only seeds with groups can catch them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import structs

from lanyinglog.client.consumer.prefetched import PrefetchedJobs
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.groups import Mode
from lanyinglog.format.mixed_run import PackedMessage
from lanyinglog.format.ranges import Range
from lanyinglog.groups import coordinator
from lanyinglog.groups.delivery import membership, pending_acks, state
from lanyinglog.groups.delivery.backlog import Backlog
from lanyinglog.groups.delivery.fence import Fence
from lanyinglog.groups.delivery.keyed_queue import KeyedQueue
from lanyinglog.groups.delivery.member import Member
from lanyinglog.groups.delivery.pending_acks import PendingAcks
from lanyinglog.groups.delivery.ready_queue import ReadyQueue
from lanyinglog.groups.delivery.reclaiming import Reclaiming
from lanyinglog.groups.delivery.stretch import Stretch
from lanyinglog.machine.delayed import DelayedBatches
from lanyinglog.machine.groups import Group, Groups
from lanyinglog.wire.fields import SEQ_MAX
from lanyinglog.wire.groups import DeliveredRun
from simulator.defects import Change, before, defect


# ----------------------------------------------------------------------------------------------------- the state
@defect("the progress of groups is missing from the checkpoint", caught_by=["state-machine safety"])
def groups_not_in_checkpoint() -> Sequence[Change]:
    return [(Groups, "take_changes", lambda self: {})]


@defect("a transaction publishes, and leaves its message open", caught_by=["exactly once"])
def result_without_removal() -> Sequence[Change]:
    return [_takes_if(lambda letter: letter is not None)]


@defect("a dead letter leaves its original open", caught_by=["exactly once"])
def letter_without_removal() -> Sequence[Change]:
    return [_takes_if(lambda letter: letter is None)]


def _takes_if(settles: Callable[[int | None], bool]) -> Change:
    original = Groups.take

    def take(self: Groups, conditions: Any, letter: int | None, *more: int) -> None:
        if settles(letter):
            original(self, conditions, letter, *more)

    return Groups, "take", take


@defect("a delayed batch stays stored when it is published", caught_by=["P4 once"])
def fires_twice() -> Sequence[Change]:
    return [(DelayedBatches, "take", lambda self, key: key in self.sizes)]


# ----------------------------------------------------------------------------------------------------- the leader
@defect("an ack also settles the next message", caught_by=["no redelivery once settled"])
def settles_its_neighbour() -> Sequence[Change]:
    return [(pending_acks, "_runs", lambda seqs: [(seq, seq + 2) for seq in seqs])]


@defect("an exclusive group remembers only the first job that it has finished", caught_by=["previous job"])
def last_job_stays() -> Sequence[Change]:
    def note_finished(self: Group, seq: int) -> None:
        if self.settings.mode is Mode.EXCLUSIVE:
            self.last_job = self.last_job or seq

    return [(Group, "note_finished", note_finished)]


@defect("a new leader does not wait for workers to claim their messages", caught_by=["one holder", "order"])
def waits_for_no_claims() -> Sequence[Change]:
    return [(coordinator, "ABSENT_IN_ORDER_S", 0.0), (coordinator, "ABSENT_S", 0.0)]


@defect("while a worker keeps a message of one key, no other key is delivered", caught_by=["P9 liveness"])
def keys_wait_for_each_other() -> Sequence[Change]:
    original = KeyedQueue.take

    def take(self: KeyedQueue, member: Member, *limits: int) -> list[DeliveredRun]:
        is_kept = any(lane.open and lane.holder is not member for lane in self._lanes.values())
        return [] if is_kept else original(self, member, *limits)

    return [(KeyedQueue, "take", take)]


@defect("a delayed batch is published as soon as the leader sees it", caught_by=["not early"])
def fires_at_once() -> Sequence[Change]:
    due = DelayedBatches.due
    return [(DelayedBatches, "due", lambda self, now_ns, but=(): due(self, SEQ_MAX, but))]


@defect("a new leader accepts claims to settled messages", caught_by=["no redelivery once settled"])
def claims_of_the_settled() -> Sequence[Change]:
    original = Backlog.claim

    def claim(self: Backlog, start: int, stop: int, *, in_order: bool = False) -> list[Range]:
        original(self, start, stop, in_order=in_order)
        return [(start, stop)]

    return [(Backlog, "claim", claim)]


@defect("a worker's acks are confirmed before they are committed", caught_by=["confirmed acks are committed"])
def confirms_before_commit() -> Sequence[Change]:
    original = PendingAcks.take_confirmed

    def take_confirmed(self: PendingAcks) -> dict[Member, int]:
        confirmed = original(self)
        for batch in (self.proposed, self.open):
            if batch is not None:
                confirmed |= batch.ack_numbers
                batch.ack_numbers = {}
        return confirmed

    return [
        (PendingAcks, "take_confirmed", take_confirmed),
        before(coordinator.CoordinatorTerm, "commit_settlements", lambda self, settlements: self._confirm()),
    ]


@defect("a worker gets new messages before its acks of the others are committed", caught_by=["credit"])
def credit_at_arrival() -> Sequence[Change]:
    def acknowledged(self: PendingAcks, member: Member, seqs: Sequence[int]) -> None:
        member.open_messages -= len(seqs)

    def applied(self: PendingAcks) -> None:
        assert self.proposed is not None
        for member, (seqs, _) in self.proposed.acked.items():
            member.open_messages += len(seqs)

    return [before(PendingAcks, "acknowledge", acknowledged), before(PendingAcks, "applied", applied)]


@defect("a failure that is resent after a reconnect counts again", caught_by=["a failure counts once"])
def resent_failure_counts() -> Sequence[Change]:
    return [(membership, "Fence", lambda may_repeat: Fence()), (Backlog, "claim", _claims_retries)]


def _claims_retries(self: Backlog, start: int, stop: int, *, in_order: bool = False) -> list[Range]:
    tried = [seq for seq in self.failed if start <= seq < stop and not self.is_fetched(seq)]
    return self._take_out(start, stop, [self.awaited] if in_order else [self.awaited, self.fresh], tried)


@defect("messages of one key go to several workers", caught_by=["one holder", "order"])
def lanes_are_ignored() -> Sequence[Change]:
    return [(state, name, lambda seq, key: -seq) for name in ("by_key", "only_one")]


@defect("a key's next message is delivered while the first one awaits its retry", caught_by=["order"])
def lane_goes_on_after_failure() -> Sequence[Change]:
    return [(KeyedQueue, "returned", lambda self, seq: self.ended([seq]))]


@defect(
    "an open connection counts as a live worker, and a prefetched message as an attempt",
    caught_by=["no delivery to silent workers", "only attempts count"],
)
def feeds_frozen_workers() -> Sequence[Change]:
    return [(Member, name, lambda *_, **__: None) for name in ("connect", "hear")]


@defect(
    "the leader never asks for a prefetched job, although another worker is free",
    caught_by=["no wait beside a free slot"],
)
def slots_never_reclaimed() -> Sequence[Change]:
    return [(Reclaiming, "requests", lambda self, last_seq, now: [])]


@defect(
    "a sole worker gives jobs back, and later ones are delivered while those are read again",
    caught_by=["a sole worker starts jobs in order"],
)
def order_lost_by_returns() -> Sequence[Change]:
    return [(Reclaiming, "_could_another_start", lambda self, member, now: True), (ReadyQueue, "awaits_read", False)]


@defect(
    "a new leader gives a sole worker new messages, while earlier ones may still be claimed",
    caught_by=["a sole worker starts jobs in order"],
)
def order_lost_at_election() -> Sequence[Change]:
    return [(Backlog, "next_probe", lambda self: None)]


@defect("a stretch of small runs counts its seqs as if no other topic lay between them", caught_by=["P2 content"])
def stretch_without_gaps() -> Sequence[Change]:
    original = Stretch.__init__

    def init(self: Stretch, messages: Sequence[PackedMessage]) -> None:
        original(self, [structs.replace(message, seq=seq) for seq, message in enumerate(messages, messages[0].seq)])

    return [(Stretch, "__init__", init)]


@defect("messages that are copied out of a large run are reordered", caught_by=["P2 content"])
def copies_in_reverse() -> Sequence[Change]:
    original = DecodedRun.copy
    return [(DecodedRun, "copy", lambda self, indexes: original(self, list(indexes)[::-1]))]


# ----------------------------------------------------------------------------------------------------- the worker
@defect("a worker continues with a key although its last message has failed", caught_by=["order"])
def keeps_what_follows_a_failure() -> Sequence[Change]:
    return [(PrefetchedJobs, "_release_lane", lambda self, lane, first: None)]


@defect("a worker never gives back a job that it has prefetched", caught_by=["no wait beside a free slot"])
def slots_never_released() -> Sequence[Change]:
    return [(PrefetchedJobs, name, lambda *_, **__: None) for name in ("release_named", "release_newest")]
