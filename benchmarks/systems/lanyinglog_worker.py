"""``lanyinglog_worker.py HANDLER SERVERS GROUP [CA CERTIFICATE KEY]``: a consumer-group worker that ends every job
until its input ends. It prints ``ready`` when it has joined the group, and a dot for each `JOBS_PER_DOT`.

The handler is ``ack``, ``function`` or ``transaction``; see `benchmarks.scenarios.drain`.
"""

from __future__ import annotations

import ssl
import sys
import threading
from itertools import count

import trio

import lanyinglog

JOBS_PER_DOT = 256
TRANSACTION_SLOTS = 64
RESULTS = "results"
_jobs_done = count(1)


def main(handler: str, servers: str, group: str, ca: str = "", certificate: str = "", key: str = "") -> None:
    tls = None
    if ca:
        tls = ssl.create_default_context(cafile=ca)
        tls.load_cert_chain(certificate, key)
    if handler == "function":
        _work_blocking(servers, group, tls)
    else:
        trio.run(_work, handler, servers, group, tls)


def _work_blocking(servers: str, group: str, tls: ssl.SSLContext | None) -> None:
    def stop_after_input() -> None:
        sys.stdin.read()
        jobs.stop()

    with lanyinglog.sync.connect(servers, tls=tls) as client, client.work(group) as jobs:
        threading.Thread(target=stop_after_input, daemon=True).start()
        print("ready", flush=True)
        for job in jobs:
            with job:
                _count_job()


async def _work(handler: str, servers: str, group: str, tls: ssl.SSLContext | None) -> None:
    async with lanyinglog.connect(servers, tls=tls) as client, client.work(group) as jobs, trio.open_nursery() as tasks:
        tasks.start_soon({"ack": _confirm, "transaction": _transact}[handler], jobs)
        print("ready", flush=True)
        await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        tasks.cancel_scope.cancel()


async def _confirm(jobs: lanyinglog.Jobs) -> None:
    async for job in jobs:
        job.ack()
        _count_job()


async def _transact(jobs: lanyinglog.Jobs) -> None:
    async def publish_result(job: lanyinglog.Job) -> None:
        async with jobs.transaction(job) as result:
            result.publish(RESULTS, job.payload)
        _count_job()

    await jobs.run(publish_result, concurrency=TRANSACTION_SLOTS)


def _count_job() -> None:
    if next(_jobs_done) % JOBS_PER_DOT == 0:
        print(".", end="", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
