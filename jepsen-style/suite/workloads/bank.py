"""Clients and workers transfer money between a few accounts at the same moment, with conditions and without a lock.

A client's transfer is a batch. A worker makes one for each order, in the transaction that acknowledges the order. Most
transfers require their two rows to be unchanged, and some that the table's topic has no later message.

Anomalies:

- **wrong-total**: a read of all accounts has more or less money than there was at first.
- **negative-balance**: an account is overdrawn.
- **wrong-balance**: a final balance is not what the stored transfers give.
- **result-missing**, **duplicate**: an order has no transfer, or two.
- **job-lost**, **job-again**: as in `queue`.
- Those of `register`.
"""

from __future__ import annotations

from typing import Any

import trio

import lanyinglog
from lanyinglog.client.consumer.job import Job
from lanyinglog.client.transaction import AtomicWrite
from lanyinglog.format.tables import table_topic
from suite import group_worker, table_client
from suite.client_session import OPERATION_S_MAX, Session
from suite.group_worker import GroupWorker
from suite.history import ACCOUNTS, BANK, WHOLE_TABLE, balance_of
from suite.table_client import Write

WRITES = True
WORKERS = 3
LANES = 2
GROUP_WORKERS = 2
AMOUNT_MAX = 60
ON_TOPIC = 0.2
"""The share of transfers whose condition is on the table's topic."""
ORDER_S = 0.4
"""The least time between two orders of a client. Workers compete with all other writers, and must keep up."""
RETRY_S_MAX = 0.03


async def run(session: Session) -> None:
    """Transfers money, and publishes orders."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_publish_orders, session)
        await table_client.race(session, _transfer)


async def _publish_orders(session: Session) -> None:
    async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
        while await session.pace():
            await session.publish(client, 1)
            await session.sleep(ORDER_S)


async def _transfer(session: Session, client: lanyinglog.Client) -> None:
    if write := await _plan(session, client):
        with write.recorded(session):
            async with client.batch() as batch:
                _add(write, batch)
            write.first_seq = batch.acks.first_seq


async def _plan(session: Session, client: lanyinglog.Client, **more: Any) -> Write | None:
    """Reads all accounts, and chooses a transfer that they cover. None if the read fails."""
    rng = session.rng
    rows = await table_client.read(session, client, BANK, ACCOUNTS, linearizable=rng.random() < 0.5)
    if rows is None:
        return None
    balances = {key: balance_of(rows[key].text if key in rows else "") for key in ACCOUNTS}
    payer, payee = rng.sample(ACCOUNTS, 2)
    amount = min(balances[payer], rng.randint(1, AMOUNT_MAX))
    if rng.random() < ON_TOPIC:
        required = {WHOLE_TABLE: max(table_client.seq_of(rows, key) for key in ACCOUNTS)}
    else:
        required = {key: table_client.seq_of(rows, key) for key in (payer, payee)}
    values = {payer: balances[payer] - amount, payee: balances[payee] + amount}
    return Write(BANK, values, required, transfer=[payer, payee, amount], **more)


def _add(write: Write, batch: AtomicWrite) -> None:
    for key, seq in write.required.items():
        if key == WHOLE_TABLE:
            batch.require_last_seq(table_topic(BANK), seq)
        else:
            batch.require_row(BANK, key, seq=seq)
    for key, value in write.values.items():
        batch.put(BANK, key, value)


async def serve(session: Session) -> None:
    """Runs one worker after the other."""
    await group_worker.serve(session, BANK, handle)


async def finish(session: Session) -> None:
    """Processes the backlog, and reads the balances through each server."""
    await group_worker.drain(session, BANK, handle)
    for server in session.servers.values():
        async with lanyinglog.connect(server, timeout=OPERATION_S_MAX) as client:
            while await table_client.read(session, client, BANK, ACCOUNTS, linearizable=True) is None:  # noqa: ASYNC110
                await trio.sleep(group_worker.ASK_S)


async def handle(worker: GroupWorker, job: Job) -> None:
    """Makes the transfer of an order. After a conflict or an unknown outcome it reads again, and tries another."""
    session = worker.session
    worker.record_commit_request(job)
    write = None
    while not job.ended:
        write = await _plan(session, worker.client, order=job.seq)
        if write is not None and not job.ended:
            with write.recorded(session):
                async with worker.jobs.transaction(job) as transaction:
                    _add(write, transaction)
                write.first_seq = 0 if transaction.stored is None else transaction.stored.first_seq
        if not job.ended:
            await trio.sleep(session.rng.uniform(0, RETRY_S_MAX))
    worker.record_commit(job, lost=write is None or not write.first_seq)
