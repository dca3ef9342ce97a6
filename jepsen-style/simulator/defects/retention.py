"""Planted defects in trimming, snapshots and the recovery from a lost disk."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any

from msgspec import structs

from lanyinglog.log.trimmer import Trimmer
from lanyinglog.machine import retention
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.raft.engine_guard import Guard
from lanyinglog.raft.joining import Joining
from lanyinglog.raft.messages import Chunk, FetchChunk
from lanyinglog.raft.replica import Replica
from lanyinglog.raft.snapshots import SnapshotSink, SnapshotSource
from lanyinglog.store.types import Trim
from simulator.defects import Change, Crash, defect
from simulator.memory_store import MemoryStore


# ------------------------------------------------------------------------------------------------------------ trimming
@defect("each node trims by its own newest checkpoint, not by the log", caught_by=["state-machine safety"])
def trims_by_itself() -> Sequence[Change]:
    apply = StateMachine.apply

    def apply_and_trim(self: StateMachine, index: int, command: bytes) -> Any:
        applied = apply(self, index, command)
        if self.log_start.retention.messages is not None and len(self._records) == 7:
            self.log_start.first_seq = max(
                self.log_start.first_seq, self.last_seq + 1 - self.log_start.retention.messages
            )
        return applied

    return [(StateMachine, "apply", apply_and_trim)]


@defect("a trim removes one entry too many", caught_by=["retention"])
def trims_too_far() -> Sequence[Change]:
    decode = retention.decode_trim

    def trim(body: bytes) -> Any:
        point = decode(body)
        return point._replace(first_seq=point.first_seq + 1)

    return [(retention, "decode_trim", trim)]


@defect("the state before the log's first entry is not updated by a trim", caught_by=["snapshots"])
def base_is_not_kept() -> Sequence[Change]:
    step = Trimmer.step

    def step_alone(self: Trimmer, goal: int, *, bytes_added: int) -> Trim | None:
        trim = step(self, goal, bytes_added=bytes_added)
        return None if trim is None else dataclasses.replace(trim, rows={})

    return [(Trimmer, "step", step_alone)]


@defect("entries are removed before their checkpoint is on disk", caught_by=[Crash("AssertionError: a trim to")])
def trims_before_checkpoint() -> Sequence[Change]:
    def goal(self: Trimmer, *, last_index: int, held: int | None) -> int:
        return min(self._machine.log_start.first_index, self._machine.applied - 1, last_index - 1)

    def wants_step(self: Trimmer) -> bool:
        return self._machine.log_start.first_index > self.base.applied + 1 and self.damage is None

    return [(Trimmer, "goal", goal), (Trimmer, "wants_step", property(wants_step))]


@defect("a leader writes all the time while it keeps entries for a follower", caught_by=["no empty writes"])
def writes_while_it_holds() -> Sequence[Change]:
    goal = Trimmer.goal

    def goal_at_least(self: Trimmer, *, last_index: int, held: int | None) -> int:
        found = goal(self, last_index=last_index, held=held)
        return self.base.applied + 1 if not found and held is not None and held < self._goal else found

    return [(Trimmer, "goal", goal_at_least)]


@defect("a leader sends followers entries that it no longer has", audit="24", caught_by=["P9 liveness"])
def feeds_what_is_trimmed() -> Sequence[Change]:
    return [(Guard, "log_trimmed", lambda self: None), (Guard, "_leave_behind", lambda self, name, follower: None)]


@defect("readers are not told that messages are gone", caught_by=["index equals scan", "P2 continuity"])
def reads_below_the_front() -> Sequence[Change]:
    return [(Trimmer, "first_seq", property(lambda self: 1))]


# ----------------------------------------------------------------------------------------------------------- snapshots
@defect("a snapshot is installed although the log has its last entry", audit="4", caught_by=["committed entries stay"])
def snapshot_over_newer_log() -> Sequence[Change]:
    return [
        (SnapshotSink, "_holds", lambda self, entry: False),
        (SnapshotSink, "_goes_beyond", lambda self, head: head.rows > 0),
    ]


@defect("a part of a snapshot that comes twice counts twice", audit="2", caught_by=[Crash("rows of SnapshotHead")])
def snapshot_parts_unordered() -> Sequence[Change]:
    def arrived(self: SnapshotSink, sender: str, chunk: Chunk) -> None:
        if self._head is not None and chunk.first == self._head.first and self._part is None and not self._writing:
            self._part = chunk

    return [(SnapshotSink, "arrived", arrived)]


@defect("a snapshot replaces the log before it is complete", audit="22", caught_by=["state-machine safety"])
def snapshot_in_part() -> Sequence[Change]:
    fits = SnapshotSink._fits

    def fits_early(self: SnapshotSink, head: Any, chunk: Chunk) -> bool:
        if chunk.done and not fits(self, head, chunk):
            self._head = dataclasses.replace(head, rows=self._received + len(chunk.rows))
        return True

    answer = SnapshotSource.answer

    def answer_early(self: SnapshotSource, sender: str, fetch: FetchChunk, now: float) -> Any:
        part = answer(self, sender, fetch, now)
        if isinstance(part, Chunk) and not part.done:
            base = self._store.base()
            entries = tuple(self._store.entries(base.first, base.first + 1, bytes_max=1 << 62))
            return structs.replace(part, done=True, entries=entries)
        return part

    return [(SnapshotSink, "_fits", fits_early), (SnapshotSource, "answer", answer_early)]


@defect(
    "a node that died during an installation starts with what it has", caught_by=["only committed entries are trimmed"]
)
def installation_is_forgotten() -> Sequence[Change]:
    return [
        (MemoryStore, "installing", lambda self: False),
        (MemoryStore, "install_step", lambda self: False),
    ]


# ---------------------------------------------------------------------------------------------------------- lost disks
@defect(
    "a node that lost its disk takes part at once",
    caught_by=["leader completeness", "terms survive disk loss", "one vote a term"],
)
def newcomer_votes_at_once() -> Sequence[Change]:
    init = Replica.__init__

    def begin(self: Replica, **named: Any) -> None:
        init(self, **{**named, "newcomer": False})
        self._joining_changed = True

    return [(Replica, "__init__", begin)]


@defect(
    "a node that lost its disk votes before it has everything that it may have acknowledged",
    caught_by=["leader completeness", "terms survive disk loss"],
)
def newcomer_votes_too_early() -> Sequence[Change]:
    return [(Joining, "is_done", lambda self, *, term, reached: self.heard_enough)]


@defect(
    "a node that lost its disk believes the first answer, and does not wait for all",
    caught_by=["terms survive disk loss", "leader completeness"],
)
def newcomer_asks_one() -> Sequence[Change]:
    def is_done(self: Joining, *, term: int, reached: int) -> bool:
        goal = self._goal or (term, 1 << 62)
        return self.heard_enough and (all(self._blank.values()) or (goal[0] == term and reached >= goal[1]))

    heard_enough = property(lambda self: bool(self._terms) or not self.peers)
    return [(Joining, "heard_enough", heard_enough), (Joining, "is_done", is_done)]


@defect("a leader counts what a node had before it lost its disk", caught_by=["a leader counts what is on disk"])
def leader_counts_lost_disk() -> Sequence[Change]:
    return [(Guard, "forget", lambda self, name: None)]
