"""One matcher of the workload `matcher`. It works as in docs/record.md, and has some transactions of several jobs.

It takes a JSON plan as its argument, and runs until it is killed.
"""

from __future__ import annotations

import json
import math
import os
import random
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any

import trio

ROOT = Path(__file__).resolve().parent.parent
sys.path[:0] = [str(ROOT), str(ROOT.parent)]

import lanyinglog  # noqa: E402
from suite.client_process import connect_through  # noqa: E402
from suite.message_ids import identify  # noqa: E402
from suite.order_book import GROUP, RESULT, SNAPSHOT, TABLE, TOPIC, Book  # noqa: E402
from suite.sandbox import end_with_parent  # noqa: E402

OPTIONS: dict[str, Any] = {"mode": "exclusive", "max_deliver": 0, "ack_timeout": 3, "backoff": [0.1]}
"""The ack timeout is shorter than most freezes, so that the standby takes over."""
BATCH_SIZES = (1, 1, 50)
SNAPSHOTS = 0.05
"""The share of transactions with a snapshot."""


def enter(book: Book, order: lanyinglog.Message | lanyinglog.Job) -> list[list[int]]:
    identity = identify(order.topic, order.payload)
    assert identity is not None, f"{order!r} was never sent like that"
    return book.match(order.seq, identity)


async def book_before(client: lanyinglog.Client, seq: int) -> Book:
    """Rebuilds the book from the snapshot and the orders that follow it."""
    row = await client.table(TABLE).get(SNAPSHOT)
    book = Book()
    if row is not None and row.json()["seq"] < seq:
        book = Book(**row.json())
    async with client.subscribe(TOPIC, start=book.seq + 1, until=seq - 1) as orders:
        async for order in orders:
            enter(book, order)
    return book


async def run(plan: dict[str, Any]) -> None:
    """Matches orders, and touches the file ``commits`` after each commit."""
    book, commits = Book(), trio.Path(plan["commits"])
    async with (
        lanyinglog.connect(plan["servers"], timeout=math.inf) as client,
        client.work(GROUP, TOPIC, **OPTIONS) as jobs,
    ):
        while True:
            batch = await jobs.next_batch(random.choice(BATCH_SIZES), whole_keys=True)
            async with jobs.transaction(*batch) as result:
                for job in batch:
                    if job.previous_seq != book.seq:
                        book = await book_before(client, job.seq)
                    result.put(TABLE, RESULT, {"order": job.seq, "fills": enter(book, job), "pid": os.getpid()})
                if random.random() < SNAPSHOTS:
                    result.put(TABLE, SNAPSHOT, asdict(book))
            if result.stored is not None:
                await commits.touch()


def main(plan: dict[str, Any]) -> None:
    """Runs the matcher."""
    end_with_parent()
    connect_through(plan["proxies"])
    if plan["defect"]:
        from suite.defects import plant

        plant(plan["defect"])
    trio.run(run, plan)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
