"""An archive has the state of any moment despite faults, and lacks at most 10 s when all nodes are destroyed.

Three nodes with TLS and two logs run the workloads ``bank`` and ``atomic``. Two archivers write to SeaweedFS.
"""

from __future__ import annotations

import os
import random
import shutil
import tempfile
import time
from bisect import bisect
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import mock_providers
import psutil
from s3_server import BUCKET, WEED, S3Server, environment_for
from suite.checkers import check
from suite.history import BANK, load_logs

from acceptance.assertions import Skipped, require
from acceptance.installation import NODES, PUSHER, WAIT_S_MAX
from acceptance.production.archive import start_archiver, wait_for_bases
from acceptance.production.deployment import LOGS, Deployment
from acceptance.production.workloads import Workloads
from acceptance.scale import Scale
from lanyinglog import sync
from lanyinglog.cli.local.ports import reserve_cluster_ports
from lanyinglog.machine.tables import decode_row
from lanyinglog.store.lmdb_store import LmdbStore

ADDRESS = f"s3://{BUCKET}/shop"
FAULT_S = (2.0, 5.5)
LOSS_S_MAX = 10


class _Bank(Workloads):
    NAMES = ("atomic", "bank")
    BANK_INTERVAL_S = 0.2

    def _wait_for_pusher(self) -> None:
        """None runs."""

    def _check(self) -> None:
        histories = load_logs([self._file])
        found = [one for at, log in enumerate(LOGS) for one in check(histories[at], self.logs[log]).described]
        found = [one for one in found if one.anomaly != "webhook-lost"]  # this cluster has no webhook
        require(not (found or self.problems), f"the history is wrong: {found} {self.problems}")


@contextmanager
def cluster_and_store() -> Iterator[tuple[Deployment, S3Server]]:
    if WEED is None or mock_providers.NODE is None:
        raise Skipped("needs SeaweedFS; Node.js")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="lanyinglog-check-")))
        store, deployment = S3Server(directory / "s3", stack), Deployment(directory, stack)
        for name in [one for one in os.environ if one.startswith("AWS_")]:
            del deployment.environment[name]
        deployment.environment |= environment_for(store.endpoint)
        deployment.stop(PUSHER)
        deployment.run(f"log create {LOGS[1]} --topics {LOGS[1]}.>")
        deployment.say("the cluster and the store run")
        try:
            yield deployment, store
            require(not deployment.findings, str(deployment.findings))
        except BaseException:
            for file in deployment.files.glob("*/archiver.log"):
                print(file.parent.name, file.read_text()[-4_000:])
            raise


def run(scale: Scale) -> dict[str, Any]:
    with cluster_and_store() as (deployment, store):
        archivers = {}

        def start(name: str) -> None:
            archivers[name] = start_archiver(deployment, ADDRESS, "--base-every", "30s", name=name)

        def victim(name: str) -> tuple[list[psutil.Process], Callable[[], object]]:
            """Its processes, and how to start them again."""
            if name in LOGS:
                leader = deployment.client.log(name).log_info()["node"]
                return deployment.family(leader), lambda: deployment.start(leader)
            if name == "store":
                return [psutil.Process(store.process.pid)], lambda: (store.kill(), store.start(), store.wait_ready())
            names = name.split()
            require(all(archivers[one].poll() is None for one in names), f"{name} has exited")
            return [psutil.Process(archivers[one].pid) for one in names], lambda: list(map(start, names))

        for name in ("a1", "a2"):
            start(name)
        wait_for_bases(deployment, ADDRESS)
        faults = list(product(("kill", "suspend"), (*LOGS, "a1", "a2", "a1 a2", "store")))
        faults = random.sample(faults, scale.pick(len(faults), 2))
        with (bank := _Bank(deployment)).copying():
            bank.start()
            began = time.time_ns()
            for how, name in faults:
                deployment.say(f"{how} {name}")
                _disturb(how, *victim(name))
            moments = [random.randrange(began, time.time_ns()) for _ in range(scale.pick(20, 2))]
        loss = _destroy_under_load(deployment)
        deployment.say(f"all nodes are destroyed: {loss}")
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(partial(_compare, deployment, bank), moments))
        require(max(loss.values()) <= LOSS_S_MAX, f"all moments are right, but too much is missing: {loss}")
        changes = len(bank.logs["main"].rows[BANK])
        return {"faults": len(faults), "moments": len(moments), "changes of rows": changes, **loss}


