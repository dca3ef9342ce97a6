"""Finds the messages in a delivery that a pusher of an earlier release must not get (`push.older_pushers`)."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.format.batch import decode_run
from lanyinglog.format.groups import is_current_worker
from lanyinglog.groups.delivery.member import Member
from lanyinglog.log.interfaces import ReadableTables
from lanyinglog.push.older_pushers import is_new_message, is_new_row, reads_notifications, row_used_by
from lanyinglog.wire.groups import AckKind, AckRange, DeliveredRun

RETRY_MS = 5_000
"""How often such a message is offered again. A new pusher gets it this long after it has started, at the latest."""


def is_older_pusher(group: str, member: Member) -> bool:
    return reads_notifications(group) and not is_current_worker(member.id)


async def acks_to_withhold(runs: Sequence[DeliveredRun], tables: ReadableTables) -> list[AckRange]:
    """Returns the acks that take ``runs`` back from an older pusher, or an empty list if it may get them all.

    The acks put off the new messages, and release all others. Those are then delivered again at once, except those that
    follow a new one with the same key.
    """
    acks = []
    for run in runs:
        seqs = (seq for start, stop in run.ranges for seq in range(start, stop))
        for seq, message in zip(seqs, decode_run(run.run, first_seq=0, timestamp=0), strict=True):
            if await _is_new(message.topic, message.payload, tables):
                acks.append(AckRange(AckKind.FAIL, seq, seq + 1, RETRY_MS, "it needs a newer pusher"))
            else:
                acks.append(AckRange(AckKind.RELEASE, seq, seq + 1))
    return acks if any(ack.kind is AckKind.FAIL for ack in acks) else []


async def _is_new(topic: str, payload: bytes, tables: ReadableTables) -> bool:
    if is_new_message(topic, payload):
        return True
    if (used := row_used_by(topic, payload)) is None:
        return False
    table, key = used
    return any(is_new_row(table, row.value) for row in (await tables.get(table, [key.encode()])).rows)
