"""Decides when new connections and requests start, and refuses those that can't start in time.

Work that has begun comes first. The queue's task starts `STARTS_PER_ROUND` in one step, and then waits behind the tasks
of that work, because it is of their class (`loop_budget`). So the work in progress stays small, and the excess waits
here, where it has cost almost nothing. Work that waits for a client, a disk or another node is not runnable, and does
not count.

Source addresses take turns, and each is served in order of arrival. That suits callers who wait. But if callers time
out, the oldest is always about to leave, and all work would be in vain. So when several have left, the queue *sheds
load* for a while: it serves an address's newest, and refuses those that have waited half as long as the ones who left.
Refusals do not prolong that, so it ends with its cause.
"""

from __future__ import annotations

import math
import sys
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass

import trio

from lanyinglog.net.by_address import ByAddress
from lanyinglog.net.loop_budget import cpu_s, in_class, is_spent
from lanyinglog.net.sockets import Socket, has_closed

STARTS_PER_ROUND = 8
ROUND_S = 0.03
"""A port with a higher ``starts_max`` starts as much in a round as it has lately got through in this CPU time."""
FULL_RETRY_S = 0.01
WAITING_MAX = 1_024
WAIT_S_MAX = 60.0
WAIT_S_MIN = 0.25
"""Nobody is refused sooner, unless the queue is full. Some clients close their side as soon as they have sent."""
LEFT_MIN, SHEDDING_S = 8, 5.0
"""When so many callers have left within so long, the queue sheds load for as long."""
REFUSALS_MIN, REFUSING_S = 100, 0.5
"""So many refusals within so long take a noticeable part of the time."""
OPERATORS = "operators"
"""In place of a source address: each round begins with one of these."""


@dataclass(slots=True, eq=False)
class _Arrival:
    socket: Socket
    decide: Callable[[bool], None]
    at: float


