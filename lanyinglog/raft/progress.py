"""The leader's view of one follower's replication progress: what it has acknowledged, and what is in flight.

A `Progress` lasts for one term of leadership. It only records: the guard and its flow control make all decisions. The
leader numbers its appends, and a follower's response names the append that it answers.

A follower is in one of three states:

| state | fields | what the leader sends |
|---|---|---|
| replicating | neither flag | entries, as soon as the leader has them |
| paused | ``paused`` | no entries, because the window is full, or the follower is throttled or rests (`flow_control`) |
| behind | ``behind`` and ``paused`` | a snapshot, because the entries that the follower needs are trimmed |

Invariants

1. ``acked`` never decreases. A follower that has lost its disk gets a new `Progress`.
2. ``in_flight_bytes`` is the sum of the bytes in ``in_flight``.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field

from lanyinglog.raft.messages import Append
from lanyinglog.raft.rate_limit import CatchUpLimiter

WINDOW_BYTES_MAX = 8 << 20
WINDOW_APPENDS_MAX = 16
"""The window is what may be in flight to one follower. Either of these two limits closes it."""
ACKS_KEPT = 4
"""A follower counts as slow only if `ACKS_KEPT` acknowledgements in a row were late."""


@dataclass(slots=True)
class Progress:
    limiter: CatchUpLimiter
    """`limiter` bounds the rate at which the follower gets entries while it is far behind."""
    acked: int = 0
    """`acked` is the last entry that the follower has reported to be on its disk."""
    in_flight: dict[int, tuple[int, int]] = field(default_factory=dict)
    """`in_flight` maps the number of each unanswered append with entries to its bytes and first entry, oldest first."""
    in_flight_bytes: int = 0
    rewound_at: int = 0
    """`rewound_at` is the number of the first append since `take_back`. Rejections of earlier appends are stale."""
    paused: bool = False
    """`paused` is true while the engine must send the follower no entries."""
    answered_at: float = 0.0
    """`answered_at` is when the follower last responded or, if later, when an append went into an empty window."""
    answered_number: int = 0
    """`answered_number` is the number of the newest append that the follower has accepted or rejected."""
    behind: bool = False
    """`behind` is true while the follower needs a snapshot. Appends then only probe whether it has installed one."""
    valid_from: int = 0
    """`valid_from` is the number of the first append since the follower lost its disk. Earlier responses are void."""
    commit_sent: int = 0
    """`commit_sent` is the commit index in the newest message to the follower."""
    watched: bool = True
    """`watched` is true if readers on the follower are waiting for the next commit."""
    watched_at: float = -math.inf
    """`watched_at` is when the follower last reported a waiting reader."""
    answer_s: float = math.inf
    """`answer_s` is how long the follower took for its last response to an append with entries."""
    rests_until: float = -math.inf
    """`rests_until` ends the time in which the follower gets no entries, because the other nodes form a majority."""
    timed_index: int = 0
    """`timed_index` is the one entry whose acknowledgement is being timed, or 0 if there is none."""
    timed_at: float = -math.inf
    """`timed_at` is when the entry `timed_index` was first sent."""
    acks_s: deque[float] = field(default_factory=lambda: deque([0.0], ACKS_KEPT))
    """`acks_s` has the seconds that the follower took to acknowledge the last `ACKS_KEPT` timed entries."""

    def sent(self, append: Append, size: int, now: float) -> None:
        """Records that ``append``, whose entries have ``size`` bytes, was sent to the follower."""
        if not self.in_flight:
            self.answered_at = now
        self.in_flight[append.number] = size, append.prev_index + 1
        self.in_flight_bytes += size
        self.commit_sent = append.commit
        if not self.timed_index:
            self.timed_index = append.prev_index + 1
            self.timed_at = now

    def answered(self, now: float, *, watched: bool) -> None:
        """Records any response to an append. Waiting readers on the follower end its rest."""
        if self.in_flight:
            self.answer_s = now - self.answered_at
        self.answered_at = now
        self.watched = watched
        if watched:
            self.watched_at = now
            self.rests_until = -math.inf

    def record_match(self, match: int, number: int) -> None:
        """Records that the follower has all entries up to ``match``, and has answered all appends up to ``number``."""
        if match > self.acked:
            self.acked = match
        if 0 < self.timed_index <= match:
            self.timed_index = 0
            self.acks_s.append(self.answered_at - self.timed_at)
        while self.in_flight:
            oldest = next(iter(self.in_flight))
            if oldest > number:
                break
            self.in_flight_bytes -= self.in_flight.pop(oldest)[0]

    def take_back(self, number: int) -> None:
        """Forgets the appends in flight, which will be resent. New appends begin with ``number``."""
        self.rewound_at = number
        self.in_flight.clear()
        self.in_flight_bytes = 0
