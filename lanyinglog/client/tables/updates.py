"""Retries a read and a conditional write of one row, so that many writers are about as fast as one.

Of all who have read a row, only one can write it. So the updates of a row take turns within a client, and only the
first of each client competes. After a conflict it pauses, and keeps its turn. The pauses follow the contention: they
double with each conflict, halve with each success, and are measured in attempts, which take longer under load.

Turns only save work. The condition alone makes an update right, so one that gets no turn in time still has an attempt.
If a long queue timed out, all of it would compete at once, and nearly all would fail. So the client's default timeout
starts again whenever the queue moves. Only a timeout that the call itself names is a fixed deadline.

After a conflict, the leader holds the row's increments for the next attempt (`log.conditions.turns`). In the client's
own order of batches, that attempt would come behind its own increments, and lose again. So it overtakes them. All that
was sent before the update began is stored by then, because the first attempt has kept the order.
"""

from __future__ import annotations

import math
import random
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum
from typing import TypeVar

import anyio

from lanyinglog.errors import BadRequest, Conflict
from lanyinglog.format.conditions import Condition, Requirement
from lanyinglog.format.increments import Increment
from lanyinglog.format.tables import Row

PAUSE_ATTEMPTS_MIN, PAUSE_ATTEMPTS_MAX = 2, 64
PAUSE_S_MAX = 1.0
FIRST_PAUSE_S_MAX = 0.1
"""After a first conflict. Even a slow next attempt then comes while the leader holds the row's increments."""
ATTEMPT_S_MIN = 0.001
STREAK_MAX = 16
"""After this many writes in a row a client pauses too. Otherwise one further from the leader would never win."""

T = TypeVar("T")
_enclosing_update: ContextVar[RowUpdate | None] = ContextVar("enclosing_update", default=None)


class Deletion(Enum):
    """The type of `DELETE`."""

    DELETE = "delete"


DELETE = Deletion.DELETE
"""What the function of `Table.update` returns to delete the row."""


def check_not_updating(table: str, key: str) -> None:
    """Raises `BadRequest` if a put of this row comes from the function of an update of the same row, because it would
    bypass the update's condition. Call it in the caller's own task or thread.
    """
    update = _enclosing_update.get()
    if update is not None and update.is_running and update.row == (table, key):
        raise BadRequest(
            f"the function of an update or transact may not put its own row of {table}, which could overwrite another"
            " writer's value: return the value from update, or use batch.put in transact"
        )


class RowTurns:
    """A client's updates of one row, oldest first, and what they have learnt of its contention."""

    def __init__(self) -> None:
        self.waiting: OrderedDict[RowUpdate, anyio.Event] = OrderedDict()
        self.resume_at = 0.0
        self.is_incremented = False
        """Whether this client has sent an increment of the row while these updates ran."""
        self.moved_at = -math.inf
        """When the last update that has left the head of the queue in time began its final attempt."""
        self._pause_attempts, self._streak = PAUSE_ATTEMPTS_MIN, 0

    def note_attempt(self, began: float, now: float, *, has_won: bool) -> None:
        attempt_s = max(ATTEMPT_S_MIN, now - began)
        if has_won:
            self._streak += 1
            self._pause_attempts = max(PAUSE_ATTEMPTS_MIN, self._pause_attempts // 2)
            if self._streak % STREAK_MAX == 0:
                self.resume_at = now + min(PAUSE_S_MAX, PAUSE_ATTEMPTS_MIN * attempt_s)
        else:
            self._streak = 0
            pause_s_max = PAUSE_S_MAX
            if self._pause_attempts == PAUSE_ATTEMPTS_MIN:
                pause_s_max = FIRST_PAUSE_S_MAX
            self._pause_attempts = min(PAUSE_ATTEMPTS_MAX, 2 * self._pause_attempts)
            self.resume_at = now + random.uniform(0, min(pause_s_max, self._pause_attempts * attempt_s))


TurnsByRow = dict[tuple[str, str], RowTurns]
"""By table and key. A row is in it only while a call updates it."""


def note_increments(all_turns: TurnsByRow, required: Iterable[Requirement]) -> None:
    for increment in required:
        if isinstance(increment, Increment) and (increment.subject, increment.key) in all_turns:
            all_turns[increment.subject, increment.key].is_incremented = True


class RowUpdate:
    """The attempts of one update of a row: within `running`, alternate `read` and `write` until that has a result."""

    def __init__(
        self,
        all_turns: TurnsByRow,
        row: tuple[str, str],
        get: Callable[[], Awaitable[Row | None]],
        timeout: float,
        *,
        is_fixed: bool,
    ) -> None:
        self._all_turns, self.row, self._get = all_turns, row, get
        self.is_running = False
        """False again after `running`, for a task that the caller's function has started and that outlives it."""
        self.timeout, self._is_fixed = timeout, is_fixed
        self._began = self._called_at = anyio.current_time()
        self._turns = RowTurns()  # until it joins the shared ones
        self._wants_turn = False
        self._failed: Condition | None = None

    @property
    def overtakes(self) -> bool:
        """Whether the next write must pass the client's other batches."""
        return self._failed is not None and self._turns.is_incremented

    @property
    def _deadline(self) -> float:
        if self._is_fixed:
            return self.timeout + self._called_at
        return self.timeout + max(self._called_at, self._turns.moved_at)

    @contextmanager
    def running(self, in_loop: Callable[[Callable[[], None]], None] = lambda call: call()) -> Iterator[None]:
        """Marks the row as being updated for the block, and gives up the update's turn at its end.

        Enter it where the caller's function runs. An update by that function takes no turn: it could deadlock.
        """
        self._wants_turn = _enclosing_update.get() is None
        self.is_running = True
        token = _enclosing_update.set(self)
        try:
            yield
        finally:
            self.is_running = False
            in_loop(self._leave)
            _enclosing_update.reset(token)

    async def read(self) -> Row | None:
        if self._wants_turn:
            self._wants_turn, self._turns = False, self._all_turns.setdefault(self.row, self._turns)
            turn = self._turns.waiting[self] = anyio.Event()
            if len(self._turns.waiting) == 1:
                turn.set()
            while not turn.is_set() and anyio.current_time() < self._deadline:
                with anyio.CancelScope(deadline=self._deadline):
                    await turn.wait()
        resume_at = min(self._turns.resume_at, self._deadline)
        if resume_at > anyio.current_time():
            await anyio.sleep_until(resume_at)
        self._began = anyio.current_time()
        return await self._get()

    async def write(self, store: Callable[[], Awaitable[T]]) -> T | None:
        """Calls ``store``, whose first condition is on the row, and returns its result, or None if the update has to
        start again.
        """
        try:
            result = await store()
        except Conflict as conflict:
            is_repeated = conflict.position > 0 and conflict.condition == self._failed  # so reading again did not help
            if is_repeated or anyio.current_time() >= self._deadline:
                raise
            failed_before, self._failed, result = self._failed, conflict.condition, None
            if conflict.position > 0 and failed_before is None:
                return None  # the caller's own condition, such as one for each customer, is no sign of contention
        self._turns.note_attempt(self._began, anyio.current_time(), has_won=result is not None)
        return result

    def _leave(self) -> None:
        self._wants_turn = False  # an interrupted thread may leave before `read` has run
        waiting = self._turns.waiting
        turn = waiting.pop(self, None)
        if turn is None:
            return
        if turn.is_set() and self._began < self._deadline:  # this may run outside a task, where anyio has no clock
            self._turns.moved_at = max(self._turns.moved_at, self._began)
        if waiting:
            next(iter(waiting.values())).set()
        else:
            del self._all_turns[self.row]
