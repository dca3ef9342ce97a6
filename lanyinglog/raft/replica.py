"""One Raft replica: engine, guard, election and journal as a step function, without clock, disk or socket.

The caller feeds it messages, proposals and the time. The caller also sends the outgoing messages, writes the `Writes`,
and reports when they are on disk::

    replica.receive(sender, message, now)       any number of times
    replica.propose(command, now)               if it leads
    replica.advance(now)                        timers and one engine tick; when due, or `wants_turn`
    for outgoing in replica.take_outbox(): ...  what may be sent now
    if replica.wants_write: writes = replica.begin_write(checkpoint)
        ... store.write(writes) ...
    replica.end_write(now)

An append is sent at once, in parallel with the leader's own sync. Every other message that reflects a change of log,
term or vote is sent after that change is synced (`take_outbox`). An entry is committed when a majority has it on disk,
the leader included. ``apply`` gets each committed entry once, in order.

When `installed` turns true, a snapshot from the leader is on disk. The caller drops this replica, lets the store finish
(`StoredLog.install_step`), and creates a new one, as after a restart.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from operator import attrgetter

from msgspec import structs

from lanyinglog.errors import CorruptEntry
from lanyinglog.machine.members import Members
from lanyinglog.raft.block_copies import BlockRepair, copy_blocks
from lanyinglog.raft.catch_up import RecentIndex
from lanyinglog.raft.disk_watch import DiskWatch, OtherDelays
from lanyinglog.raft.election import Election, ElectionTiming
from lanyinglog.raft.engine import Engine
from lanyinglog.raft.engine_guard import Guard
from lanyinglog.raft.joining import Joining, Newcomers
from lanyinglog.raft.journal import Journal
from lanyinglog.raft.membership import Membership
from lanyinglog.raft.messages import (
    ELECTORAL,
    LOG_TRAFFIC,
    Appended,
    Blocks,
    Chunk,
    Copy,
    FetchBlocks,
    FetchChunk,
    Join,
    Joined,
    Offer,
    Outgoing,
    PeerMessage,
    PreVote,
    PreVoteRequest,
    Reminder,
    TimeoutNow,
    Wanted,
)
from lanyinglog.raft.progress import WINDOW_APPENDS_MAX
from lanyinglog.raft.repair import Repair
from lanyinglog.raft.snapshots import CHUNK_BYTES, SnapshotSink, SnapshotSource
from lanyinglog.raft.transfer import LeadershipTransfer
from lanyinglog.store.blocks import CorruptBlock
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Checkpoint, Entry, Trim, Writes

DIVERGED_DELAY_TIMEOUTS = 3
"""The election timeouts without a leader that a diverged node leaves to the others, before it starts an election."""
DIVERGED_RETRY_TIMEOUTS = 10
"""The election timeouts after which a diverged leader tries the same successor again. An attempt stalls writes for
one timeout."""


class Replica:
    """One node's Raft state for one log.

    ``applied`` is the last entry in the caller's state machine. ``apply(entry)`` must not raise. ``newcomer`` means
    that the directory is new, so the node may have lost earlier votes and entries (`joining`). It then also asks
    the ``listed`` nodes, and begins no log that ``has_existed``. ``members`` come from the settings, and count only
    if none are ``stored`` as of ``applied``.
    """

    def __init__(
        self,
        *,
        node: str,
        members: Members,
        members_in: Callable[[bytes], Members | None],
        store: StoredLog,
        journal: Journal,
        applied: int,
        apply: Callable[[Entry], None],
        timing: ElectionTiming,
        uniform: Callable[[float, float], float],
        now: float,
        catch_up_bytes_s: float = 32 << 20,
        newcomer: bool = False,
        stored: Members | None = None,
        listed: Iterable[str] = (),
        has_existed: bool = False,
        delays: OtherDelays | None = None,
    ) -> None:
        self.node = node
        self.timing = timing
        self._apply = apply
        self._uniform = uniform
        self.journal = journal
        membership = Membership(stored or members, at=applied, read=members_in, is_stored=stored is not None)
        self.membership = self._membership(membership, applied)
        voters = membership.current.voters
        self.guard = Guard(node=node, membership=membership, journal=journal, catch_up_bytes_s=catch_up_bytes_s)
        self.engine = Engine(
            node=node,
            members=voters,
            journal=self.journal,
            applied=max(1, applied),
            guard=self.guard,
            apply=self._apply_index,
            heartbeat_s=timing.heartbeat_s,
            quorum_timeout_s=timing.election_timeout_s,
            now=now,
        )
        self.guard.attach(self.engine, now)
        self.disk = DiskWatch(self.guard, timing, delays or OtherDelays())
        self.election = Election(
            node, journal, membership, timeout_s=timing.election_timeout_s, uniform=uniform, now=now
        )
        self._members_version = -1
        self._is_voter = node in voters
        self._voter_at = 0  # the commit index when this node ended joining, or was promoted
        self._follow_members()
        self._probe_at = now
        self._recent = RecentIndex(journal.last_index, now, span_s=timing.election_timeout_s / 2)
        self._was_leader = False
        self.led_since = now
        self._led_term = 0
        self._transfer = LeadershipTransfer(lasts_s=timing.election_timeout_s)
        self.diverged: frozenset[str] = frozenset()
        """The nodes whose logs differ from the majority's, which the caller finds out. Such a node votes and stores
        as any other, but leads only while no other can: a leader computes increments and conditions from its state."""
        self._successor_retry_at: dict[str, float] = {}
        self.source = SnapshotSource(store)
        self.sink = SnapshotSink(self.journal, store)
        self.repair = Repair(store)
        self.block_repair = BlockRepair(store)
        self._store = store
        self.trimmed_at: Callable[[], int | None] = lambda: None
        """An entry by which the log was trimmed as far as the store is, or None if the caller knows none."""
        self.joining: Joining | None = None
        if newcomer:
            self._begin_joining(
                {*members.table, *listed}, fresh=node not in voters | members.voters, has_existed=has_existed
            )
        self.forgotten_index = 0
        """An entry that this node had acknowledged, and was found to lack. The caller resets it."""
        self._joining_changed = False  # whether the next write must record that joining has begun or ended
        self._has_input = True  # whether a message has come that `advance` must act on
        self._newcomers = Newcomers()
        self._joining_moved(now)

    def _membership(self, membership: Membership, applied: int) -> Membership:
        """Adds the members in later entries to ``membership``, committed or not (audit 6), and keeps it up to date."""
        self.journal.watcher = membership
        for index in range(applied + 1, self.journal.last_index + 1):
            self.journal.announce(self.journal.entry(index))
        return membership

    def start(self, applied: int) -> None:
        """Applies the first entry, if that is due. It is empty, and every node writes it by itself."""
        if applied == 0:
            self._apply_index(1)

    def detach(self) -> None:
        """Drops the cached entries and the reference to the caller's state machine, after `installed`."""
        del self._apply, self.trimmed_at, self.sink.compact_before
        self.journal.drop_cache()

    # These properties are read many times for each entry, and `attrgetter` saves a Python call.
    leads: bool = property(attrgetter("engine.leads"))  # type: ignore[assignment]
    """See `Engine.leads`."""
    installed: bool = property(attrgetter("sink.installed"))  # type: ignore[assignment]
    """Whether a snapshot has replaced the log on disk, so that this replica must be dropped."""
    transferring_to: str | None = property(attrgetter("_transfer.to"))  # type: ignore[assignment]
    """The target of the leadership transfer in progress, or None."""

    @property
    def contact_at(self) -> float:
        """When this node last led, or heard a leader and could store its entries. Readers leave if that is long ago."""
        return min(self.election.contact_at, self.disk.behind_since)

    # --------------------------------------------------------------------------------------------------- inputs
    def receive(self, sender: str, message: PeerMessage, now: float) -> None:
        """Handles a message from a peer. Messages may be reordered and duplicated."""
        self.guard.now = now
        if isinstance(message, LOG_TRAFFIC):
            if self._has_left(sender):
                return
            # Until a joining node knows the newest term, it might acknowledge entries to a deposed leader.
            if self.joining is None or self.joining.heard_enough:
                self._take_traffic(sender, message, now)
            return
        self._has_input = True
        if self._has_left(sender) or self._intercepts(sender, message, now):
            return
        if isinstance(message, Wanted):
            self.send(sender, self.repair.answer(message))
            return
        if isinstance(message, Copy):
            self.repair.arrived(sender, message, now)
            return
        if isinstance(message, FetchBlocks):
            self._give_blocks(sender, message, now)
            return
        if isinstance(message, Blocks):
            # Blocks have only committed messages, so they are valid in any term.
            self.block_repair.arrived(sender, message)
            self.sink.blocks_arrived(sender, message)
            return
        term_before = self.engine.term
        self.guard.receive(sender, message)
        if self._gave_vote(term_before):
            # The candidate needs time to win, and a second one would split the vote.
            self.election.postpone(now)
        self._follow_members()
        if isinstance(message, (Offer, FetchChunk, Chunk)):
            if message.term == self.engine.term:
                self._snapshot_message(sender, message, now)
        elif isinstance(message, PreVoteRequest):
            self.send(sender, self.election.answer(sender, message, now, leads=self.leads))
        elif isinstance(message, PreVote):
            self.election.count(sender, message)
        elif isinstance(message, TimeoutNow):
            # Only the current leader may ask for an election without a pre-vote. A late copy would depose the next.
            if message.term == self.engine.term and sender == self.engine.leader:
                self._campaign(now)
        self._joining_moved(now)

    def _take_traffic(self, sender: str, message: PeerMessage, now: float) -> None:
        """Handles a message between a leader and its followers. Nearly all messages are of this kind."""
        self.guard.leader_contact_at = None
        self.guard.receive(sender, message)
        if self.guard.leader_contact_at is not None:
            self.election.postpone(now)
        if not isinstance(message, Appended):
            self._follow_members()  # a leader commits in `advance`, not when it gets a response
        elif message.term == self.engine.term:
            if message.match > self.journal.durable_index:
                self.disk.note_ack()
            if self.source.draws or self.source.recoveries.followers or not message.success:
                self._follower_answered(sender, message)
        if self.joining is not None:
            self._joining_moved(now)

    # -------------------------------------------------------------------------------------------------- snapshots
    def _follower_answered(self, sender: str, message: Appended) -> None:
        """Offers a snapshot to a follower that lacks the log's first entries."""
        if not self.guard.is_behind(sender):
            self.source.served(sender)
            if self.leads and sender in self.guard.peers:
                self.source.recoveries.matched(sender, self.engine.match_index(sender), self.guard.now)
        elif not message.success:
            self.send(sender, self.source.offer(self.engine.term))

    def _snapshot_message(self, sender: str, message: Offer | FetchChunk | Chunk, now: float) -> None:
        """Handles snapshot messages, which bypass the engine."""
        if self.leads and sender not in self.guard.peers:
            return
        if isinstance(message, FetchChunk):
            if self.leads:
                self._give_base(sender, message, now)
        elif sender == self.engine.leader:
            self.election.postpone(now)
            if isinstance(message, Chunk):
                self.sink.arrived(sender, message)
            else:
                fetch = self.sink.offered(sender, message, now)
                if fetch is not None:
                    self.send(sender, fetch)

    def _give_base(self, to: str, fetch: FetchChunk, now: float) -> None:
        """Sends ``to`` the chunk of the snapshot that it requests. Raises if that is beyond repair, so that another
        node leads.
        """
        try:
            self.send(to, self.source.answer(to, fetch, now))
        except CorruptEntry as damage:
            index = int(damage.hint or 0)
            if not self.repair.want(index) or self.repair.is_lost(index):
                raise

    def _give_blocks(self, to: str, fetch: FetchBlocks, now: float) -> None:
        """Sends ``to`` the blocks that it requests, for a snapshot or a repair."""
        try:
            if self.leads and to in self.guard.peers and self.guard.is_behind(to):
                copy = self.source.answer_blocks(to, fetch, now, trimmed_at=self.trimmed_at())
            else:
                copy = copy_blocks(self._store, fetch, CHUNK_BYTES, trimmed_at=self.trimmed_at())
        except CorruptBlock as damage:
            self.block_repair.want(damage)
            copy = Blocks(fetch.term, fetch.after, 0)
        self.send(to, copy)

    def held_index(self, now: float) -> int | None:
        """The furthest index to which the log can be trimmed without hurting followers, or None for no limit."""
        held = self.guard.slowest_match(now, silence_s=self.timing.election_timeout_s)
        if self.source.holds(now):
            return self.journal.first_index
        return held

    # ---------------------------------------------------------------------------------------------------- joining
    def _begin_joining(self, others: set[str], *, fresh: bool, has_existed: bool) -> None:
        """Begins to ask the log's members and ``others`` what this node may have forgotten (`joining`).

        The members alone are not enough, because a part of the log may name this node as the only member.
        """
        self.joining = Joining(
            node=self.node,
            peers=others.union(self.guard.peers) - self.guard.departed - {self.node},
            number=int(self._uniform(1, 1 << 62)),
            fresh=fresh,
            voters=self.guard.voters,
            has_existed=has_existed,
        )

    def _check_remembered(self, leader: str, acked: Reminder, now: float) -> None:
        """Joins again if the log lacks what this node has acknowledged, because it may have forgotten votes too."""
        journal = self.journal
        is_comparable = acked.index_term and journal.first_index <= acked.index
        is_missing = acked.index > journal.last_index
        if is_missing or (is_comparable and journal.term(acked.index) != acked.index_term):
            self.forgotten_index = acked.index
            self.election.postpone(now)  # ends a pre-vote
            self._begin_joining({leader}, fresh=False, has_existed=True)
            self._note_joining()

    def _note_joining(self) -> None:
        self._joining_changed = True
        self.journal.version += 1  # forces a write, which records whether this node is joining
        self.membership.version += 1  # a joining node connects to more nodes than the members

    def _has_left(self, sender: str) -> bool:
        """Whether ``sender`` was removed, according to our log or, while joining, to the responses of peers."""
        if sender in self.guard.departed:
            return True
        return self.joining is not None and sender in self.joining.departed

    def _intercepts(self, sender: str, message: PeerMessage, now: float) -> bool:
        """Whether ``message`` must not reach the engine: it is about joining, or must be ignored."""
        if isinstance(message, Join):
            self._answer_join(sender, message)
            return True
        if isinstance(message, Joined):
            if self.joining is not None:
                self._take_answer(self.joining, sender, message, now)
            return True
        if isinstance(message, Reminder):
            if self.joining is None and (message.term, sender) == (self.engine.term, self.engine.leader):
                self._check_remembered(sender, message, now)
            return True
        if self.joining is None:
            return False
        # A joining node takes no part in elections, because it may have forgotten its votes.
        return not self.joining.heard_enough or isinstance(message, ELECTORAL)

    def _answer_join(self, newcomer: str, question: Join) -> None:
        members = self.membership
        voters = tuple(sorted((members.current.voters | members.settled.voters) - {newcomer}))
        departed = tuple(name for name in question.peers if name in members.settled.departed)
        last = self.journal.last_index
        if self._newcomers.asked(newcomer, question.number, last, self.guard.now):
            # It has lost what it had acknowledged, which must not count for a commit.
            self.guard.forget(newcomer)
        votes = newcomer in self.guard.voters
        has_lost_log = self.joining is not None and self.joining.has_existed
        blank = last <= 1 and not has_lost_log
        answer = Joined(self.engine.term, question.number, blank, self.leads, last, votes, voters, departed)
        self.send(newcomer, answer)

    def _take_answer(self, joining: Joining, sender: str, answer: Joined, now: float) -> None:
        heard_enough_before = joining.heard_enough
        joining.answered(sender, answer)
        if joining.heard_enough and not heard_enough_before:
            if joining.term > 0 and joining.term >= self.engine.term:
                # This node may have voted in that term before it lost its disk, and must not vote in it again.
                self.engine.abstain(joining.term)
            self._ask_to_join(joining)
        self._joining_moved(now)

    def _joining_moved(self, now: float) -> None:
        """Ends joining if its conditions are met. The next write persists that."""
        joining = self.joining
        if joining is not None and joining.is_done(term=self.engine.term, reached=self.guard.verified_durable()):
            self.joining = None
            self._voter_at = self.engine.commit
            self._note_joining()
            self.election.begin(now)

    def _gave_vote(self, term_before: int) -> bool:
        """Whether this node has voted for another node in a term after ``term_before``."""
        state = self.journal.hard_state
        return state.term > term_before and state.vote is not None and state.vote != self.node

    def propose(self, command: bytes, now: float) -> None:
        """Appends ``command``, and sends it to the followers. Call it only while `may_append`."""
        self.guard.now = now
        self.guard.flow_control.grows(len(command), now)
        self.disk.before_proposal()
        self.engine.propose(command, now)
        self._follow_members()

    def advance(self, now: float) -> None:
        """Runs the timers, and then one tick of the engine."""
        self._has_input = False
        self.guard.now = now
        if self.engine.leads:
            self.guard.flow_control.resume_paced(now)
        probe = now >= self._probe_at  # true once in each heartbeat interval
        if probe:
            self._probe_at = now + self.timing.heartbeat_s
            self._recent.note(self.journal.last_index, now)
            self._watch_disk()
            self.guard.retry_silent(silence_s=self.timing.election_timeout_s)
            if self.engine.leads:
                self.engine.send_soon()
            for peer, question in self.repair.questions(list(self.guard.peers), self.engine.term, now):
                self.send(peer, question)
            asked = self.block_repair.question(list(self.guard.peers), self.engine.term, now)
            if asked is not None:
                self.send(*asked)
        if self._may_tick():
            self.engine.tick(now)
            self._follow_members()
        if self.engine.leads:
            if probe:
                self.election.postpone(now)
        elif self.joining is not None:
            if probe:
                self._ask_to_join(self.joining)
        elif now >= self.election.deadline:
            self._ask_for_election(now)
        if not self.engine.leads and self.election.wins():
            self._campaign(now)
        self.guard.flush_notices(probe=probe)
        if self.node in self.diverged and self.leads and self.transferring_to is None:
            self._transfer_to_majority(now)
        if self.transferring_to is not None:
            self._hand_over(self.transferring_to, now, probe=probe)
        if self.engine.leads != self._was_leader:
            self._notice_role(now)

    def _watch_disk(self) -> None:
        """Steps down if this leader's disk hangs. A transfer would wait for that disk. The lease ends at once."""
        self.disk.sample()
        if self.leads and self._was_leader and self.disk.must_step_down:
            self.send(self.disk.give_up(), TimeoutNow(self.engine.term))
            self.engine.step_down()

    def probe_soon(self) -> None:
        """Makes the next `advance` probe all followers, as at a heartbeat."""
        self._probe_at = -math.inf

    @property
    def wants_turn(self) -> bool:
        """Whether `advance` would do anything now, apart from timers. Messages may wait in the outbox all the same."""
        if self._has_input or self.engine.wants_tick or self.transferring_to is not None:
            return True
        # A single-node cluster needs no response, because its own sync commits.
        return self.guard.voters == {self.node} and self._may_tick() and self.engine.commit < self.journal.last_index

    @property
    def may_append(self) -> bool:
        """Whether `propose` may be called."""
        return self.engine.leads and self.transferring_to is None and self._may_tick()

    def _ask_to_join(self, joining: Joining) -> None:
        for peer in sorted(joining.peers):
            self.send(peer, joining.question(self.engine.term))

    def _may_tick(self) -> bool:
        """Whether the engine may run. In a cluster of one, everything must be on disk first (audit 10)."""
        journal = self.journal
        return self.guard.voters != {self.node} or journal.durable_version == journal.version

    def _may_lead(self) -> bool:
        return self.node in self.guard.voters and not self.disk.is_stalled and self.unlisted_vote is None

    @property
    def unlisted_vote(self) -> str | None:
        """The node that got this one's last vote, if only the settings name the members, and they leave it out."""
        vote = self.journal.hard_state.vote
        members = self.membership
        if members.is_stored or vote == self.node or vote in members.current.table:
            return None
        return vote

    def _ask_for_election(self, now: float) -> None:
        self.engine.forget_leader()
        delay_s = DIVERGED_DELAY_TIMEOUTS * self.timing.election_timeout_s
        is_delayed = self.node in self.diverged and now < self.election.contact_at + delay_s
        if is_delayed or not self._may_lead():
            self.election.rearm(now)
            return
        request = self.election.ask(now)
        for peer in sorted(self.guard.voters - {self.node}):
            self.send(peer, request)

    def _campaign(self, now: float) -> None:
        if self.leads or not self._may_tick() or not self._may_lead():
            return
        self.guard.flow_control.release()
        self.engine.campaign(now)

    def _notice_role(self, now: float) -> None:
        self._was_leader = self.engine.leads
        if self._was_leader:
            self.led_since = now
            self._led_term = self.engine.term
            self.disk.begin_term()
            self.election.postpone(now)
            return
        self._successor_retry_at.clear()
        self.guard.flow_control.release()
        if self.engine.term == self._led_term:  # no other leader, so too few have answered
            self.guard.call_successor(silence_s=self.timing.election_timeout_s)

    # ---------------------------------------------------------------------------------------------- membership
    def _follow_members(self) -> None:
        """Uses the newest members in the log, from the moment they are there (Raft dissertation, 4.1)."""
        if not self.membership.is_settled:
            self.membership.committed(self.engine.commit)
        if self.membership.version != self._members_version:
            self._members_version = self.membership.version
            self.guard.follow_members()
            was_voter = self._is_voter
            self._is_voter = self.node in self.membership.current.voters
            if self._is_voter and not was_voter:
                self._voter_at = self.engine.commit

    @property
    def has_state(self) -> bool:
        """Whether this node has the log's state. One that is new, or has lost its disk, has to catch up first."""
        return self.joining is None and self._is_voter and self.engine.applied >= self._voter_at

    def caught_up_learner(self, now: float) -> str | None:
        """A learner that is ready to become a voter, or None. Only the leader knows of one."""
        if not self.leads:
            return None
        for name in sorted(self.membership.current.learners):
            if self.keeps_up(name, now):
                return name
        return None

    def keeps_up(self, name: str, now: float) -> bool:
        """Whether a membership change may rely on ``name``. Only the leader knows.

        The node has responded within an election timeout, and has acknowledged entries in this term. It lags by no more
        than the replication window, or only by recent entries (`RecentIndex`). If it started with an empty disk, it has
        everything that it needs to vote (`joining`).

        A change whose commit depends on a less healthy node might leave a cluster that can't elect a leader.
        """
        if name == self.node:
            return True
        match = self.engine.match_index(name)
        goal = min(self._newcomers.goal(name), self.journal.last_index)
        timeout_s = self.timing.election_timeout_s
        heard = now - self.engine.heard_at(name) < timeout_s
        votes = match >= max(1, goal) and not self._newcomers.still_asks(name, now, silence_s=timeout_s)
        if not heard or not votes:
            return False
        return match > min(self._recent.last - 1, self.journal.last_index - WINDOW_APPENDS_MAX)

    def why_no_change(self, now: float) -> str | None:
        """The reason why members can't be changed now, or None (Raft dissertation, 4.1)."""
        if not self.leads or self.transferring_to is not None:
            return "this node is not the leader, or is transferring leadership"
        if self.membership.index > self.engine.commit:
            # Majorities are sure to overlap only if the members differ by one.
            return "the last change is not committed yet"
        if self.journal.term(self.engine.commit) != self.engine.term:
            return "nothing is committed in this leader's term yet"  # the erratum demands an empty entry first
        unheard = sorted(name for name in self.guard.voters - {self.node} if not self.engine.match_index(name))
        if unheard and now - self.led_since < self.timing.election_timeout_s:
            # A new leader can't tell yet whether a majority of the new members is up.
            return f"{', '.join(unheard)} has not answered this leader yet"
        return None

    # -------------------------------------------------------------------------------------- leadership transfer
    def transfer(self, to: str, now: float) -> None:
        """Starts a leadership transfer to the voter ``to`` (Raft dissertation, 3.10). `ValueError` unless this node
        leads.

        While `transferring_to`, nothing new may be proposed. Once ``to`` has the whole log on disk, and all of it is
        applied here, it is sent `TimeoutNow`. If it does not lead within an election timeout, or another call replaces
        this one, the transfer is aborted.
        """
        if not self.leads or to not in self.guard.voters - {self.node}:
            raise ValueError(f"{self.node} can't transfer leadership to {to}: only a leader can, to another voter")
        self._transfer.begin(to, now)

    def _transfer_to_majority(self, now: float) -> None:
        """Transfers leadership from this diverged node to a voter that has not diverged, as soon as one keeps up. After
        an election, that is before the first proposal.
        """
        for name in sorted(self.guard.voters - self.diverged):
            if now >= self._successor_retry_at.get(name, now) and self.keeps_up(name, now):
                self._successor_retry_at[name] = now + DIVERGED_RETRY_TIMEOUTS * self.timing.election_timeout_s
                self.transfer(name, now)
                return

    def _hand_over(self, to: str, now: float, *, probe: bool) -> None:
        """Tells ``to`` to begin its election, once it has the whole log and all of that is applied here."""
        last = self.journal.last_index
        ready = self.leads and self.engine.applied == last and self.engine.match_index(to) == last
        if self._transfer.is_due(now, leads=self.leads, ready=ready, again=probe):
            self.send(to, TimeoutNow(self.engine.term))

    def peer_connected(self, peer: str, now: float) -> None:
        """Notes a new connection to ``peer``. Messages on the old one may be lost."""
        self.guard.now = now
        self.guard.reconnected(peer)
        if self.joining is not None and peer in self.joining.peers:
            self.send(peer, self.joining.question(self.engine.term))

    def peer_disconnected(self, peer: str, now: float) -> None:
        """Notes a lost connection: aborts a transfer to ``peer``, and hastens an election if it was the leader."""
        self.source.recoveries.disconnected(peer, now)
        if self.transferring_to == peer:
            self._transfer.to = None
        if peer == self.engine.leader:
            self.election.leader_gone(now)

    # ------------------------------------------------------------------------------------------------- the disk
    @property
    def wants_write(self) -> bool:
        due = self.journal.dirty or self.sink.wants_write or self.repair.wants_write or self.block_repair.wants_write
        return due and not self.journal.writing

    @property
    def brings_blocks(self) -> bool:
        """Whether the next write has blocks from a peer, and so must neither trim nor clean."""
        return self.sink.brings_blocks or self.block_repair.wants_write

    def begin_write(self, checkpoint: Checkpoint | None = None, trim: Trim | None = None) -> Writes:
        """Takes all changes until now, and returns them as one transaction, perhaps with a ``checkpoint`` and a
        ``trim``.
        """
        assert checkpoint is None or checkpoint.applied <= self.engine.commit
        stage, install = self.sink.begin_write()
        if trim is not None:
            self.journal.trim(trim.first)
            self.guard.log_trimmed()
        writes = self.journal.begin_write(checkpoint)
        self.disk.begin_write()
        joining_changed = self._joining_changed
        self._joining_changed = False
        joined = joining_changed and self.joining is None
        rejoins = joining_changed and self.joining is not None
        # The store repairs entries before it trims, so this uses the entries that are stored now.
        if install is None:
            repairs = self.repair.begin_write()
        else:
            repairs = ()
        splice = self.block_repair.begin_write() or self.sink.begin_blocks_write()
        has_snapshot = stage is not None or install is not None
        if trim is None and splice is None and not has_snapshot and not joining_changed and not repairs:
            return writes
        return structs.replace(
            writes,
            trim=trim,
            joined=joined,
            rejoins=rejoins,
            stage=stage,
            install=install,
            repairs=repairs,
            splice=splice,
        )

    def end_write(self, now: float) -> None:
        """Notes that the transaction is on disk. Messages that waited for it may leave."""
        self.guard.now = now
        if self.disk.end_write() and self.transferring_to is None:
            self.transfer(self.disk.give_up(), now)
        self.journal.end_write()
        self.repair.end_write()
        asked = self.sink.end_write(self.engine.term, now)
        if asked is not None:
            self.send(*asked)
        if self.installed:
            return
        self.block_repair.end_write()
        self.guard.count_durable()
        self.guard.commit_durable()
        if self.joining is not None:
            self._joining_moved(now)

    # -------------------------------------------------------------------------------------------------- outputs
    def take_outbox(self) -> list[Outgoing]:
        """Removes and returns the messages that may leave now, in order for each peer. The others stay until their sync
        is done.
        """
        return self.guard.take_released(self.journal.durable_version)

    def take_answers(self) -> list[Outgoing]:
        """Removes and returns the messages that the write in progress releases. Call it after that write is on disk,
        and before `end_write`. Don't send them if the write installed a snapshot: the log that they refer to is gone.
        """
        return self.guard.take_released(self.journal.writing_version)

    def next_deadline(self) -> float:
        """The time at which `advance` must be called even if nothing happens."""
        if not self.engine.leads and self.engine.applied < self.engine.commit:
            # A follower applies a backlog in slices, and the next one is due at once.
            return self.guard.now
        if self.engine.leads or self.joining is not None:
            return min(self._probe_at, self.guard.flow_control.paced_until, self.guard.notice_at)
        return min(self.election.deadline, self._probe_at)

    def _apply_index(self, index: int) -> None:
        self._apply(self.journal.entry(index))

    def send(self, to: str, message: PeerMessage) -> None:
        """Sends a message that needs no sync before it."""
        self.guard.outbox.append(Outgoing(to, message, 0))
