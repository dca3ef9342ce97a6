"""Runs a test of the client's tables."""

import anyio

import lanyinglog
import lanyinglog.sync
from support import virtual_time


def go(backend, cluster, main):
    async def run():
        with anyio.fail_after(30):
            async with lanyinglog.connect(cluster.servers) as client:
                await main(client, client.table("t"))

    virtual_time.run(run, backend=backend)