class AdmissionQueue:
    """The queue of one port, whose work runs in tasks called ``name``. The caller runs `run`.

    Beyond ``waiting_max``, the address with the most loses its oldest. A round starts only one while ``is_behind``
    says that admitted work is waiting somewhere else, and no round begins while that ``is_full``. ``files_max``
    returns how many file descriptors the queue may hold at present, and lowers ``waiting_max`` to that.
    """

    def __init__(
        self,
        name: str,
        *,
        waiting_max: int = WAITING_MAX,
        wait_s_max: float = WAIT_S_MAX,
        is_behind: Callable[[], bool] = lambda: False,
        is_full: Callable[[], bool] = lambda: False,
        files_max: Callable[[], int] = lambda: sys.maxsize,
        on_refused: Callable[[], None] = lambda: None,
    ) -> None:
        self.name = name
        self.starts_max = STARTS_PER_ROUND
        self._round_size, self._round_began = STARTS_PER_ROUND, -math.inf
        self._waiting_max, self._wait_s_max = waiting_max, wait_s_max
        self._files_max = files_max
        self._is_behind, self._is_full, self._on_refused = is_behind, is_full, on_refused
        self._waiting: ByAddress[_Arrival] = ByAddress()
        self._rotation: OrderedDict[str, None] = OrderedDict()  # the addresses that wait, in serving order
        self._starts = STARTS_PER_ROUND  # that are left of this round
        self._round_ended = trio.lowlevel.ParkingLot()
        self._left = deque[tuple[float, float]](maxlen=LEFT_MIN)  # when, and after how long
        self._sheds_until, self._shedding_wait_s = -math.inf, wait_s_max
        self._refused_at = deque([-math.inf], maxlen=REFUSALS_MIN)

    @property
    def is_refusing_many(self) -> bool:
        return trio.current_time() - self._refused_at[0] < REFUSING_S

    def __len__(self) -> int:
        return len(self._waiting)

    def submit(self, source: str, socket: Socket, decide: Callable[[bool], None]) -> None:
        """Queues new work from ``source``, and calls ``decide`` once, now or later, with whether it may start.
        ``decide`` must not raise.
        """
        if self._starts and not self._rotation:
            self._starts -= 1
            if not self._starts:
                self._round_ended.unpark()
            decide(True)
            return
        self._waiting.add(source, _Arrival(socket, decide, trio.current_time()))
        self._rotation.setdefault(source)
        while len(self._waiting) > min(self._waiting_max, self._files_max()):
            self._refuse_oldest(self._waiting.busiest())

    async def wait(self, source: str, socket: Socket) -> bool:
        """Queues new work from ``source``, waits for its turn, and returns whether it may start."""
        verdicts, decided = list[bool](), trio.Event()

        def decide(may_start: bool) -> None:
            verdicts.append(may_start)
            decided.set()

        self.submit(source, socket, decide)
        if not verdicts:
            await decided.wait()
        return verdicts[0]

    async def run(self) -> None:
        """Serves the queue until cancelled, and then refuses the rest."""
        try:
            with in_class(self.name):
                while True:
                    while self._is_full():  # noqa: ASYNC110
                        await trio.sleep(FULL_RETRY_S)
                    self._serve_round(trio.current_time())
                    if self._starts and not self._rotation:
                        await self._round_ended.park()
                    else:
                        await trio.lowlevel.checkpoint()
        finally:
            self._starts = self._waiting_max = 0
            while self._rotation:
                self._refuse_oldest(next(iter(self._rotation)))

    def _serve_round(self, now: float) -> None:
        size = self._next_size(now)
        self._starts, self._round_size, self._round_began = size, size, cpu_s()
        if OPERATORS in self._rotation:
            self._serve(OPERATORS, now)
        while self._starts and self._rotation:
            if has_started := self._serve(next(iter(self._rotation)), now):
                self._starts -= 1
            if not (has_started and self._starts % STARTS_PER_ROUND) and is_spent():
                return

    def _next_size(self, now: float) -> int:
        if self._is_behind():
            return 1
        if now < self._sheds_until or len(self._waiting) > 2 * self.starts_max:
            return STARTS_PER_ROUND  # in an overload, more work in progress would only make each finish too late
        rate = (self._round_size - self._starts) / max(cpu_s() - self._round_began, 1e-6)
        return max(STARTS_PER_ROUND, min(int(rate * ROUND_S), self.starts_max))

    def _serve(self, source: str, now: float) -> bool:
        """Gives ``source`` its turn. Returns whether something has started."""
        self._rotation.move_to_end(source)
        waiting = self._waiting.of(source)
        while waiting and self._is_too_late(next(iter(waiting)), now):
            self._refuse_oldest(source)
            if is_spent():
                break
        arrival = next(reversed(waiting) if now < self._sheds_until else iter(waiting), None)
        if arrival is None or self._is_too_late(arrival, now):
            return False
        self._remove(source, arrival)
        arrival.decide(True)
        return True

    def _is_too_late(self, arrival: _Arrival, now: float) -> bool:
        waited_s = now - arrival.at
        if waited_s < WAIT_S_MIN:
            return False
        if waited_s > (self._shedding_wait_s if now < self._sheds_until else self._wait_s_max):
            return True
        if not has_closed(arrival.socket):
            return False
        self._left.append((now, waited_s))
        if len(self._left) == LEFT_MIN and now - self._left[0][0] < SHEDDING_S:
            self._sheds_until, self._shedding_wait_s = now + SHEDDING_S, min(after_s for _, after_s in self._left) / 2
        return True

    def _refuse_oldest(self, source: str) -> None:
        arrival = next(iter(self._waiting.of(source)))
        self._remove(source, arrival)
        self._on_refused()
        self._refused_at.append(trio.current_time())
        arrival.decide(False)

    def _remove(self, source: str, arrival: _Arrival) -> None:
        self._waiting.discard(source, arrival)
        if not self._waiting.of(source):
            del self._rotation[source]
