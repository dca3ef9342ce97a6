"""Planted defects in consensus: each removes one correction of PySyncObj, or one rule of Raft."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from msgspec import structs

from lanyinglog.raft import engine as engine_module
from lanyinglog.raft import messages as messages_module
from lanyinglog.raft.election import Election
from lanyinglog.raft.engine import Engine
from lanyinglog.raft.engine_guard import Guard
from lanyinglog.raft.flow_control import FlowControl
from lanyinglog.raft.journal import Journal
from lanyinglog.raft.messages import (
    NEVER_WAITS,
    Append,
    Appended,
    PeerMessage,
    PreVote,
    PreVoteRequest,
    Vote,
    VoteRequest,
)
from lanyinglog.raft.progress import Progress
from lanyinglog.raft.replica import Replica
from lanyinglog.store import state as state_module
from lanyinglog.store import stored_log
from lanyinglog.store.types import HardState, Writes
from simulator.defects import Change, Crash, defect


class EqualsAnything(int):
    """Equals every number."""

    def __eq__(self, other: object) -> bool:
        return True

    def __ne__(self, other: object) -> bool:
        return False

    __hash__ = int.__hash__


def _nothing(*_: Any, **__: Any) -> None:
    """Does nothing."""


# ------------------------------------------------------------------------------------------------------------ the log
@defect(
    "a follower removes entries at every append, even without a conflict",
    audit="1",
    caught_by=["committed entries stay"],
)
def truncates_always() -> Sequence[Change]:
    def first(self: Guard, message: Append) -> int | None:
        return message.entries[0].index if message.entries else None

    return [(Guard, "_first_difference", first), (Guard, "_check_not_committed", _nothing)]


@defect(
    "a deposed leader keeps entries that conflict with the new leader's",
    caught_by=["state-machine safety", "log matching"],
)
def stale_tail_stays() -> Sequence[Change]:
    def first(self: Guard, message: Append) -> int | None:
        return next((entry.index for entry in message.entries if entry.index > self.journal.last_index), None)

    return [(Guard, "_first_difference", first)]


@defect(
    "a follower commits entries that were not proved equal to the leader's log",
    audit="1, 2",
    caught_by=["state-machine safety", "P1 durable"],
)
def commits_unproven() -> Sequence[Change]:
    def proven(self: Guard) -> int:
        known = min(self.leader_commit, self.journal.last_index, self.journal.durable_index)
        return max(self.engine.commit, known)

    return [(Guard, "_proven_commit", proven)]


@defect("a stale rejection makes the leader go back once more", audit="4", caught_by=["stale rejections"])
def hears_stale_refusals() -> Sequence[Change]:
    original = Guard._on_appended

    def on_appended(self: Guard, sender: str, message: Appended) -> None:
        follower = self._follower(sender, message.term)
        if follower is not None and not message.success and message.number < follower.rewound_at:
            self._rewind(sender, follower, next=min(message.next, self.journal.last_index + 1))
            return
        original(self, sender, message)

    return [(Guard, "_on_appended", on_appended)]


@defect("a reply counts in any term", audit="7", caught_by=["replies count in their term"])
def answers_of_any_term() -> Sequence[Change]:
    original = Guard.receive

    def follower(self: Guard, sender: str, term: int) -> Progress | None:
        return self.flow_control.of(sender) if self.engine.leads and sender in self.peers else None

    def receive(self: Guard, sender: str, message: PeerMessage) -> None:
        if isinstance(message, Appended) and message.term < self.engine.term and sender in self.peers:
            self._on_appended(sender, message)
        else:
            original(self, sender, message)

    return [(Guard, "_follower", follower), (Guard, "receive", receive)]


@defect(
    "a stored commit index beyond the log is believed",
    audit="9",
    caught_by=["commit <= last", "commit <= durable", "P1 durable"],
)
def commit_beyond_the_log() -> Sequence[Change]:
    original, advance = Journal.begin_write, state_module.advance

    def begin_write(self: Journal, checkpoint: Any = None) -> Writes:
        writes = original(self, checkpoint)
        state = HardState(self.hard_state.term, self.hard_state.vote, self.last_index + 8)
        return structs.replace(writes, hard_state=state)

    def unclamped(state: Any, writes: Writes) -> Any:
        after = advance(state, writes)
        return after._replace(hard=writes.hard_state or after.hard)

    def stored(self: Journal) -> int:
        return max(1, self.hard_state.commit)

    return [
        (Journal, "begin_write", begin_write),
        (Journal, "getRaftCommitIndex", stored),
        (stored_log, "advance", unclamped),
    ]


@defect("a follower goes back one entry at a time where logs differ", audit="18", caught_by=["fast back-tracking"])
def back_tracks_by_one() -> Sequence[Change]:
    return [(Guard, "_conflict_start", lambda self, index: index)]


@defect("a leader sends without limit to a follower that does not answer", audit="21", caught_by=["P8 window"])
def window_without_end() -> Sequence[Change]:
    return [(FlowControl, "_window_is_full", lambda self, follower: False)]


@defect("a follower that waits for its rate limit never gets entries again", caught_by=["P9 liveness"])
def paced_for_ever() -> Sequence[Change]:
    return [(FlowControl, "resume_paced", lambda self, now: setattr(self, "paced_until", math.inf))]


@defect(
    "entries are larger than a message may be, and the engine splits them",
    audit="22",
    caught_by=[Crash("AssertionError: pickle.dumps was called")],
)
def entries_are_cut_up() -> Sequence[Change]:
    return [(engine_module, "APPEND_BYTES_MAX", 256)]


@defect("after each reply the leader resends everything in flight", audit="23", caught_by=["no needless resend"])
def rewinds_at_answers() -> Sequence[Change]:
    original = Engine.follower_has

    def follower_has(self: Engine, name: str, match: int) -> None:
        original(self, name, match)
        self.set_next_index(name, match + 1)

    return [(Engine, "follower_has", follower_has)]


@defect("entries wait for the next heartbeat", audit="25", caught_by=["entries are sent at once"])
def entries_wait() -> Sequence[Change]:
    def propose(self: Engine, command: bytes, now: float) -> None:
        self._journal.add(command, self._journal.last_index + 1, self.term)

    return [(Engine, "propose", propose)]


@defect("a reply that completes a majority does not trigger a commit", caught_by=["no turn is missed"])
def majorities_go_unnoticed() -> Sequence[Change]:
    return [(Engine, "wants_tick", property(lambda self: self.commit > self.applied))]


@defect("an entry that was damaged on its way is accepted", audit="27", caught_by=["no false corruption"])
def wire_is_trusted() -> Sequence[Change]:
    return [(messages_module, "entry_crc", lambda index, term, command: EqualsAnything())]


@defect("removed entries still count as being on disk", caught_by=["state-machine safety", "durable is on disk"])
def durable_index_stays() -> Sequence[Change]:
    original = Journal.deleteEntriesFrom

    def drop(self: Journal, place: int) -> None:
        durable = self.durable_index
        original(self, place)
        self.durable_index = durable

    return [(Journal, "deleteEntriesFrom", drop)]


# --------------------------------------------------------------------------------------------------- sync before send
@defect("a leader counts itself before its own sync", audit="10", caught_by=["P1 durable"])
def leader_counts_itself_early() -> Sequence[Change]:
    def count(self: Guard, name: str, follower: Progress) -> None:
        if follower.acked > self.engine.match_index(name):
            self.engine.follower_has(name, follower.acked)

    return [(Guard, "_count", count)]


def _ungated(*kinds: type) -> Sequence[Change]:
    original = Guard._gate

    def gate(self: Guard, to: str, message: PeerMessage, version: int) -> None:
        original(self, to, message, NEVER_WAITS if isinstance(message, kinds) else version)

    return [(Guard, "_gate", gate)]


@defect("a follower answers before its sync", audit="10", caught_by=["sync before send"])
def answers_before_sync() -> Sequence[Change]:
    return _ungated(Appended)


@defect("votes are sent before they are on disk", audit="10", caught_by=["sync before send"])
def votes_before_sync() -> Sequence[Change]:
    return _ungated(Vote, VoteRequest)


@defect("a follower commits entries that are not on its own disk", audit="10", caught_by=["commit <= durable"])
def commits_before_sync() -> Sequence[Change]:
    def proven(self: Guard) -> int:
        verified = self._verified if self._verified_term == self.engine.term else 0
        return max(self.engine.commit, min(self.leader_commit, verified))

    return [(Guard, "_proven_commit", proven)]


def _hard_state(change: Any) -> Sequence[Change]:
    original = Journal.begin_write

    def begin_write(self: Journal, checkpoint: Any = None) -> Writes:
        writes = original(self, checkpoint)
        state = writes.hard_state
        return writes if state is None else structs.replace(writes, hard_state=change(self, state))

    return [(Journal, "begin_write", begin_write)]


@defect("the term is not written to disk", caught_by=["sync before send"])
def term_not_persisted() -> Sequence[Change]:
    return _hard_state(lambda journal, state: None)


@defect("the vote is not written to disk", caught_by=["sync before send"])
def vote_not_persisted() -> Sequence[Change]:
    return _hard_state(lambda journal, state: HardState(state.term, None, state.commit))


# ---------------------------------------------------------------------------------------------------------- elections
@defect("a vote that comes twice counts twice", audit="8", caught_by=["election safety"])
def votes_count_twice() -> Sequence[Change]:
    def on_vote(self: Guard, sender: str, message: Vote) -> None:
        self.engine.count_vote(sender, message.term, self.now)

    return [(Guard, "_on_vote", on_vote)]


@defect(
    "a node that hears no leader starts an election without a pre-vote",
    audit="15",
    caught_by=["a returning node deposes nobody"],
)
def no_pre_vote() -> Sequence[Change]:
    def ask(self: Replica, now: float) -> None:
        self.election.rearm(now)
        self._campaign(now)

    return [(Replica, "_ask_for_election", ask)]


@defect(
    "a node grants a pre-vote although it hears a leader", audit="15", caught_by=["a returning node deposes nobody"]
)
def pre_vote_despite_leader() -> Sequence[Change]:
    original = Election.answer

    def answer(self: Election, sender: str, request: PreVoteRequest, now: float, *, leads: bool) -> PreVote:
        contact_at, self.contact_at = self.contact_at, -math.inf
        try:
            return original(self, sender, request, now, leads=False)
        finally:
            self.contact_at = contact_at

    return [(Election, "answer", answer)]


@defect("a message of an older term gets no answer", audit="16", caught_by=["older terms are answered"])
def older_terms_go_unanswered() -> Sequence[Change]:
    return [(Guard, "_answer_older_term", _nothing)]


@defect("a leader that is cut off does not step down", audit="16", caught_by=["check quorum"])
def no_check_quorum() -> Sequence[Change]:
    original = Engine.__init__

    def init(self: Engine, **named: Any) -> None:
        original(self, **{**named, "quorum_timeout_s": 1e8})

    return [(Engine, "__init__", init)]


@defect(
    "a node votes for one that lacks entries (Raft 5.4.1)", caught_by=["leader completeness", "state-machine safety"]
)
def votes_for_anyone() -> Sequence[Change]:
    original = Engine.consider

    def consider(self: Engine, candidate: str, term: int, **log: int) -> None:
        original(self, candidate, term, last_index=1 << 40, last_term=1 << 40)

    return [(Engine, "consider", consider), *pre_votes_for_anyone()]


def pre_votes_for_anyone() -> Sequence[Change]:
    """A part of the defect above, because the pre-vote would prevent it."""

    original = Election.answer

    def answer(self: Election, sender: str, request: PreVoteRequest, now: float, *, leads: bool) -> PreVote:
        request = structs.replace(request, last_index=1 << 40, last_term=1 << 40)
        return original(self, sender, request, now, leads=leads)

    return [(Election, "answer", answer)]


@defect("a leader commits entries of older terms by counting them (Raft 5.4.2, figure 8)", caught_by=["Raft 5.4.2"])
def commits_older_terms() -> Sequence[Change]:
    core = engine_module._Core
    tick, entries = core._onTick, core._SyncObj__getEntries
    apply = core._SyncObj__applyLogEntries

    def on_tick(self: Any, *arguments: Any) -> None:
        self.simulated_counting = True
        tick(self, *arguments)

    def get_entries(self: Any, start: int, count: int | None = None, size: int | None = None) -> Any:
        found = entries(self, start, count, size)
        if count == 1 and size is None and getattr(self, "simulated_counting", False):
            return [(command, index, self.raftCurrentTerm) for command, index, _ in found]
        return found

    def apply_entries(self: Any) -> Any:
        self.simulated_counting = False
        return apply(self)

    return [
        (core, "_onTick", on_tick),
        (core, "_SyncObj__getEntries", get_entries),
        (core, "_SyncObj__applyLogEntries", apply_entries),
    ]


@defect("a leader that counts without the engine commits entries of older terms", caught_by=["Raft 5.4.2"])
def short_way_to_older_terms() -> Sequence[Change]:
    original = Engine._commit_matched

    def commit_matched(self: Any) -> None:
        term = self._journal.term
        self._journal.term = lambda index: self.term
        original(self)
        self._journal.term = term

    return [(Engine, "_commit_matched", commit_matched)]


@defect(
    "in a cluster of one, the engine runs before its entries are on disk", audit="10", caught_by=["commit <= durable"]
)
def alone_and_early() -> Sequence[Change]:
    return [(Replica, "_may_tick", lambda self: True)]