def _disturb(how: str, processes: list[psutil.Process], restart: Callable[[], object]) -> None:
    _signal(how, processes)
    time.sleep(random.uniform(*FAULT_S))
    restart() if how == "kill" else _signal("resume", processes)
    time.sleep(random.uniform(0, FAULT_S[0]))


def _signal(how: str, processes: list[psutil.Process]) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):  # a log's process ends with its node
            getattr(process, how)()


def _compare(deployment: Deployment, bank: _Bank, moment: int) -> None:
    target = deployment.directory / str(moment)
    main, other = deployment.run(f"archive extract {ADDRESS} --until {moment}ns", target)
    for row in (main, other):
        expected = bisect(bank.logs[row["log"]].timestamps, moment)
        require(row["last_seq"] == expected, f"at {moment}, the history ends at seq {expected}, unlike {row}")
    with closing(LmdbStore.open(target / "main", node=main["node"], cluster=main["cluster"], create=False)) as store:
        rows = [decode_row(*one) for one in store.table_scan(BANK, [b""], b"", rows_max=1_000, bytes_max=1 << 20)]
    history = {row.key: (row.seq, row.text) for row in bank.logs["main"].rows[BANK] if row.seq <= main["last_seq"]}
    require({row.key: (row.seq, row.text) for row in rows} == history, f"at {moment}: {rows}, and not {history}")
    shutil.rmtree(target)
    deployment.say(f"the moment at seq {main['last_seq']} is right")


def _destroy_under_load(deployment: Deployment) -> dict[str, float]:
    """For each log, the seconds from the first message that a restored cluster lacks to the destruction."""
    sent: dict[str, list[tuple[int, int]]] = {log: [] for log in LOGS}
    nodes = [process for node in NODES for process in deployment.family(node)]
    ends_at = time.monotonic() + random.uniform(12, 17)
    while time.monotonic() < ends_at:
        time.sleep(0.02)
        for log, acks in sent.items():
            batch = deployment.client.publish_batch([(f"{log}.load", b"%d" % (len(acks) + at)) for at in range(20)])
            acks += [(one.seq, one.timestamp) for one in batch]
    _signal("kill", nodes)
    destroyed_at, place, lost_s = time.time_ns(), deployment.directory, {}
    for node in NODES:
        shutil.rmtree(deployment.files / node / "data")
    deployment.run(f"archive extract {ADDRESS} --until end", place / "last")
    deployment.environment = {key: one for key, one in deployment.environment.items() if "_TLS_" not in key}
    port = reserve_cluster_ports(deployment.stack, nodes=1, logs=1)
    deployment.run(f"restore --live --nodes 1 --port {port} --dir", place / "new", place / "last")
    deployment.stack.callback(deployment.attempt, "cluster stop --dir", place / "new")
    deployment.run("cluster start --no-pusher --dir", place / "new")
    with sync.connect(f"127.0.0.1:{port}", timeout=WAIT_S_MAX) as client:
        for log, acks in sent.items():
            with client.subscribe(f"{log}.load", start=1, until="last") as messages:
                kept = [(int(one.payload), (one.seq, one.timestamp)) for one in messages]
            require(kept == list(enumerate(acks))[: len(kept)], f"the restored {log} has other messages")
            lost_s[f"s lost in {log}"] = round((destroyed_at - acks[len(kept)][1]) / 1e9, 1) if acks[len(kept) :] else 0
    return lost_s
