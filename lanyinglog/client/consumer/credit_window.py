"""How far a node may send ahead of a subscriber (P8), and when the subscriber grants more. No I/O.

All that a subscription has credit for may end up in the client's memory, and on the link in front of the messages of
other subscriptions. So the window starts small, and approaches the lower of two sizes:

1. What the subscriber consumes in `BUFFER_S` and `BUFFER_ROUND_TRIPS`, but at least `BUFFER_BYTES_MIN`.
2. What a shared connection carries for it in `QUEUE_S` and `QUEUE_ROUND_TRIPS`. Together, the replays of a connection
   therefore queue about that much time in front of a live message. Only the time in which frames were arriving counts,
   because a node that is slow to answer needs a larger window, not a smaller one.

A node sends a whole run while any credit is left, so a message that is larger than the window passes too.
"""

from __future__ import annotations

from lanyinglog.format.batch import MESSAGES_MAX
from lanyinglog.wire.requests import Credit

WINDOW_BYTES_MIN = 32 << 10
WINDOW_BYTES_MAX = 4 << 20
WINDOW_MESSAGES = 16 * MESSAGES_MAX
"""A subscription's credit in messages. It is fixed, because the node derives a subscriber's lag from it."""
BUFFER_BYTES_MIN = 512 << 10
"""The least that rule 1 allows, which is two full lists. A subscriber that pays for each list, as with a commit, would
get slower with a smaller window."""
BUFFER_S = 0.25
BUFFER_ROUND_TRIPS = 8
QUEUE_S = 0.02
QUEUE_ROUND_TRIPS = 2
"""The round trips of data that rule 2 allows. Credit goes back when half of the window is spent, and the other half
must last for a round trip."""
GROWTH = 3
"""A consumed byte adds at most this many to the window, which so outgrows TCP's slow start."""
CREDIT_S = 5.0
"""A subscriber that keeps up returns credit at least this often, which lets the node identify slow ones."""


class CreditWindow:
    """The credit of one subscription on one connection. It begins with `WINDOW_MESSAGES` and `WINDOW_BYTES_MIN`.

    ``busy_s`` is a clock that runs only while the connection is shared and a frame is arriving.
    """

    def __init__(self, *, now: float, busy_s: float) -> None:
        self.granted_at = now
        self._busy_s_at_grant = busy_s
        self._window_bytes = WINDOW_BYTES_MIN
        self._unspent_bytes = WINDOW_BYTES_MIN  # below 0 after a large run, and above a window that has shrunk
        self._spent_bytes = 0  # since the last grant
        self._spent_messages = 0

    def spend(self, *, messages: int, size: int) -> None:
        self._spent_messages += messages
        self._spent_bytes += size
        self._unspent_bytes -= size

    def is_due(self, now: float) -> bool:
        if 2 * self._spent_bytes >= self._window_bytes or 2 * self._spent_messages >= WINDOW_MESSAGES:
            return True
        return self._spent_messages > 0 and now >= self.granted_at + CREDIT_S

    def grant(self, *, now: float, busy_s: float, round_trip_s: float) -> Credit:
        """Resizes the window, and returns the credit that fills it. The subscriber has consumed all that was spent."""
        buffer_periods = (now - self.granted_at) / (BUFFER_S + BUFFER_ROUND_TRIPS * round_trip_s)
        buffer_periods = min(buffer_periods, self._spent_bytes / BUFFER_BYTES_MIN)
        queue_periods = (busy_s - self._busy_s_at_grant) / (QUEUE_S + QUEUE_ROUND_TRIPS * round_trip_s)
        self._resize(max(buffer_periods, queue_periods))
        credit = Credit(self._spent_messages, max(0, self._window_bytes - self._unspent_bytes))
        self._unspent_bytes += credit.credit_bytes
        self._spent_bytes = 0
        self._spent_messages = 0
        self.granted_at = now
        self._busy_s_at_grant = busy_s
        return credit

    def _resize(self, periods: float) -> None:
        """Moves the window towards the bytes spent per period, given a sample that lasted ``periods``.

        The window is a moving average, in which a longer sample has more weight.
        """
        average = (self._window_bytes + GROWTH * self._spent_bytes) / (1 + GROWTH * periods)
        self._window_bytes = min(max(int(average), WINDOW_BYTES_MIN), WINDOW_BYTES_MAX)
