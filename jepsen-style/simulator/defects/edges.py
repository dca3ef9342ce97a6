"""Defects of feeds and edges. Their names begin with ``edges_`` (`Defect.run`)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from lanyinglog.errors import NotLeader
from lanyinglog.remote import feed_encoder, follower
from lanyinglog.remote.follower import FeedFollower
from lanyinglog.remote.forward_queue import ForwardQueue
from lanyinglog.remote.proposer import RemoteProposer
from lanyinglog.remote.source import ACCESS, PURGES, continues_state
from lanyinglog.wire.feed import FeedRows, FeedState
from simulator.defects import Change, defect


@defect("an edge that has had a feed once is never cut off", caught_by=["an edge without feed stops"])
def edges_serve_without_feed() -> Sequence[Change]:
    return [(FeedFollower, "is_cut_off", lambda self, now: not self.lineage)]


@defect(
    "any frame of the feed counts as contact, even one that has waited in a buffer",
    caught_by=["an edge without feed stops"],
)
def edges_trust_old_frames() -> Sequence[Change]:
    commit = FeedFollower._commit

    def trusting(self: FeedFollower, state: FeedState, now: float) -> None:
        commit(self, state, now)
        self.contact_at = now

    return [(FeedFollower, "_commit", trusting)]


def _only_at_first(table: str) -> Sequence[Change]:
    next_rows = feed_encoder._RowSender.next

    def at_first(self: Any, source: Any) -> tuple[FeedRows | None, bool]:
        rows, is_done = next_rows(self, source)
        return None if rows is not None and rows.table == table and not rows.replaces else rows, is_done

    return [(feed_encoder._RowSender, "next", at_first)]


@defect("a feed has the keys and revocations only as they were when it began", caught_by=["revocations hold at edges"])
def edges_miss_revocations() -> Sequence[Change]:
    return _only_at_first(ACCESS)


@defect("a feed has the purges only as they were when it began", caught_by=["purges hold at edges"])
def edges_miss_purges() -> Sequence[Change]:
    return _only_at_first(PURGES)


@defect("a feed resumes at a node whose rows are older than the edge's", caught_by=["an edge never goes back"])
def edges_resume_behind() -> Sequence[Change]:
    def any_entry(eras: Any, entry: int, *, known_eras: Any, known_entry: int) -> bool:
        return continues_state(eras, entry, known_eras=known_eras, known_entry=0)

    return [(feed_encoder, "continues_state", any_entry), (follower, "continues_state", any_entry)]


@defect("an edge keeps its ring when the log has been restored", caught_by=["P2 one order"])
def edges_keep_their_ring() -> Sequence[Change]:
    commit = FeedFollower._commit

    def keeping(self: FeedFollower, state: FeedState, now: float) -> None:
        ring, eras = self.ring, self.lineage
        commit(self, state, now)
        if eras and self.lineage != eras and state.after <= ring.tail.last_seq:
            self.ring = ring

    return [(FeedFollower, "_commit", keeping)]


@defect(
    "an edge says that a forwarded batch is not stored, although the leader may have it", caught_by=["P7 true outcomes"]
)
def edges_deny_what_they_sent() -> Sequence[Change]:
    def connection_lost(self: ForwardQueue) -> None:
        unanswered, self._unanswered = self._unanswered, {}
        for on_outcome in unanswered.values():
            on_outcome(NotLeader("the leader was lost"))

    return [(ForwardQueue, "connection_lost", connection_lost)]


@defect(
    "an edge gives the end of its own feed as the newest seq, without asking the leader",
    caught_by=["the newest seq is recent"],
)
def edges_know_the_newest() -> Sequence[Change]:
    async def own(self: RemoteProposer, witness: object = None) -> int:
        return self._reader.last_seq

    return [(RemoteProposer, "newest_seq", own)]
