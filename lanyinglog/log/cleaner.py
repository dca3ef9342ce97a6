"""Removes from a node's blocks what was hidden or trimmed after they were written. It has no clock and no task.

It works in *rounds*. A round takes the rules, purges and deletions of the last checkpoint as its goal, and scans the
seqs that may have been hidden since the round before (`Cleaned.ranges_until`). Where it finds such a message, a write
replaces a few blocks. The end of a round is stored, so a restart repeats at most that round.

A watermark says where to look. A purge does not, so all blocks are scanned for new purges together, once a day.
Deletions wait for the same daily round, so that a block is rewritten once for all that it has lost in a day.

Invariants

1. It removes only what a checkpoint on this disk hides. So after a restart, the state explains every gap.
2. It never uses the topic index, which may have gaps.
3. A damaged block stops the rounds until it is repaired or trimmed, so it never reports a round that has skipped one.
"""

from __future__ import annotations

import math
from collections import deque
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from lanyinglog.log.cut_runs import cleaned_run
from lanyinglog.log.pace import Pace
from lanyinglog.machine.compaction import Cleaned, RetentionState
from lanyinglog.machine.deleted_seqs import NONE_DELETED, DeletedSeqs
from lanyinglog.store.blocks import Block, CorruptBlock, pack_blocks
from lanyinglog.store.stored_blocks import StoredBlocks
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Boundary, Splice, Writes

STEP_BLOCKS_MAX = 8
"""The blocks that one step scans or rewrites, which takes 1 to 3 ms."""
STEP_BYTES_MAX = 256 << 10
DROPPED_BLOCKS_MAX = 256
DROPPED_BYTES_MAX = 4 << 20
"""What one step deletes from the log's start. It has to keep up with a limit on bytes."""
PURGE_SCAN_S = 20 * 3_600.0
"""The least time between two scans for purges, unless one is requested. It leaves four hours of a day for the scan."""


class _CleaningRound(NamedTuple):
    goal: Cleaned
    ranges: deque[range]
    """The seqs that are left to scan."""
    deleted: DeletedSeqs
    """No block has the content of these messages once the round has ended."""


