"""Flow control for replication: bounds what is in flight to each follower, and throttles followers that catch up.

The engine sends as much as it can until it is paused (`Engine.pause`).

| name | audit number, or why |
|---|---|
| `_window_is_full` | 21: the bytes and appends in flight to a follower are bounded |
| `_must_wait` | a follower that is far behind gets entries at a limited rate (`rate_limit`) |
| `_begin_rest` | during a burst of small entries, a follower that the quorum does not need gets them in batches |

The last is called a *rest*. A small entry costs a follower one sync, and ten together cost hardly more. So a resting
follower saves CPU and disk time, and the leader has fewer responses to read. To Raft, a rest is a delayed message.

``followers`` belong to one term of leadership, and are reset with each (`of`). There is no clock and no I/O.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Sequence

from lanyinglog.raft.engine import Engine
from lanyinglog.raft.journal import Journal
from lanyinglog.raft.messages import Append
from lanyinglog.raft.progress import WINDOW_APPENDS_MAX, WINDOW_BYTES_MAX, Progress
from lanyinglog.raft.rate_limit import CatchUpLimiter

REST_S = 0.008
"""How long a follower rests. If one of the others fails meanwhile, a commit is delayed by this much."""
REST_BYTES_MAX = 4 << 10
"""A larger entry ends a rest: its cost is in its bytes, which batching does not reduce."""
QUICK_S = 0.002
"""A leader relies only on followers that respond within this time, so it never waits for a distant one."""
WATCHED_S = 0.1
"""A follower stays *watched* (it has waiting subscribers) this long, since none waits while they are being served."""


class FlowControl:
    """Pauses and resumes replication to each follower. ``catch_up_bytes_s`` is the rate for one that is far behind."""

    def __init__(self, *, journal: Journal, catch_up_bytes_s: float) -> None:
        self.engine: Engine  # set by the guard
        self.followers: dict[str, Progress] = {}
        self.paced_until = math.inf
        """When `resume_paced` next has something to do."""
        self._journal = journal
        self._catch_up_bytes_s = catch_up_bytes_s
        self._peers: tuple[str, ...] = ()
        self._voters: tuple[str, ...] = ()  # without this node
        self._term = 0
        self._grew_at = -math.inf
        self._rest_ends = -math.inf

    def set_peers(self, peers: Iterable[str], voters: Container[str]) -> None:
        self._peers = tuple(peers)
        self._voters = tuple(peer for peer in self._peers if peer in voters)
        self.followers = {peer: self.followers.get(peer) or self._new() for peer in self._peers}

    def _new(self) -> Progress:
        return Progress(CatchUpLimiter(self._catch_up_bytes_s))

    def present(self) -> dict[str, Progress]:
        """The states of all followers in this node's term as leader."""
        if self._term != self.engine.term:
            self._term = self.engine.term
            self.release()
            self.followers = {peer: self._new() for peer in self._peers}
        return self.followers

    def of(self, name: str) -> Progress:
        return self.followers[name] if self._term == self.engine.term else self.present()[name]

    def forget(self, name: str, number: int) -> Progress:
        """Resets the progress of ``name``, which has nothing. Responses to appends below ``number`` are stale."""
        paused = self.of(name).paused
        follower = self.followers[name] = self._new()
        follower.rewound_at = follower.valid_from = number
        follower.paused = paused
        return follower

    def sent(self, to: Sequence[str], append: Append, now: float) -> None:
        """Records that ``append`` is in flight, and pauses the followers that have reached a limit."""
        followers, size = self.present(), append.bytes
        for name in to:
            follower = followers[name]
            follower.sent(append, size, now)
            if self._is_far_behind(follower):
                follower.limiter.spend(size, now, entries=len(append.entries))
            elif not self._window_is_full(follower):
                continue
            if self._must_wait(follower, now):
                follower.paused = True
                self.engine.pause(name)

    def open(self, name: str, now: float) -> None:
        """Resumes replication to ``name`` if it is paused and no limit applies any more."""
        follower = self.of(name)
        if follower.paused and not follower.behind and not self._must_wait(follower, now):
            follower.paused = False
            self.engine.resume(name)
            self.engine.send_soon()

    def watch(self, name: str, now: float) -> None:
        """Notes that ``name`` waits for the next commit, before its next response says so, and ends its rest."""
        follower = self.of(name)
        follower.watched, follower.watched_at, follower.rests_until = True, now, -math.inf
        self.open(name, now)

    def resume_paced(self, now: float) -> None:
        """Resumes the followers whose throttling or rest has ended."""
        if now >= self.paced_until:
            self.paced_until = math.inf
            for name in self.followers:
                self.open(name, now)

    def grows(self, size: int, now: float) -> None:
        """Notes that the log is about to get an entry of ``size`` bytes, and decides who rests meanwhile."""
        if now < self._rest_ends:
            if size > REST_BYTES_MAX:
                self._end_rest(now)
        elif size <= REST_BYTES_MAX and now - self._grew_at < REST_S:
            self._begin_rest(now)
        self._grew_at = now
        for follower in self.followers.values():
            if self._is_far_behind(follower):
                follower.limiter.grew(size)

    def _begin_rest(self, now: float) -> None:
        """Pauses the voters that a fast quorum does not need. Watched followers are preferred for the quorum, because
        they get each entry at once anyway.
        """
        followers, needed = self.present(), (len(self._voters) + 1) // 2
        quick = [name for name in self._voters if self._is_quick(followers[name])]
        if len(quick) < needed:
            return
        free = [name for name in self._voters if self._may_rest(name, now)]
        relied_on = sorted(quick, key=lambda name: (name in free, followers[name].answer_s))[:needed]
        for name in free:
            if name not in relied_on:
                followers[name].paused = True
                followers[name].rests_until = self._rest_ends = now + REST_S
                self.paced_until = min(self.paced_until, self._rest_ends)
                self.engine.pause(name)

    def _is_quick(self, follower: Progress) -> bool:
        return follower.acked == self._journal.last_index and follower.answer_s <= QUICK_S and not follower.paused

    def _may_rest(self, name: str, now: float) -> bool:
        """Whether ``name`` has no waiting subscribers and was sent all entries, so one rest never extends another."""
        follower = self.followers[name]
        is_watched = now - follower.watched_at < WATCHED_S
        return not (is_watched or follower.paused) and self.engine.next_index(name) > self._journal.last_index

    def _end_rest(self, now: float) -> None:
        self._rest_ends = -math.inf
        for name, follower in self.present().items():
            follower.rests_until = -math.inf
            self.open(name, now)

    def release(self) -> None:
        """Ends all pauses when leadership ends or begins, because a paused peer would count as unreachable."""
        self.paced_until = math.inf
        for name, follower in self.followers.items():
            if follower.paused:
                follower.paused = False
                self.engine.resume(name)
        self.followers = {}

    def _is_far_behind(self, follower: Progress) -> bool:
        return self._journal.last_index - follower.acked > WINDOW_APPENDS_MAX

    def _window_is_full(self, follower: Progress) -> bool:
        return len(follower.in_flight) >= WINDOW_APPENDS_MAX or follower.in_flight_bytes >= WINDOW_BYTES_MAX

    def _must_wait(self, follower: Progress, now: float) -> bool:
        """Whether a follower must stay paused. For the rate limit or a rest, this also updates `paced_until`."""
        if self._window_is_full(follower):
            return True
        ready_at = max(follower.limiter.ready_at(now) if self._is_far_behind(follower) else now, follower.rests_until)
        if ready_at > now:
            self.paced_until = min(self.paced_until, ready_at)
        return ready_at > now
