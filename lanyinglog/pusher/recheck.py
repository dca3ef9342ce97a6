"""A sender's second look at its jobs (`push.sending.rechecking`), with the reads that it needs."""

from __future__ import annotations

from collections.abc import Sequence

from lanyinglog.client.client import Client
from lanyinglog.push.notifications.send_jobs import SendJob
from lanyinglog.push.sending.rechecking import keys_to_recheck, rechecked
from lanyinglog.push.transaction import Changes
from lanyinglog.pusher.row_reads import read_rows


async def recheck(
    client: Client, jobs: Sequence[tuple[SendJob, Changes]], now: float, *, min_seq: int
) -> list[SendJob]:
    """Each of ``jobs`` with the targets that may still get it, perhaps none. Its `Changes` get the others' receipts.

    ``min_seq`` is that of the newest job, so that every registration before it is seen.
    """
    rows = await read_rows(client, keys_to_recheck([job for job, _ in jobs]), min_seq=min_seq)
    return [rechecked(job, rows, changes, now) for job, changes in jobs]
