"""A log's event loop as a step function: events go in, and one value comes out that lists the effects.

`Loop` decides when the log is stepped and what is written when. It retries on a full disk, and detects that a snapshot
has replaced the log. It has no clock, socket, disk or task. `log.driver` performs the effects on trio. The simulator
performs the same effects in virtual time, and kills nodes between any two of them.

The caller's part::

    loop.receive(sender, message, now)          for each message from a peer
    writes = loop.heard()                       after the last one: start this write, if any, and step
    ready = loop.step(now, wall_ns)             after any event; with ``due`` when `deadline` has passed
    ... each field of ready, in order ...
    writes = loop.next_write(now)               start this write, if any
    loop.answers(writes)                        the write is on disk: send these first
    loop.written(writes, now, has_space=...)    then call this, and step again
    loop.refused(writes, now)                   the disk was full: step again at the deadline

At most one write is in progress. If a write fails for any reason but a full disk, the process must exit: after a failed
sync, the next one can succeed although data is missing, and only the peers have the correct log.

When `installing` turns True, a snapshot has replaced the log on disk. The caller lets the store finish the
installation, builds a new `LogCore` from the store, and passes it to `installed`. Until then the loop ignores all
input.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from lanyinglog.log.batcher import OnSettled
from lanyinglog.log.core import LogCore
from lanyinglog.machine.members import Members
from lanyinglog.raft.block_copies import BlockEvent
from lanyinglog.raft.disk_watch import DiskEvent
from lanyinglog.raft.messages import Append, Outgoing, PeerMessage
from lanyinglog.raft.repair import RepairEvent
from lanyinglog.store.types import Writes

STORAGE_RETRY_S = 0.5
"""How often a write is retried on a full disk."""
WRITTEN_FIRST_BYTES_MAX = 64 << 10
"""Appends up to this size are written before the step that might commit something, because the leader waits for the
response. Larger ones wait for the step, so that a checkpoint that falls due in it needs no sync of its own.
"""
LATENESS_S = 0.001
"""Slack added to deadlines, so that float rounding never causes a whole second of extra sleep."""


class Ready(msgspec.Struct, frozen=True):
    """The effects that one step asks for, from the first field to the last. The process may die between any two."""

    appends: Sequence[Outgoing] = ()
    """Peer messages that are sent first: all of them, if one is an append. A follower has to write to disk, which takes
    longer than anything a producer does.
    """
    settled: Sequence[OnSettled] = ()
    """Owners of settled tickets, to notify with `log.batcher.notify`. An acknowledged batch is already on a majority of
    disks, whether or not the later effects happen.
    """
    messages: Sequence[Outgoing] = ()
    """The peer messages, if none is an append. A producer waits for its ack; nobody waits for a commit notice."""
    members: tuple[Members, frozenset[str]] | None = None
    """After a membership change: `LogCore.contacts`, and the removed nodes. Connections must follow."""
    leader: tuple[int, str | None] | None = None
    """After a leader change, or this node's re-election: the term and the leader, as far as this node knows."""
    repairs: Sequence[tuple[RepairEvent, int, str | None]] = ()
    """Events of damaged entries: what happened, the index, and the peer that supplied the copy."""
    block_repairs: Sequence[BlockEvent] = ()
    disk: Sequence[DiskEvent] = ()
    """Events of a disk that hangs or is slow."""
    moved: bool = False
    """New messages are readable, or the publish queue has capacity again: wake the waiters."""


