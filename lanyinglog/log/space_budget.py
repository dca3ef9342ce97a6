"""Keeps what a log has accepted, and not yet stored, within the room of its store (`store.reserve`). No I/O.

An accepted command must be written, and so must the checkpoint of the state that it changes. If either did not fit, no
later write could free space.
"""

from __future__ import annotations

from collections.abc import Callable

from lanyinglog.errors import Busy, StorageFull
from lanyinglog.log.applier import Applier
from lanyinglog.log.batcher import Batcher, Ticket
from lanyinglog.raft.journal import Journal
from lanyinglog.store.stored_log import StoredLog

SPACE_PER_STATE_BYTE = 6
"""Pages may be half empty, and are needed three times: for the state, for the base, and for a transaction's copy."""


class SpaceBudget:
    def __init__(self, store: StoredLog, applier: Applier, batcher: Batcher, journal: Journal) -> None:
        self._store, self._applier, self._batcher, self._journal = store, applier, batcher, journal
        # Running totals of the bytes of state that were admitted, and of those among them that a checkpoint has.
        self._admitted = self._checkpointed = self._checkpointing = 0
        self._mark: tuple[Ticket | None, int] = None, 0  # once this ticket is settled, so much has been applied

    def admit(self, entry_bytes: int, state_bytes: int) -> None:
        """Counts a command that adds these bytes to the log and to the state. Raises `StorageFull` if the command does
        not fit, and `Busy` if it may fit once the earlier ones are stored."""
        room, needed = self._store.room, entry_bytes + SPACE_PER_STATE_BYTE * state_bytes
        if needed > room.bytes or entry_bytes > room.contiguous_bytes:
            raise StorageFull("the leader's disk is too full for this write; reads continue")
        if needed + self.owed_bytes > room.bytes or entry_bytes + self._entry_bytes > room.contiguous_bytes:
            self._applier.checkpoint_soon()
            raise Busy("the leader's disk is almost full, and earlier writes are not stored yet")
        self._admitted += state_bytes

    def check_users_rows(self, more: int, held: Callable[[], int]) -> None:
        """Raises `StorageFull` or `Busy` unless a user who has ``held()`` bytes of rows may add ``more``.

        Shares count bytes. But what stops a log is pages, of which a row may take several times its size. So half of
        the store's headroom is for messages and backends, and the other half also for users who hold little.
        """
        half = self._store.room.headroom_bytes // 2
        free, needed = self._store.room.free_bytes - half, SPACE_PER_STATE_BYTE * more
        if free - self._owed_state_bytes >= max(needed, half) or not self._store.has_capacity():
            return  # a full store has its own refusal, which is the same for everybody
        if free < (needed := max(needed, min(half, needed + SPACE_PER_STATE_BYTE * (held() + more)))):
            raise StorageFull(
                "this user has its share of the store, which is almost full: delete rows, or shorten the retention"
            )
        if free - self._owed_state_bytes < needed:
            self._applier.checkpoint_soon()
            raise Busy("the space for users' rows is almost full, and earlier writes are not stored yet")

    @property
    def _entry_bytes(self) -> int:
        return self._batcher.waiting[1] + self._journal.unwritten_bytes

    @property
    def owed_bytes(self) -> int:
        """The space that the accepted commands will take. A follower knows only the rows that it has applied."""
        return self._entry_bytes + self._owed_state_bytes

    @property
    def _owed_state_bytes(self) -> int:
        state_bytes = max(self._admitted - self._checkpointed, self._applier.machine.table_changes.bytes)
        return SPACE_PER_STATE_BYTE * state_bytes

    @property
    def wants_checkpoint(self) -> bool:
        """Whether a later checkpoint might not fit, if the entries since the last one were all state."""
        added = self._applier.machine.end_bytes - self._applier.stored_end_bytes
        return SPACE_PER_STATE_BYTE * added > max(0, self._store.room.bytes)

    @property
    def fits_checkpoint_and_trim(self) -> bool:
        """Whether one write may have both. The reserve has the copied pages of only one."""
        return self._store.room.bytes >= self._store.room.copy_bytes

    def begin_write(self, *, checkpoint: bool) -> None:
        self._store.owed_bytes = self.owed_bytes
        if checkpoint:
            (ticket, admitted), newest = self._mark, self._batcher.newest_ticket
            if newest is None or ticket is None or ticket.result is not None:
                self._checkpointing = self._admitted if newest is None else admitted
                self._mark = newest, self._admitted

    def end_write(self) -> None:
        self._checkpointed = self._checkpointing
