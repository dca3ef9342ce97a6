"""``lanyinglog_worker.py SERVERS GROUP [CA CERTIFICATE KEY]``: a consumer-group worker that acknowledges every message
until its input ends. It prints a dot for each `JOBS_PER_DOT`."""

from __future__ import annotations

import ssl
import sys

import trio

import lanyinglog

JOBS_PER_DOT = 256


async def main(servers: str, group: str, ca: str = "", certificate: str = "", key: str = "") -> None:
    """Says ``ready`` when it has joined the group."""
    tls = ssl.create_default_context(cafile=ca) if ca else None
    if tls is not None:
        tls.load_cert_chain(certificate, key)
    async with lanyinglog.connect(servers, tls=tls) as client, client.work(group) as jobs, trio.open_nursery() as tasks:
        tasks.start_soon(_confirm, jobs)
        print("ready", flush=True)
        await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        tasks.cancel_scope.cancel()


async def _confirm(jobs: lanyinglog.Jobs) -> None:
    done = 0
    async for job in jobs:
        job.ack()
        if not (done := done + 1) % JOBS_PER_DOT:
            print(".", end="", flush=True)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
