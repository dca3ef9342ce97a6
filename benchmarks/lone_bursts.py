"""One version's side of `lone`. It starts a cluster, and answers each line of its input with the figures of a burst.

All imports come from the version that is measured. So it uses only names that old versions have, too.
"""

from __future__ import annotations

import ctypes
import json
import os
import sys
import time
from functools import partial
from pathlib import Path
from statistics import median

import trio
import trustme

import lanyinglog
from benchmarks.processes import workplace
from benchmarks.systems.lanyinglog import LanyingCluster
from lanyinglog.net.tls import TlsFiles, client_context

PUBLISHES = 512
"""So each burst pays for a transaction that empties the wal."""
PAYLOAD = bytes(128)


def _clock_of(pid: int) -> int:
    """The clock of a process' processor time. The figures in /proc count only hundredths of a second."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return clock.value


async def _burst(client: lanyinglog.Client, clocks: list[int]) -> dict[str, float]:
    before, took = {clock: time.clock_gettime(clock) for clock in clocks}, []
    for _ in range(PUBLISHES):
        began = time.perf_counter()
        await client.publish("bench", PAYLOAD)
        took.append(time.perf_counter() - began)
    own, leader, *followers = ((time.clock_gettime(clock) - before[clock]) / PUBLISHES * 1e6 for clock in clocks)
    return {
        "p50 us": median(took) * 1e6,
        "CPU us, all together": own + leader + sum(followers),
        "  the leader": leader,
        "  a follower": sum(followers) / len(followers),
        "  the client": own,
    }


async def _answer(servers: str, clocks: list[int]) -> None:
    async with lanyinglog.connect(servers) as client:
        while await trio.to_thread.run_sync(sys.stdin.readline):
            print(json.dumps(await _burst(client, clocks)), flush=True)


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
    """Ends with its input."""
    with workplace() as place:
        if "--tls" in sys.argv:
            _use_tls(place.directory)
        cluster = LanyingCluster(place)
        cluster.start_all()
        pids = {name: process.pid for name, process in place.processes.items()}
        in_order = [os.getpid(), pids.pop(cluster.leader()), *pids.values()]
        trio.run(_answer, cluster.servers, list(map(_clock_of, in_order)))


if __name__ == "__main__":
    main()
