"""Counts the silent connections that a client has replaced in a row, to tell when replacing is futile. No I/O.

`liveness` replaces a silent connection once a spare one has answered. But a server may greet at once and yet answer
late: under backpressure, or as an edge behind a slow link. Each replacement then only resends its writes.

| state | count | if a connection is silent, and its own server answers on the spare, the client |
|---|---|---|
| occasional | 0 to 2 | continues on the spare |
| frequent | 3 | has given that server a head start, to learn whether it is only late |
| futile | 4 and more | keeps the connection, and dials again until another node answers first |

| event | the count |
|---|---|
| that server, or any edge, answers on a spare | grows by 1, but only once for connections that were open together |
| the same, over `APART_S` after the last time | starts again at 1 |
| a replacement has lasted, and gets a write acknowledged | is 0 |
| a silent connection to an edge is given up | is 0 |
| a late edge, one of several, answers while replacing is futile | allows `EDGE_MOVES` more, once in `EDGE_KEPT_S` |

``web/sdk/network/replacements.ts`` is the port to JavaScript.
"""

from __future__ import annotations

import math
from collections.abc import Callable

REPLACEMENTS_MAX = 3
APART_S = 8.0
"""A connection that needs no spare for this long has been a good one."""
EDGE_KEPT_S = 20.0
"""How long a client stays with a late edge before it tries the others again."""
EDGE_MOVES = 2
"""How many connections may then move. With a single move, only the first of several busy ones would leave."""


class Replacements:
    """Counts the silent connections that one client has replaced in a row.

    ``now`` returns monotonic seconds, and each ``queue_s`` is `Link.queue_s`.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._count = 0
        self._counted_at = -math.inf  # when the count last grew
        self._spare_at = -math.inf  # when a spare last answered
        self._others_tried_at = -math.inf  # when the client was last allowed to leave a late edge

    @property
    def are_futile(self) -> bool:
        """Whether new connections have lately fallen silent like those that they replaced."""
        return self._count > REPLACEMENTS_MAX

    def are_frequent(self, queue_s: float) -> bool:
        """Whether replacements would be futile after one more spare of a silent connection's server."""
        return self._count >= REPLACEMENTS_MAX and self._has_recent_spare(queue_s)

    def note_spare(self, opened_at: float, queue_s: float) -> None:
        """Counts a connection, opened at ``opened_at``, that is silent although its server has answered on a spare."""
        if not self._has_recent_spare(queue_s):
            self._count = 0
        if opened_at >= self._counted_at or not self._count:  # one change of network ends many connections
            self._count += 1
            self._counted_at = self._now()
        self._spare_at = self._now()

    def note_late_edge(self) -> None:
        """Allows `EDGE_MOVES` more replacements, once in each `EDGE_KEPT_S`, because other edges may have recovered."""
        now = self._now()
        if now - self._others_tried_at > EDGE_KEPT_S:
            self._others_tried_at = now
            self._count = REPLACEMENTS_MAX - EDGE_MOVES
            self._counted_at = -math.inf

    def reset(self) -> None:
        """Sets the count to 0, because a replacement has helped, or keeping a silent connection has not."""
        self._count = 0

    def _has_recent_spare(self, queue_s: float) -> bool:
        return self._now() - self._spare_at <= APART_S + queue_s
