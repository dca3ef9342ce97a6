"""Clients publish orders for two matchers with their books in memory, which are killed, frozen and cut off.

`suite.matchers` runs the matchers, which follow docs/record.md. Anomalies:

- **wrong-fill**: an order has other fills than a replay of all orders gives.
- **result-missing**, **duplicate**: an order has no result, or two.
- **reordered**: an order's result comes after that of a later order.
"""

from __future__ import annotations

import lanyinglog
from suite.client_session import OPERATION_S_MAX, Session

WRITES = True
WORKERS = 1
LANES = 1
PAUSE_S = 0.1
"""The least time between two batches. One matcher must keep up, beside all other workloads."""


async def run(session: Session) -> None:
    """Publishes until the run stops."""
    async with lanyinglog.connect(session.server_list(), timeout=OPERATION_S_MAX) as client:
        while not session.stopping:
            await session.publish(client, session.rng.choice((1, 1, 4)))
            await session.sleep(PAUSE_S)
