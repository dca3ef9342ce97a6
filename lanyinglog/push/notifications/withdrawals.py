"""What a withdrawal leaves behind, and how it finds the timers that hold its notification.

A notification that is on its way to a device is a message in some queue, or the row of a timer.

1. The planner puts a row of `WITHDRAWN_TABLE` for each withdrawal. Every stage reads it, and drops the notification.
   A list in the user's index would need a bound, and so would let some of a flood of withdrawn notifications through.
2. The user's index lists each timer that holds the text for more than `SOON_S`. A withdrawal has the clock fire those
   at once, so that their stage drops the notification and writes its receipts.
3. Only the planner writes the index, so the limiter and the senders tell it of their timers. If the withdrawal has come
   first, the planner has such a timer fired when it learns of it.
"""

from __future__ import annotations

from lanyinglog.format.notifications import WAKE_AFTER_S, created_at
from lanyinglog.push.names import WITHDRAWN_TABLE, withdrawn_key
from lanyinglog.push.notifications.commands import CommandType, command
from lanyinglog.push.notifications.inbox import INBOX_AGE_S_MAX
from lanyinglog.push.timers import set_timer
from lanyinglog.push.transaction import Changes, deletion

SOON_S = WAKE_AFTER_S
"""A timer that is due within this time is not listed, so that the default wait and the first retries cost nothing."""


def put_withdrawn(changes: Changes, user: str, id: str) -> None:
    """Puts the row which says that ``id`` is withdrawn from ``user``, and sets a timer that deletes it after the
    longest TTL has ended.
    """
    key = withdrawn_key(user, id)
    changes.put(WITHDRAWN_TABLE, key, {})
    set_timer(changes, created_at(id) + INBOX_AGE_S_MAX, deletion(WITHDRAWN_TABLE, key))


def report_timer(changes: Changes, user: str, id: str, key: str, *, wait_s: float) -> None:
    """Tells the planner that the timer ``key``, which is due in ``wait_s``, holds the notification ``id``."""
    if wait_s > SOON_S:
        changes.add(command(CommandType.TIMER, user, id=id, key=key))