class Loop:
    """Schedules the steps and writes of a `LogCore`. ``now`` is monotonic seconds, ``wall_ns`` ns since the epoch."""

    def __init__(self, core: LogCore) -> None:
        self.core = core
        self.installing = False
        """Whether a snapshot is replacing the log: the store can't be read, and `core` is dead."""
        self._members_version = core.replica.membership.version
        self._leader: tuple[int, str | None] = (0, None)
        self._seen = (0, True)  # the last seq, and whether the queue had capacity, as the waiters know them
        self._writes: Writes | None = None  # the write that was taken from the core, until it is on disk
        self._writing = False  # whether the caller is performing that write
        self._housekeeping = False  # whether the last write had a checkpoint or a trim, which more may follow
        self._retry_at = math.inf

    def receive(self, sender: str, message: PeerMessage, now: float) -> None:
        """Handles a peer's message. During a snapshot installation it is dropped, as on a broken connection."""
        if not self.installing:
            self.core.receive(sender, message, now)

    def heard(self) -> Writes | None:
        """Returns the write to start before the next step, if small appends have just come, or else None. Call it after
        the last message of a read.
        """
        if self.installing or self._writing or self._writes is not None:
            return None
        is_small_append = 0 < self.core.replica.journal.unwritten_bytes <= WRITTEN_FIRST_BYTES_MAX
        if not is_small_append or not self.core.wants_write:
            return None
        return self._take()

    def link_changed(self, peer: str, up: bool, now: float) -> None:
        if self.installing:
            return
        if up:
            self.core.replica.peer_connected(peer, now)
        else:
            self.core.replica.peer_disconnected(peer, now)

    def somebody_waits(self) -> None:
        """Registers a waiter for `Ready.moved`. Free capacity must then be reported even if no step saw the queue full,
        and the leader must send this node commit notices without delay.
        """
        self._seen = (self._seen[0], self.core.batcher.has_capacity)
        self.core.replica.guard.watched = True

    def answers(self, writes: Writes) -> Sequence[Outgoing]:
        """The messages that had to wait for ``writes``. Send them first, because the leader waits for them."""
        if writes.install is not None:
            return ()  # they refer to the log that the snapshot has replaced
        return self.core.replica.take_answers()

    @property
    def wants_step(self) -> bool:
        """Whether `step` would do anything now, apart from timers."""
        core = self.core
        if core.wants_turn or core.replica.guard.outbox or core.batcher.has_settled:
            return True
        if self._writing:
            return False
        if self._housekeeping:
            return core.wants_write
        return core.replica.wants_write

    def step(self, now: float, wall_ns: int, *, due: bool = False) -> Ready:
        """Advances the log by one step and returns the effects. With ``due``, it also runs the timers."""
        core = self.core
        if self.installing:
            return Ready(settled=core.batcher.take_settled())
        core.advance(now, wall_ns, due=due)
        outbox = core.replica.take_outbox()
        appends: Sequence[Outgoing] = ()
        messages: Sequence[Outgoing] = outbox
        for outgoing in outbox:
            if isinstance(outgoing.message, Append):  # then all messages leave first, which keeps their order
                appends = outbox
                messages = ()
                break
        seen = (core.applier.tail.last_seq, core.batcher.has_capacity)
        moved = seen != self._seen
        self._seen = seen
        if moved:
            # The waiters wake up, and may register again.
            core.replica.guard.watched = core.awaits_commit
        members = None
        if core.replica.membership.version != self._members_version:
            members = self._new_members()
        return Ready(
            appends=appends,
            settled=core.batcher.take_settled(),
            messages=messages,
            members=members,
            leader=self._new_leader(),
            repairs=core.replica.repair.take_events(),
            block_repairs=core.replica.block_repair.take_events(),
            disk=core.replica.disk.take_events(),
            moved=moved,
        )

    def _new_members(self) -> tuple[Members, frozenset[str]]:
        self._members_version = self.core.replica.membership.version
        return self.core.contacts, self.core.departed

    def _new_leader(self) -> tuple[int, str | None] | None:
        """The term and the leader, if the leader has changed since the last step, or this node was elected again."""
        engine = self.core.replica.engine
        term_before, leader_before = self._leader
        term = engine.term
        leader = engine.leader
        self._leader = (term, leader)
        if leader != leader_before or (engine.leads and term != term_before):
            return self._leader
        return None

    @property
    def deadline(self) -> float:
        """When to step again, with ``due``, even if nothing arrives."""
        if self.installing:
            return math.inf
        due = self.core.next_deadline() + LATENESS_S
        waits_for_capacity = self.core.storage_full or self._writes is not None
        if waits_for_capacity and not self._writing:
            return min(due, self._retry_at)
        return due

    def next_write(self, now: float) -> Writes | None:
        """The write to start after a step's other effects, which are more urgent: a new one, or the retry of one that
        hit a full disk. While the disk is full it may be empty, because only a write shows that there is space again.

        Before it is durable, its contents may have left the node only in appends. A leader may send those in parallel
        with its own sync, because it counts itself towards the quorum only when `written` is called.
        """
        if self._writing or self.installing:
            return None
        may_retry = now >= self._retry_at
        if self._writes is not None:
            if not may_retry:
                return None
            self._writing = True
            return self._writes
        if self.core.wants_write or (self.core.storage_full and may_retry):
            return self._take()
        return None

    def _take(self, *, checkpoint: bool = False) -> Writes:
        self._writes = self.core.begin_write(checkpoint=checkpoint)
        self._writing = True
        return self._writes

    def written(self, writes: Writes, now: float, *, has_space: bool) -> None:
        """Reports that ``writes`` is on disk. ``has_space`` is whether the disk still has free space."""
        if writes is not self._writes:
            raise ValueError("a write has ended that was not under way")
        self._writes = None
        self._writing = False
        self._housekeeping = writes.checkpoint is not None or writes.trim is not None or writes.changes_blocks
        self._note_space(has_space, now)
        self.core.end_write(writes, now)
        self.installing = self.core.replica.installed

    def refused(self, writes: Writes, now: float) -> None:
        """Reports that ``writes`` failed on a full disk and left no trace. A later step retries it."""
        if writes is not self._writes:
            raise ValueError("a write was refused that was not under way")
        self._writing = False
        self.core.replica.disk.is_refused = True
        self._note_space(False, now)

    def _note_space(self, has_space: bool, now: float) -> None:
        self.core.storage_full = not has_space
        if has_space:
            self._retry_at = math.inf
        else:
            self._retry_at = now + STORAGE_RETRY_S

    def last_write(self, *, checkpoint: bool) -> Writes | None:
        """A write for shutdown: first the one in progress, then, with ``checkpoint``, everything pending and a
        checkpoint. None during a snapshot installation, which the next start resumes.
        """
        if self.installing:
            return None
        if self._writes is not None:
            self._writing = True
            return self._writes
        if checkpoint:
            return self._take(checkpoint=True)
        return None

    def installed(self, core: LogCore, now: float, wall_ns: int) -> None:
        """Continues with ``core``, which was made from the store after it finished installing a snapshot. A step is
        due.
        """
        assert core.hooks is self.core.hooks, "every core of a log must be given the same hooks"
        core.adopt(self.core)
        core.advance(now, wall_ns)  # applies the snapshot's two entries, so that no reader sees less than before
        self.core.retire(core)
        self.core = core
        self._members_version = -1  # the new core counts its own versions
        self.installing = False
