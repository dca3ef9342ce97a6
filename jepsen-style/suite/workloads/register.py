"""Clients read, write and compare-and-set the same few rows at the same moment. The history must be linearizable.

They move on to new rows every few seconds, so they also race to create a row. Most reads have the default
options, and the others are causal. Each worker also reads those rows over HTTP (`suite.http_reader`).

Anomalies:

- **not-linearizable**: an operation missed one that had ended before it began.
- **lost-update**: a write was stored although its row had changed.
- **conflict-stored**, **false-conflict**: a write that got `Conflict` is stored, or its row had not changed like that.
- **lost-write**, **duplicate**, **aborted-read**, **inconsistent-read**: as for messages.
"""

from __future__ import annotations

import trio

import lanyinglog
from suite import http_reader, table_client
from suite.client_session import Session
from suite.history import REGISTER

WRITES = True
WORKERS = 4
LANES = 2
ROWS, ROWS_NS = 2, 4_000_000_000
"""How many rows are in use at a time, and for how long."""
PLAIN = 0.15
"""The share of writes that have no condition."""


async def run(session: Session) -> None:
    """Reads and writes until the run stops."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(http_reader.read_until_stopped, session, REGISTER, _choose_key)
        await table_client.race(session, _step)


def _choose_key(session: Session) -> str:
    return f"r{session.now() // ROWS_NS}.{session.rng.randrange(ROWS)}"


async def _step(session: Session, client: lanyinglog.Client) -> None:
    key = _choose_key(session)
    required = {}
    if session.rng.random() >= PLAIN:
        # After a causal read, the condition may be one that held long ago.
        rows = await table_client.read(session, client, REGISTER, [key], linearizable=session.rng.random() < 0.7)
        if rows is None:
            return
        required = {key: table_client.seq_of(rows, key)}
    write = table_client.Write(REGISTER, {key: session.lane}, required)
    with write.recorded(session):
        if required:
            ack = await client.table(REGISTER).put(key, write.values[key], if_seq=required[key])
        else:
            ack = await client.table(REGISTER).put(key, write.values[key])
        write.first_seq = ack.seq
