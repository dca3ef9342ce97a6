"""Refuses a start beyond the end of the log, for every protocol.

A reader can only have such a seq from another history of the log, usually from before a restore. If it waited for that
seq, it would skip the messages before it. A node or an edge may lag, so only the leader's end of the log counts.
"""

from __future__ import annotations

from lanyinglog.errors import Rewound
from lanyinglog.log.interfaces import ReadableLog


def may_be_beyond_end(reader: ReadableLog, start_seq: int) -> bool:
    """Whether the leader must be asked about a start at ``start_seq``. The seq after the newest is a valid start."""
    return start_seq > reader.last_seq + 1


def check_start(reader: ReadableLog, start_seq: int, leaders_seq: int) -> None:
    """Raises `Rewound` if ``start_seq`` is beyond the end of the log, whose newest seq is ``leaders_seq``."""
    if start_seq <= leaders_seq + 1:
        return
    # The seq may be from any era, so only what all eras share is certain. Without a restore, it is from another log.
    shared = 0
    if len(reader.lineage) > 1:
        shared = min(reader.lineage[1].first_seq - 1, leaders_seq)
    error = Rewound(
        f"the start {start_seq} is beyond the end of the log, whose newest seq is {leaders_seq}: the log was restored"
        f" or recreated, or that seq is from another log. To miss no message, start at {shared + 1}",
        hint=str(shared),
    )
    error.seen, error.shared = start_seq - 1, shared
    raise error