class Cleaner:
    """Cleans the blocks of ``store``. Call `scan` from `due_at` on, and `step` for a write if it `wants_write`.

    ``now`` is monotonic seconds, and ``last_index`` that of the log's last entry.
    """

    def __init__(self, store: StoredLog, retained: RetentionState) -> None:
        self._store = store
        self._retained = retained
        row = store.cleaned()
        self.cleaned = Cleaned() if row is None else Cleaned.decode(row)
        self._round: _CleaningRound | None = None
        self._erased = NONE_DELETED  # deleted messages that no block has; after a start, none is known
        self._purge_scan_at = -math.inf
        self.pace = Pace()
        self.due_at = math.inf
        self.wants_write = False
        self.steps = 0
        """How many scans have found work, or have left some for the next."""
        self.damage: CorruptBlock | None = None
        self._look_again()

    def written(self, writes: Writes, retained: RetentionState) -> None:
        """Notes that ``writes`` is on disk, after which the last checkpoint has ``retained``."""
        self._retained = retained
        if writes.cleaned is not None:
            self._end_round(Cleaned.decode(writes.cleaned))
        if writes.splice is not None and writes.splice.peer_applied is not None:
            # A peer's blocks may have what this node has cleaned already.
            self.cleaned, self._round, self.damage = Cleaned(), None, None
            self._purge_scan_at, self.wants_write, self._erased = -math.inf, False, NONE_DELETED
        # A damaged block that has been trimmed needs no repair any more (invariant 3).
        if self.damage is not None and self.damage.last_seq <= self._store.start().seq:
            self.damage = None
        self._look_again()

    def _end_round(self, cleaned: Cleaned) -> None:
        if self._round is not None:
            self._erased = self._round.deleted
        self.cleaned, self._round = cleaned, None

    def _look_again(self) -> None:
        """Schedules a scan, if it could find any work."""
        # A request is carried out even without blocks, because `log compact` waits until each node reports it.
        has_request = self._retained.requested_at > self.cleaned.requested_at
        if not self.wants_write and (has_request or self._store.has_blocks()):
            self.due_at = min(self.due_at, self.pace.resumes_at)

    def scan(self, now: float, last_index: int) -> None:
        """Looks for the next thing to write, in a few blocks at most."""
        self.due_at = math.inf
        try:
            with self._store.blocks() as blocks:
                # Trimmed blocks go first, because a limit on bytes waits for their space, and they need no cleaning.
                self.wants_write = self._trimmed_seq(blocks) > blocks.state.start.seq or self._scan(blocks, now)
        except CorruptBlock as damage:
            self.damage = damage
            return
        self.pace.note_step(now, last_index)
        if self._round is not None or self.wants_write:
            self.steps += 1
        if self._round is not None and self.damage is None and not self.wants_write:
            self.due_at = self.pace.resumes_at

    def _scan(self, blocks: StoredBlocks, now: float) -> bool:
        """Continues the round, or begins one. Returns whether it needs a write."""
        if self.damage is not None:
            return False  # the damaged block may have hidden messages (invariant 3)
        if self._round is None:
            self._round = self._next_round(blocks, now)
        if self._round is None:
            return False
        if blocks.state.compacted is None:
            # Without blocks there is nothing to clean, and no state to store.
            self._end_round(self._round.goal)
            self._look_again()  # a request may have come during the round
            return False
        for block in self._next_blocks(blocks, self._round.ranges):
            if self._has_hidden(block):
                return True  # the block stays in the ranges, so `_clean` begins with it
            _skip(self._round.ranges, block.end.seq)
        # A round that has nothing left to scan needs one more write, which stores its end.
        return not self._round.ranges

    def _next_round(self, blocks: StoredBlocks, now: float) -> _CleaningRound | None:
        retained, cleaned = self._retained, self.cleaned
        # What rules have expired is cleaned in every round, because their watermarks say which seqs need a scan.
        goal = cleaned._replace(rules=retained.purged.rules)
        daily_goal = goal._replace(purged_at=retained.purged_at, deleted_at=retained.deleted_at)
        has_daily_work = retained.purged_at > cleaned.purged_at or retained.deleted_at > cleaned.deleted_at
        # A request is carried out only when the entries before it have become blocks.
        if retained.requested_at > cleaned.requested_at and blocks.state.first >= retained.first_entry:
            goal = daily_goal._replace(requested_at=retained.requested_at)
        elif has_daily_work and now >= self._purge_scan_at:
            goal = daily_goal
            self._purge_scan_at = now + PURGE_SCAN_S
        has_deletions = goal.deleted_at != cleaned.deleted_at
        # Only the seqs that were deleted since the last round need a scan. After a start, that is all deleted seqs.
        if has_deletions:
            deleted = retained.purged.deleted
            ranges = cleaned.ranges_until(goal, deleted.ranges_since(self._erased))
        else:
            deleted = self._erased
            ranges = cleaned.ranges_until(goal)
        # A round without ranges is still needed to record that a request or some deletions are done.
        if ranges or has_deletions or goal.requested_at > cleaned.requested_at:
            return _CleaningRound(goal, deque(ranges), deleted)
        if has_daily_work:
            # An idle log has no write that would schedule the daily round.
            self.due_at = self._purge_scan_at
        return None

    def _next_blocks(self, blocks: StoredBlocks, ranges: deque[range]) -> list[Block]:
        """The blocks for one step, from the first of ``ranges``. It drops the seqs that no block covers."""
        _skip(ranges, blocks.state.start.seq)
        if ranges and ranges[0].start > blocks.state.blocks_end:
            ranges.clear()  # later blocks are written without what is hidden now
        if not ranges:
            return []
        return _first(blocks, ranges[0].start - 1, ranges[0].stop - 1, STEP_BLOCKS_MAX, STEP_BYTES_MAX)

    def _has_hidden(self, block: Block) -> bool:
        purged = self._retained.purged
        # A deleted message may already be blank, and only decoding its run shows that.
        if purged.deleted.first_from(block.after + 1) <= block.end.seq:
            return any(cleaned_run(run, purged) is not run for run in block.runs())
        return any(purged.hides(topic, first_seq) for topic, first_seq, _, _, _, _ in block.locations())

    def _trimmed_seq(self, blocks: StoredBlocks) -> int:
        """The seq up to which the log's own limits let blocks go."""
        # A snapshot's blocks may reach beyond the base, and the log must not begin after its base.
        seq = min(self._retained.first_seq - 1, blocks.state.base_seq)
        if self.damage is not None and self.damage.after < seq < self.damage.last_seq:  # that block can't be cut
            return self.damage.after
        return seq

    def step(self, now: float, last_index: int) -> Writes:
        """Returns the cleaner's part of the next write, which must have no trim. No other write may be under way."""
        self.wants_write = False
        try:
            with self._store.blocks() as blocks:
                if self._trimmed_seq(blocks) > blocks.state.start.seq:
                    return Writes(splice=self._drop_trimmed(blocks))
                self.pace.note_step(now, last_index)
                return self._clean(blocks)
        except CorruptBlock as damage:
            self.damage = damage
            self._look_again()  # it may be trimmed, or lie after blocks that are
            return Writes()

    def _drop_trimmed(self, blocks: StoredBlocks) -> Splice:
        start, trimmed_seq = blocks.state.start, self._trimmed_seq(blocks)
        goal = trimmed_seq
        if self.damage is not None and self.damage.last_seq <= trimmed_seq:
            # A damaged block needs no repair to be dropped. It gets a step of its own, once it is the first block.
            if self.damage.after <= start.seq:
                return _drop_damaged(blocks, self.damage)
            goal = self.damage.after
        last = _first(blocks, start.seq, goal, DROPPED_BLOCKS_MAX, DROPPED_BYTES_MAX)[-1]
        if last.end.seq < trimmed_seq:
            # The block's last entry may go on in the next block.
            return Splice(start.seq, last.end.seq, start=last.end._replace(entry=max(start.entry, last.end.entry - 1)))
        entry = max(start.entry, min(self._retained.first_index, blocks.state.first) - 1)
        if last.end.seq == trimmed_seq:
            return Splice(start.seq, trimmed_seq, start=last.end._replace(entry=entry))
        # The new start lies inside a block, so the block is cut. The start needs the time of the last trimmed message,
        # which is in an earlier block if the part that is cut off has only a gap.
        timestamp = start.timestamp
        if last.after > start.seq:
            timestamp = blocks.stored(last.after).end.timestamp
        timestamp = max([timestamp, *(run.end.timestamp for run in last.runs() if run.last_seq <= trimmed_seq)])
        rest = last.cut(trimmed_seq, last.end.seq)
        return Splice(start.seq, last.end.seq, [(rest.key, rest.value)], Boundary(trimmed_seq, entry, timestamp))

    def _clean(self, blocks: StoredBlocks) -> Writes:
        """Rewrites the next blocks of the round, or stores that it has ended."""
        if self._round is None:  # the scan has asked for this write only to drop trimmed blocks
            self._look_again()
            return Writes()
        old = self._next_blocks(blocks, self._round.ranges)
        if not old:
            return Writes(cleaned=self._round.goal.encode())
        _skip(self._round.ranges, old[-1].end.seq)
        # Clean blocks at the end need no rewrite. Those in the middle do, because a splice replaces one range.
        while len(old) > 1 and not self._has_hidden(old[-1]):
            old.pop()
        if old[0].after > blocks.state.start.seq:
            before = blocks.stored(old[0].after)
            # Cleaning shrinks blocks, so a small block before them is merged in, or small blocks would pile up.
            if before.has_room:
                old.insert(0, before)
        cleaned = (cleaned_run(run, self._retained.purged) for block in old for run in block.runs())
        kept = [run for run in cleaned if run is not None]
        new = pack_blocks(old[0].after, old[-1].end, kept)
        return Writes(splice=Splice(old[0].after, old[-1].end.seq, [(block.key, block.value) for block in new]))


