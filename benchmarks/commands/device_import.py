"""``python benchmarks import``: the command ``device import``, and the latency of notifications meanwhile.

Three nodes and one pusher run as real processes. Each row is another user, with a zone and a language. Half of the
tokens are those of APNs, and half are as long as those of FCM. The time ends when the pusher has stored all.

The time includes the command's start and its check of the list. Meanwhile one user is notified again and again, through
the provider ``console``.
"""

from __future__ import annotations

import hashlib
import json
import sys
import time
from collections.abc import Callable
from pathlib import Path

import psutil
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

import lanyinglog.sync
from benchmarks.harness.rounds import format_metrics
from benchmarks.harness.samples import latency_metrics
from benchmarks.processes import BenchmarkError, ProcessGroup, own_cpu_s, process_group
from benchmarks.systems.lanyinglog import LanyingCluster
from lanyinglog.push.names import RECEIPTS_TOPIC, USERS_TABLE

ROOT = Path(__file__).resolve().parents[2]
PAUSE_S = 0.25
"""Between two notifications."""


def measure(devices: int, log: Callable[[str], None]) -> None:
    """Gives each result to ``log``. Raises `BenchmarkError`."""
    with process_group() as group:
        cluster = LanyingCluster(group)
        cluster.start_all()
        _write_list(file := group.directory / "devices.csv", devices)
        _spawn(group, "pusher", "pusher", "--config", _write_settings(group.directory), "--server", cluster.servers)
        with lanyinglog.sync.connect(cluster.servers) as client:
            client.push.register("live", "console", "phone", wait=60)
            _notify(client)  # the first one creates the groups
            quiet = [_notify(client) for _ in range(10)]
            before, began = _cpu_s(group), time.perf_counter()
            _spawn(group, "import", "device", "import", file, "--server", cluster.servers, "--format", "table")
            latencies, peak_bytes = _notify_until_ended(client, group)
            figures = {"s": (seconds := time.perf_counter() - began), "a second": devices / seconds}
            figures["MB in the command"] = peak_bytes / 1e6
            figures |= {f"us CPU in {name}": (s - before[name]) / devices * 1e6 for name, s in _cpu_s(group).items()}
            if len(client.push.devices(f"user{devices - 1}")) != 1 or _rows(client) < devices:
                raise BenchmarkError(f"the devices were not stored: {group.log_tail('import')}")
        log(f"{group.log_tail('import').splitlines()[-1]}: {format_metrics(figures)}")
        log(f"{len(quiet)} notifications before: {format_metrics(latency_metrics(quiet))}")
        log(f"{len(latencies)} notifications meanwhile: {format_metrics(latency_metrics(latencies))}")


def _write_list(path: Path, devices: int) -> None:
    with path.open("w") as file:
        file.write("user,provider,token,zone,language\n")
        for number in range(devices):
            digest = hashlib.sha256(b"%d" % number).hexdigest()
            provider, token = ("shop-ios", digest) if number % 2 else ("console", f"{digest[:30]}:APA{digest}{digest}")
            file.write(f"user{number},{provider},{token},Asia/Shanghai,zh-CN\n")


def _write_settings(directory: Path) -> Path:
    """Nothing is sent to the devices of ``shop-ios``, so its key need not be Apple's."""
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    apns = {"key": key.decode(), "key_id": "K" * 10, "team": "T" * 10, "app": "com.example.shop"}
    providers = {"console": {"settings": {}}, "shop-ios": {"kind": "apns", "settings": apns}}
    (directory / "providers.json").write_text(json.dumps(providers))
    (directory / "pusher.toml").touch()
    return directory / "pusher.toml"


def _spawn(group: ProcessGroup, name: str, *arguments: object) -> None:
    command = [sys.executable, "-m", "lanyinglog", *map(str, arguments)]
    group.spawn(name, command, environment={"PYTHONPATH": str(ROOT)})


def _cpu_s(group: ProcessGroup) -> dict[str, float]:
    pusher = group.cpu_s("pusher")
    return {"command and benchmark": own_cpu_s(), "pusher": pusher, "nodes": group.cpu_s() - pusher}


def _rows(client: lanyinglog.sync.Client) -> int:
    return next(table.rows for table in client.tables() if table.table == USERS_TABLE)


def _notify(client: lanyinglog.sync.Client) -> float:
    """The seconds from a notification's publication until its provider has taken it."""
    with client.subscribe(RECEIPTS_TOPIC, start="new") as receipts:
        began = time.time()
        client.notify("live", "Your code", wake_after=0)
        return float(next(receipts).json()["at"] - began)


def _notify_until_ended(client: lanyinglog.sync.Client, group: ProcessGroup) -> tuple[list[float], int]:
    """Their latencies, and the most resident memory that the command had."""
    command, latencies, peak_bytes = group.processes["import"], [], 0
    while command.poll() is None:
        peak_bytes = max(peak_bytes, psutil.Process(command.pid).memory_info().rss)
        latencies.append(_notify(client))
        time.sleep(PAUSE_S)
    if command.returncode:
        raise BenchmarkError(f"the import failed: {group.log_tail('import')}")
    return latencies, peak_bytes
