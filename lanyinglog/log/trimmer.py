"""Trimming: the leader proposes a trim point, and each node deletes up to it incrementally.

First the leader proposes where the log should begin (`machine.retention`). Once that entry is applied, no node serves
older messages. Then each node deletes the older entries on its own, oldest first: a bounded number of entries and bytes
with each write, and with writes of its own if the log is idle.

To delete an entry, a node applies it to the *base*: the state machine as of just before the log's first entry, stored
on disk beside the current state. Both changes are one transaction, so base and log are always consistent. That makes
the base a Raft snapshot for nodes that have nothing (`raft.snapshots`).

Compaction (`machine.compaction`) deletes entries in the same way. The same transaction moves those of their messages
that can still be read into blocks (`store.blocks`), from which `log.cleaner` removes them later.

Invariants

1. An entry is deleted only when a checkpoint on disk includes both it and the trim. So after a restart the log never
   begins later than its state says.
2. A leader keeps entries for followers that still need them, but at most `excess_bytes_max`, because the size limit has
   priority. Only a follower that recovers from a snapshot gets more (`spare`), or it might start over for ever.
3. Corruption stops trimming until it is repaired, and stops nothing else. It can be in the first entry, the entry that
   is to become the first, or a record that is needed to find the trim point.
4. Age is measured by the leader's wall clock, and only after that clock has been steady for as long as the age limit,
   or for an hour. Otherwise a briefly wrong clock could delete messages for good. Messages with future timestamps
   expire when this node has held them for as long as the limit (`log.message_age`). `log.watermarks` has one exception.
5. Compaction leaves out only what a checkpoint on disk hides. So after a restart, the state explains every gap.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from lanyinglog.errors import CorruptEntry
from lanyinglog.format.stored_runs import as_read
from lanyinglog.log.block_limits import block_trim_point
from lanyinglog.log.cut_runs import cleaned_run
from lanyinglog.log.hold_report import HoldReport
from lanyinglog.log.message_age import Arrivals
from lanyinglog.log.pace import Pace
from lanyinglog.machine.audit import AuditTrail
from lanyinglog.machine.commands import KIND_TRIM, parse_entry
from lanyinglog.machine.compaction import RetentionState
from lanyinglog.machine.retention import LogExtent, Retention, TrimPoint, trim_point
from lanyinglog.machine.state_machine import StateMachine, locate_runs
from lanyinglog.machine.state_part import RunLocation
from lanyinglog.store.blocks import BLOCK_EXTRA_BYTES, CorruptBlock, KeptRun, pack_blocks
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Boundary, Entry, Splice, Trim, disk_bytes
from lanyinglog.wire.fields import SEQ_MAX

STEP_ENTRIES_MAX = 64
STEP_BYTES_MAX = 1 << 20
"""The bytes that one write removes. If it adds more than half of that, it removes twice what it adds, to keep up."""
COMPACTED_BYTES_MAX = 48 << 10
"""The same for a step of compaction in a log that grows. It also compresses them, which takes about 2 ms."""
IDLE_COMPACTED_BYTES_MAX = 256 << 10
KEEP_UP = 1.25
"""However long its pauses are, compaction removes this many times the bytes that publishes add."""
STEP_ROWS_MAX = 1_024
"""A step ends at the entry that brings the changed rows to this limit, which takes about 5 ms. But it always deletes
twice what the write adds.
"""
IDLE_ENTRIES_MAX = 8
"""More expired entries than this are trimmed without a look at them. An idle log comes to rest with a few trims."""
UNLIMITED_EXCESS_BYTES_MAX = 256 << 20
HELD_S_MIN = 3.0
"""A hold is reported once it has kept a message for this long beyond the limits. Until then the group may only be about
to settle messages of other topics (`groups.holding`).
"""
STEADY_CLOCK_S = 3600
"""A wall clock is trusted after it has been steady for this long, compared with the monotonic clock."""
CLOCK_STEP_NS = 10 * 10**9
"""If the offset between both clocks changes by more than this between two checks, the wall clock has jumped."""


class ClockReading(NamedTuple):
    """At ``now``, in monotonic seconds, the wall clock showed ``wall_ns``, and had not jumped for ``steady_s``."""

    now: float
    wall_ns: int
    steady_s: float

    def is_trusted_for(self, age_s: int) -> bool:
        """Whether messages may expire by it after ``age_s``."""
        return self.steady_s >= min(age_s, STEADY_CLOCK_S)


def load_base(store: StoredLog) -> StateMachine:
    base = StateMachine()
    base.load(store.bounds()[0] - 1, store.each_row(of_base=True))
    return base


class Trimmer:
    """Chooses trim points and maintains the base. ``machine`` is the current state, as loaded from ``store``."""

    def __init__(self, *, store: StoredLog, machine: StateMachine, base: StateMachine | None = None) -> None:
        self._store = store
        self._machine = machine
        self.base = base or load_base(store)
        self._unspared = 0  # the entries before this index found no room
        self.retained = machine.retained
        """What the last checkpoint on disk keeps."""
        self._goal = self.retained.first_entry
        self._stored_first_seq = store.start().seq + 1
        self.pace = Pace()
        self._rests_until_bytes = 0.0  # where the log ends when the next step is needed to keep up
        self._room_needed = 0
        self._checkpointed = store.applied()
        self._clock_offset_ns: float | None = None
        self._steady_since = 0.0
        self.clock: ClockReading | None = None
        """The reading of the leader's last check."""
        self.arrivals = Arrivals()
        self.hold_report = HoldReport()
        self.table_bytes = 0
        """The size of all tables, which is about that of a snapshot."""
        self.held_bytes = 0
        """Bytes beyond the limits that only a consumer group retains, as of the leader's last check (`HELD_S_MIN`)."""
        self.wanted_seq: int | None = None
        """Where the log would begin by its limits alone, as of that check. None if no limit applies."""
        self._wanted_seqs: deque[tuple[float, int]] = deque()  # its values of the last `HELD_S_MIN`, and one older
        self.damage: CorruptEntry | None = None
        """The damage that stops trimming, or None."""
        self.obstacle: CorruptEntry | None = None
        """A damaged record that stopped the last search for a trim point, or None."""

    @property
    def first_seq(self) -> int:
        """The seq of the oldest message that the log has. After a snapshot it may be later than the last trim says."""
        return max(self._machine.log_start.first_seq, self._stored_first_seq)

    def trimmed_at(self) -> int | None:
        """The applied index, unless the store begins later than the applied trims say, as it may after a snapshot."""
        if self._machine.log_start.first_seq < self._stored_first_seq:
            return None
        return self._machine.applied

    @property
    def awaits_peer_state(self) -> bool:
        """Whether the blocks can't be read yet, because they lack messages that later entries hide or trim."""
        return self._store.peer_applied() > self._machine.applied

    @property
    def bytes_kept(self) -> int:
        """`disk_bytes` of all entries in the log, and the size of its blocks."""
        return self._machine.end_bytes - self.base.end_bytes + self._store.block_bytes()

    # --------------------------------------------------------------------------------------------- the leader's part
    def proposal(self, now: float, wall_ns: int, *, may_expire: bool = True, by_bytes: bool = True) -> TrimPoint | None:
        """Where the log should begin by its limits. None if nothing would be removed, or if there is an `obstacle`.
        ``now`` is in monotonic seconds. No limit applies unless data ``may_expire``, and that on bytes only
        ``by_bytes``."""
        machine = self._machine
        retention = machine.log_start.retention
        if not by_bytes:
            retention = replace(retention, bytes=None)
        clock = self.clock = ClockReading(now, wall_ns, self._steady_s(now, wall_ns))
        self.held_bytes, self.wanted_seq = 0, None
        if retention.is_unlimited or not may_expire:
            return None
        log = LogExtent(
            max(machine.log_start.first_index, self.base.applied + 1),
            self.first_seq,
            self._checkpointed,
            machine.last_seq,
            machine.end_bytes,
            self._store.record,
            machine.held_seq,
            aged_seq=0 if retention.age_s is None else self.arrivals.last_seq_before(now - retention.age_s),
            is_only_trims=self._is_only_trims,
        )
        try:
            point, self.obstacle = self._point(retention, log, wall_ns), None
            wanted = point
            # A group or MQTT's outbox holds messages. A search without that shows what the limits alone would remove.
            if log.held_seq <= log.last_seq:
                wanted = self._point(retention, replace(log, held_seq=SEQ_MAX), wall_ns)
            self.wanted_seq = log.first_seq if wanted is None else wanted.first_seq
            # A busy group is often a little behind the limits, so only a hold that lasts is worth a report.
            is_overdue = log.held_seq < self._wanted_a_while_ago(now, self.wanted_seq)
            if is_overdue and self.hold_report.is_verified(None, log.held_seq):
                self.held_bytes = self._bytes_between(log, point, wanted)
            if retention.age_s is not None and not clock.is_trusted_for(retention.age_s):
                # A hold is reported all the same, but nothing is deleted by a clock that may have jumped.
                point = self._point(replace(retention, age_s=None), replace(log, aged_seq=0), wall_ns)
        except CorruptEntry as error:
            # A trim point that is guessed could remove too much, so nothing is proposed until the record is repaired.
            point, self.obstacle = None, error
        return point

    def _point(self, retention: Retention, log: LogExtent, wall_ns: int) -> TrimPoint | None:
        """The trim point among the entries, or else among the blocks."""
        # The blocks up to the base are older than all entries, so a trim point among the entries passes them too.
        point = trim_point(retention, log, now_ns=wall_ns)
        if point is not None or not self._store.has_blocks():
            return point
        with self._store.blocks() as blocks:
            # While a trim is being written, the base in memory is ahead of the blocks, and both must count once.
            entry_bytes = self._machine.end_bytes - self.base.end_bytes
            block_bytes = 0 if blocks.state.compacted is None else blocks.state.compacted.bytes
            return block_trim_point(retention, log, blocks, bytes_kept=entry_bytes + block_bytes, now_ns=wall_ns)

    def _bytes_between(self, log: LogExtent, point: TrimPoint | None, wanted: TrimPoint | None) -> int:
        """How many more bytes of ``log`` a trim to ``wanted`` would free than a trim to ``point``."""
        if wanted is None:
            return 0
        point = point or TrimPoint(log.first_index, log.first_seq)
        first, stop = (max(log.first_index, end.first_index) for end in (point, wanted))
        in_entries = log.record(stop).end_bytes - log.record(first).end_bytes
        compacted_seqs = min(wanted.first_seq, self.base.last_seq + 1) - point.first_seq
        if compacted_seqs <= 0:
            return in_entries
        # Blocks are estimated by their share of the seqs, because to add up their sizes would read them all.
        share = compacted_seqs / max(compacted_seqs, self.base.last_seq - self._store.start().seq)
        return in_entries + max(1, round(share * self._store.block_bytes()))

    def _wanted_a_while_ago(self, now: float, wanted_seq: int) -> int:
        """Notes ``wanted_seq``, and returns its value of `HELD_S_MIN` ago, or 0."""
        history = self._wanted_seqs
        # About ten values are precise enough, and they keep the history short however often the leader checks.
        if not history or now - history[-1][0] >= HELD_S_MIN / 10:
            history.append((now, wanted_seq))
        while len(history) > 1 and now - history[1][0] >= HELD_S_MIN:
            history.popleft()
        noted_at, seq = history[0]
        if now - noted_at < HELD_S_MIN:
            return 0
        return seq

    @property
    def holder(self) -> str | None:
        """The group, or `OUTBOX`, that keeps messages which the limits have given up at the leader's last check."""
        if self.wanted_seq is None or self._machine.held_seq >= self.wanted_seq:
            return None
        return self._machine.holder

    def _is_only_trims(self, indexes: range) -> bool:
        """Whether those entries have only trims. Trimming them would add another, so an idle log would never rest."""
        if len(indexes) > IDLE_ENTRIES_MAX:
            return False
        commands = (command for index in indexes for command in parse_entry(self._store.entry(index).command).commands)
        return all(kind == KIND_TRIM for kind, _, _ in commands)

    def _steady_s(self, now: float, wall_ns: int) -> float:
        """How long the wall clock has run without a jump. Call it every few seconds."""
        offset_ns = wall_ns - now * 1e9
        if self._clock_offset_ns is None or abs(offset_ns - self._clock_offset_ns) > CLOCK_STEP_NS:
            self._steady_since = now
        self._clock_offset_ns = offset_ns
        return now - self._steady_since

    # ------------------------------------------------------------------------------------------------ each node's part
    def checkpointed(self, applied: int, retained: RetentionState) -> None:
        """Notes that a checkpoint as of the entry ``applied`` is on disk, whose state keeps ``retained``."""
        self._checkpointed, self.retained, self._goal = applied, retained, max(self._goal, retained.first_entry)
        self._room_needed = 0  # more may be hidden now

    def compact_before(self, index: int) -> bool:
        """Raises the goal to ``index``, where a leader's entries begin. Returns whether there are steps to take now."""
        self._goal = max(self._goal, index)
        return not self.lacks_room and self.goal(last_index=self._store.bounds()[1], held=None) > 0

    @property
    def wants_step(self) -> bool:
        return self._goal > self.base.applied + 1 and self.damage is None

    @property
    def is_compacting(self) -> bool:
        """Whether the next step would delete entries that the log's own limits have not passed."""
        return self.base.applied + 1 >= self.retained.first_index

    @property
    def lacks_room(self) -> bool:
        """Whether compaction waits, because its next step would grow a file that is full."""
        return self._room_needed > max(0, self._store.room.bytes) and self.is_compacting

    def rests(self, now: float) -> bool:
        """Whether compaction pauses, to leave time for publishes."""
        if not self.is_compacting:
            return False  # the log's own limits never wait, or the log could outgrow its disk
        if self.lacks_room:
            return True
        # The pause ends early once publishes have added enough, or the backlog of compaction would only grow.
        return now < self.pace.resumes_at and self._machine.end_bytes < self._rests_until_bytes

    def goal(self, *, last_index: int, held: int | None) -> int:
        """The index before which entries may be deleted, or 0. A leader keeps entries from ``held`` on if it can."""
        # Two entries stay, as in a snapshot, and a checkpoint on disk must include what is deleted (invariant 1).
        goal = min(self._goal, self._checkpointed - 1, last_index - 1)
        first = self.base.applied + 1
        if goal <= first or self.damage is not None:
            return 0
        if held is not None and held < goal:
            try:
                excess = self._store.record(goal - 1).end_bytes - self.base.end_bytes
            except CorruptEntry as error:
                self.obstacle, excess = error, 0
            limit = self._machine.log_start.retention.bytes
            if limit is not None and self.is_compacting:  # the limit waits for this, while the log grows
                excess = max(excess, self.bytes_kept - limit)
            # Sending entries is cheaper than a snapshot, but a follower must not fill this disk (invariant 2).
            if excess <= self.excess_bytes_max:
                goal = held
        if goal <= first:
            return 0
        return goal

    def spare(self, goal: int, needed: int) -> int:
        """Lowers a `goal` to ``needed``, while the entries that this keeps are smaller than the store's free space.
        Beyond that they all go, so that the follower's next attempt has the whole room again.
        """
        store, spared = self._store, min(goal, max(needed, self._unspared))
        if spared < goal:
            try:
                excess = store.record(goal - 1).end_bytes - self.base.end_bytes
            except CorruptEntry as error:
                self.obstacle, excess = error, 0
            if not store.has_capacity() or excess > store.bytes_max() - store.bytes_used():
                # The entries no longer fit. The goal is remembered, because sparing only some of them would not help
                # the follower.
                spared = self._unspared = goal
        if spared <= self.base.applied + 1:
            return 0
        return spared

    @property
    def excess_bytes_max(self) -> int:
        """The most bytes that may stay only because followers lag. Entries that are smaller than the tables are cheaper
        to send than a snapshot.
        """
        limit = self._machine.log_start.retention.bytes
        return self.table_bytes + (UNLIMITED_EXCESS_BYTES_MAX if limit is None else limit // 4)

    @property
    def stuck(self) -> str | None:
        """A message that says why trimming has stopped, or None."""
        return next((damage.message for damage in self.damages), None)

    @property
    def damages(self) -> list[CorruptEntry]:
        """The damage that must be repaired before trimming goes on."""
        return [damage for damage in (self.damage, self.obstacle) if damage is not None]

    def repaired(self, indexes: Iterable[int]) -> None:
        hints = {str(index) for index in indexes}
        if self.damage is not None and self.damage.hint in hints:
            self.damage = None
        if self.obstacle is not None and self.obstacle.hint in hints:
            self.obstacle = None

    def step(self, goal: int, *, bytes_added: int) -> Trim | None:
        """Applies the next entries before ``goal`` to the base, and returns the trim that removes them, or None."""
        base = self.base
        if self.damage is not None or goal <= base.applied + 1:
            return None
        last = min(goal - 1, base.applied + STEP_ENTRIES_MAX)
        bytes_max = STEP_BYTES_MAX
        if not self.is_compacting:
            # This step stops where compaction begins, because compaction needs smaller steps and a check for room.
            last = min(last, self.retained.first_index - 1)
        elif self.pace.is_busy:
            # The step shares its write with publishes, whose acknowledgements wait for it.
            bytes_max = COMPACTED_BYTES_MAX
        else:
            bytes_max = IDLE_COMPACTED_BYTES_MAX
        try:
            entries = self._store.entries(base.applied + 1, last, bytes_max=max(bytes_max, 2 * bytes_added))
            # The log may begin there soon, and then the term of this entry must be readable.
            self._store.term(entries[-1].index + 1)
            if self.is_compacting and not self._has_room_for(entries):
                return None
        except CorruptEntry as error:
            # The base must apply every entry, so a damaged entry can't be skipped. The core asks a peer for it.
            self.damage = error
            return None
        removed, kept_bytes, end_bytes = 0, 0, base.end_bytes
        kept: list[KeptRun] = []
        for entry in entries:
            runs = self._kept_runs(entry, base.apply(entry.index, entry.command).runs)
            kept += runs
            removed += len(entry.command)
            kept_bytes += sum(len(run.encoded) for run in runs)  # expanded runs can be far larger than their entries
            is_enough = base.rows_since_checkpoint >= STEP_ROWS_MAX or kept_bytes > bytes_max
            # A step goes beyond its bounds rather than fall behind the publishes of the same write.
            if is_enough and removed >= 2 * bytes_added:
                break
        if self.obstacle is not None and int(self.obstacle.hint or 0) <= base.applied:
            self.obstacle = None  # its entry is removed now
        base.parts[AuditTrail].erase_personal(base.applied + 1)  # an idle log's base never reaches the trim itself
        self._rests_until_bytes = self._machine.end_bytes + (base.end_bytes - end_bytes) / KEEP_UP
        changes = base.take_checkpoint()
        splice = self._splice(Boundary(base.last_seq, base.applied, base.last_timestamp), kept)
        return Trim(base.applied + 1, base.last_seq, base.last_timestamp, changes.rows, changes.postings, splice)

    def _kept_runs(self, entry: Entry, runs: Sequence[RunLocation]) -> list[KeptRun]:
        """What can still be read of the ``runs`` of ``entry``."""
        if not runs or runs[-1][1] + runs[-1][3] <= self.retained.first_seq:
            return []  # the log's own limits have passed the entry's last message
        first_seq, purged = self.retained.first_seq, self.retained.purged
        view, kept = memoryview(entry.command), []
        for topic, seq, timestamp, count, start, stop in runs:
            if seq + count <= first_seq:
                continue
            # A block compresses similar runs together, which it could not do if each were compressed by itself.
            encoded = as_read(topic, view[start:stop]).tobytes()
            kept.append(cleaned_run(KeptRun(topic, seq, seq + count - 1, timestamp, entry.index, encoded), purged))
        return [run for run in kept if run is not None]

    def _has_room_for(self, entries: Sequence[Entry]) -> bool:
        """Whether the blocks of ``entries`` fit into the store's room, or take less than the entries do."""
        freed = sum(disk_bytes(len(entry.command)) for entry in entries)
        self._room_needed = 0
        if self._store.room.bytes >= 2 * freed:
            return True  # this is the usual case, and it spares compressing the runs twice
        # On a nearly full disk, a step that frees more than it takes must still go ahead, so it is measured exactly.
        records = self._store.records(entries[0].index, entries[-1].index)
        kept: list[KeptRun] = []
        for entry, record in zip(entries, records, strict=True):
            kept += self._kept_runs(entry, locate_runs(entry.command, record))
        if kept:
            blocks = pack_blocks(kept[0].first_seq - 1, kept[-1].end, kept)
            self._room_needed = sum(len(block.value) + BLOCK_EXTRA_BYTES for block in blocks) - freed
        return not self.lacks_room

    def _splice(self, end: Boundary, kept: Sequence[KeptRun]) -> Splice | None:
        """The change that continues the blocks up to ``end`` with the runs ``kept``, or None if none is needed."""
        after = self._store.blocks_end()  # the blocks of a snapshot may reach beyond the base
        if end.seq <= after:
            return None
        if end.seq < self.retained.first_seq and not self._store.has_blocks():
            return None  # this is plain trimming, and a log without blocks keeps the older storage format
        runs = [run for run in kept if run.first_seq > after]
        with self._store.blocks() as blocks, suppress(KeyError, CorruptBlock):  # the base waits for no repair
            last = blocks.stored(after)
            # Small steps would otherwise leave many small blocks, which compress badly.
            if last.has_room:
                after, runs = last.after, [*last.runs(), *runs]
        return Splice(after, end.seq, [(block.key, block.value) for block in pack_blocks(after, end, runs)])