def _drop_damaged(blocks: StoredBlocks, damage: CorruptBlock) -> Splice:
    """Drops the first block, which can't be read. Its times are not known, so later ones stand for them."""
    start, timestamp = blocks.state.start, blocks.state.base_timestamp
    with suppress(CorruptBlock):
        # The first later message bounds the dropped ones' time. If it is damaged too, the base's time does.
        later = (run for block in blocks.following(damage.last_seq, blocks.state.base_seq) for run in block.runs())
        timestamp = next((run.timestamp - 1 for run in later), timestamp)
    return Splice(start.seq, damage.last_seq, start=Boundary(damage.last_seq, start.entry, timestamp))


def _first(blocks: StoredBlocks, after: int, last_seq: int, blocks_max: int, bytes_max: int) -> list[Block]:
    """The first blocks after the seq ``after``, until they reach ``last_seq`` or one of the bounds."""
    found = []
    for block in islice(blocks.following(after, last_seq), blocks_max):
        found.append(block)
        bytes_max -= len(block.value)
        if bytes_max <= 0:
            break
    return found


def _skip(ranges: deque[range], seq: int) -> None:
    """Removes the seqs up to ``seq`` from ``ranges``."""
    while ranges and ranges[0].stop <= seq + 1:
        ranges.popleft()
    if ranges and ranges[0].start <= seq:
        ranges[0] = range(seq + 1, ranges[0].stop)


def clean_all(store: StoredLog, retained: RetentionState) -> None:
    """Does at once all cleaning that is due in a log that no node runs. Raises `CorruptBlock`."""
    cleaner = Cleaner(store, retained)
    while cleaner.due_at < math.inf:
        cleaner.scan(0.0, 0)
        if cleaner.wants_write:
            writes = cleaner.step(0.0, 0)
            store.write(writes)
            cleaner.written(writes, retained)
    if cleaner.damage is not None:
        raise cleaner.damage


def drop_trimmed(store: StoredLog, retained: RetentionState) -> None:
    """Like `clean_all`, but only deletes the blocks that the log's own limits have passed."""
    cleaner = Cleaner(store, retained)
    while store.start().seq < min(retained.first_seq - 1, store.base().last_seq):
        store.write(cleaner.step(0.0, 0))
        if cleaner.damage is not None:
            raise cleaner.damage
