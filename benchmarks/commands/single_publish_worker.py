"""One version's process in `single_publish`. It starts a cluster, and measures a burst for each line of its input.

All imports come from the version that is measured. So it uses only names that the previous release has, too.
"""

from __future__ import annotations

import ctypes
import json
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from statistics import median

import trio
import trustme

import lanyinglog
from benchmarks.pace import paced
from benchmarks.schedule import Schedule, latency_s, now_ns
from benchmarks.systems.lanyinglog import SYSTEMS
from lanyinglog.net.tls.context import TlsFiles, client_context

PUBLISHES = 512
"""So each burst pays for a transaction that empties the wal."""
PAYLOAD = bytes(128)
TRICKLE = Schedule(rate=1_000, count=170)


def _clock_of(pid: int) -> int:
    """The clock of a process' CPU time. The figures in /proc count only hundredths of a second."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return clock.value


async def _one_by_one(client: lanyinglog.Client) -> list[float]:
    took = []
    for _ in range(PUBLISHES):
        began = time.perf_counter()
        await client.publish("bench", PAYLOAD)
        took.append(time.perf_counter() - began)
    return took


async def _trickle(client: lanyinglog.Client, servers: list[str]) -> list[float]:
    """Each node has the subscriber for a part of the time."""
    took: list[float] = []
    for server in servers:
        async with (
            lanyinglog.connect(server) as reader,
            reader.subscribe("bench", start="new") as messages,
            client.publisher() as publisher,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(_send_when_due, publisher)
            took += [latency_s((await anext(messages)).payload, now_ns()) for _ in range(TRICKLE.count)]
    return took


async def _send_when_due(publisher: lanyinglog.Publisher) -> None:
    async for payloads in paced(TRICKLE, len(PAYLOAD)):
        await publisher.send_many("bench", payloads)


async def _burst(load: Callable[[], Awaitable[list[float]]], clocks: list[int]) -> dict[str, float]:
    before = {clock: time.clock_gettime(clock) for clock in clocks}
    took = await load()
    own, leader, *followers = ((time.clock_gettime(clock) - before[clock]) / len(took) * 1e6 for clock in clocks)
    return {
        "p50 us": median(took) * 1e6,
        "CPU us, all together": own + leader + sum(followers),
        "  the leader": leader,
        "  a follower": sum(followers) / len(followers),
        "  the client": own,
    }


async def _serve_bursts(servers: str, clocks: list[int]) -> None:
    async with lanyinglog.connect(servers) as client:
        load = partial(_trickle, client, servers.split(",")) if "--tail" in sys.argv else partial(_one_by_one, client)
        while await trio.to_thread.run_sync(sys.stdin.readline):
            print(json.dumps(await _burst(load, clocks)), flush=True)


def _use_tls(directory: Path) -> None:
    """From now on, all nodes and clients of this process show a certificate."""
    authority, files = trustme.CA(), TlsFiles(directory / "cert", directory / "key", directory / "ca")
    issued = authority.issue_cert("127.0.0.1")
    contents = (issued.cert_chain_pems[0], issued.private_key_pem, authority.cert_pem)
    for path, content in zip(files.paths, contents, strict=True):
        path.touch(0o600)
        path.write_bytes(content.bytes())
        os.environ[f"LANYINGLOG_NODE_TLS_{path.name.upper()}"] = str(path)
    lanyinglog.connect = partial(lanyinglog.connect, tls=client_context(files))


def main() -> None:
    """Runs until standard input ends."""
    with tempfile.TemporaryDirectory(prefix="lanyinglog-bench-") as certificates:
        if "--tls" in sys.argv:
            _use_tls(Path(certificates))
        with SYSTEMS[0].running() as cluster:
            pids = {name: row["pid"] for name, row in cluster.status().items()}
            in_order = [os.getpid(), pids.pop(cluster.leader()), *pids.values()]
            trio.run(_serve_bursts, cluster.servers, list(map(_clock_of, in_order)))


if __name__ == "__main__":
    main()
