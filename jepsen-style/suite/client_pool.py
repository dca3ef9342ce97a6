"""Starts and controls the client processes of a run, and assigns lanes to them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from collections import Counter
from itertools import product
from pathlib import Path
from typing import Any

from suite import liveness, workloads
from suite.cluster import Cluster
from suite.edges import Edges
from suite.liveness import Pending, Stall
from suite.message_ids import KEYED, LOG_LANES, MATCHER_LANES, MQTT_LANES, ORDERS, PIPELINE, QUEUE, ROOM_LANES, SPREAD
from suite.settings import Settings

SPREADING = ("atomic", "mixed")
"""The workloads whose lanes spread their messages over topics."""
GROUPED = {"queue": QUEUE, "pipeline": PIPELINE, "keyed": KEYED, "bank": ORDERS, workloads.BACKLOG: QUEUE}
"""The workloads whose messages are for groups."""
FIRST_LANES = GROUPED | {name: MQTT_LANES[qos] for name, qos in workloads.MQTT.items()}
FIRST_LANES[workloads.PUSH] = 10_000  # below the lanes that have topics of their own
FIRST_LANES[workloads.ROOMS] = ROOM_LANES.start
FIRST_LANES[workloads.LIFETIMES] = SPREAD
FIRST_LANES[workloads.MATCHER] = MATCHER_LANES.start
CONSUMER_PROCESSES = ("consumers-0", "consumers-1")
"""The processes of the group workers. Each pauses now and then, while the other continues."""
START_S = STOP_S = 40.0


class ClientPool:
    """The client processes. Writers and readers are separate, so that a slow reader never delays a writer."""

    def __init__(self, settings: Settings, cluster: Cluster, edges: Edges, *, epoch_ns: int) -> None:
        self.files: list[Path] = []
        self.counters: list[dict[str, Any]] = []
        self.problems: list[str] = []
        self._stalls = cluster.stalls
        self._processes: list[subprocess.Popen[bytes]] = []
        self._stopped: list[threading.Event] = []
        self._finished: list[threading.Event] = []
        all_nodes = {name: _text(node.addresses.client) for name, node in cluster.all_nodes.items()}
        servers = {name: all_nodes[name] for name in cluster.names}
        mqtt_servers = {name: node.addresses.mqtt_proxy for name, node in cluster.all_nodes.items()}
        ports = {
            name: {
                "tcp": node.addresses.client_proxy,
                "mqtt": node.addresses.mqtt_proxy,
                "http": node.addresses.http_proxy,
            }
            for name, node in cluster.all_nodes.items()
        }
        ports |= {name: {"tcp": edge.client, "mqtt": edge.mqtt, "http": edge.http} for name, edge in edges.all.items()}
        if edges.all:
            servers = all_nodes = {name: _text(edge.client) for name, edge in edges.all.items()}
            mqtt_servers = {name: edge.mqtt for name, edge in edges.all.items()}
        proxies = {address: _text(proxy) for address, proxy in cluster.client_routes().items()}
        self._members = cluster.names
        self._waits = 1 + len(servers) * (1 + settings.logs)  # one for the backlog, and one for each final read
        for part, lanes in lanes_of(settings).items():
            file = settings.report / f"history-{part}.jsonl"
            plan = {
                "servers": servers,
                "all_nodes": all_nodes,
                "proxies": proxies,
                "mqtt_servers": mqtt_servers,
                "ports": ports,
                "nodes_behind_edges": list(cluster.names) if edges.all else [],
                "logs": settings.logs,
                "history": str(file),
                "seed": settings.seed,
                "epoch_ns": epoch_ns,
                "seconds": settings.seconds,
                "workers": lanes,
                "final_reads": part == "readers" and not settings.is_trimmed,
                "pauses": part in CONSUMER_PROCESSES,
                "defect": settings.defect,
                "suite_pid": os.getpid(),
            }
            self.files.append(file)
            self._start(plan, settings.report / f"{part}.log")

    def _start(self, plan: dict[str, Any], log: Path) -> None:
        with log.open("ab") as errors:
            process = subprocess.Popen(
                [sys.executable, "-P", str(Path(__file__).with_name("client_process.py")), json.dumps(plan)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
        self._processes.append(process)
        self.counters.append({})
        self._stopped.append(threading.Event())
        self._finished.append(threading.Event())
        threading.Thread(target=self._listen, args=(len(self._processes) - 1, log), daemon=True).start()

    def _listen(self, position: int, log: Path) -> None:
        """Reads a worker's reports until it ends."""
        stdout = self._processes[position].stdout
        assert stdout is not None
        for line in stdout:
            report = json.loads(line)
            if "operations" in report:
                self.counters[position] = report
            if report.get("stopped"):
                self._stopped[position].set()
            if report.get("finished"):
                self.problems += report["problems"]
                self._stalls.extend(Stall(*fields) for fields in report["stalls"])
                self._finished[position].set()
        if not self._finished[position].is_set():
            self.problems.append(f"a client process exited early; see {log.name}")
        self._stopped[position].set()
        self._finished[position].set()

    # --------------------------------------------------------------------------------------------------- control
    def progress(self) -> tuple[Counter[str], int, int]:
        """Operations by result, acknowledged messages, and messages that were read."""
        operations: Counter[str] = Counter()
        for one in self.counters:
            operations.update(one.get("operations", {}))
        messages = sum(one.get("messages", 0) for one in self.counters)
        return operations, messages, sum(one.get("read", 0) for one in self.counters)

    def wait_started(self) -> None:
        """Returns when each process has reported its progress, or one has failed."""

        def look() -> Pending | None:
            if self.problems or all(self.counters):
                return None
            return Pending("the workloads have not started")

        if stall := liveness.wait(look, START_S):
            self.problems.append(stall.description)

    def set_members(self, names: list[str]) -> None:
        """Tells the workloads which members they may ask, if that has changed."""
        if names != self._members:
            self._members = names
            self._write(json.dumps(names))

    def log_created(self, number: int) -> None:
        """Lets the workloads of this log begin."""
        self._write(str(number))

    def stop(self) -> None:
        """Stops new operations, and returns when the pending ones have ended."""
        self._write("")
        running = Pending("the workloads have not ended")
        if stall := liveness.wait(lambda: None if all(event.is_set() for event in self._stopped) else running, STOP_S):
            self.problems.append(stall.description)

    def finish(self) -> None:
        """Starts the final reads, and returns when the history is complete."""
        self._write("")
        timeout_s = (self._waits + 1) * liveness.WAIT_S_MAX  # each wait ends by itself, unless its process hangs
        if not all(event.wait(timeout_s) for event in self._finished):
            self.problems.append(f"the final reads did not end within {timeout_s:g} s")

    def _write(self, line: str) -> None:
        for process in self._processes:
            assert process.stdin is not None
            if process.poll() is None:
                process.stdin.write(line.encode() + b"\n")
                process.stdin.flush()

    def close(self) -> None:
        """Ends all worker processes."""
        for process in self._processes:
            process.kill()
            process.wait()
            for pipe in (process.stdin, process.stdout):
                if pipe is not None:
                    pipe.close()


def lanes_of(settings: Settings) -> dict[str, list[dict[str, Any]]]:
    """The workers of each process, with their lanes. All writers together aim at ``operations_s``."""
    chosen = {name: workloads.load(name) for name in settings.workloads}
    logs = {name: range(1 + settings.logs * (name in workloads.IN_EACH_LOG)) for name in chosen}
    total = sum(one.WORKERS * one.LANES * len(logs[name]) for name, one in chosen.items() if one.WRITES)
    parts: dict[str, list[dict[str, Any]]] = {"writers": [], "readers": []}
    for number, name in enumerate(workloads.ALL_NAMES):
        if name in chosen:
            workload = chosen[name]
            first = FIRST_LANES.get(name, (SPREAD if name in SPREADING else 0) + 1000 * number) + 1
            for log, worker in product(logs[name], range(workload.WORKERS)):
                start = log * LOG_LANES + first + worker * workload.LANES
                lanes = list(range(start, start + workload.LANES))
                if name == workloads.SPANNING:
                    lanes = [start + other * LOG_LANES for other in range(1 + settings.logs)]
                one = {"workload": name, "lanes": lanes, "interval_s": total / settings.operations_s}
                parts["writers" if workload.WRITES else "readers"].append(one)
            for consumer in range(getattr(workload, "GROUP_WORKERS", 0)):
                one = {"workload": name, "lanes": [first + consumer], "interval_s": 0.0, "does": "serve"}
                parts.setdefault(CONSUMER_PROCESSES[consumer % len(CONSUMER_PROCESSES)], []).append(one)
    return parts


def _text(address: tuple[str, int]) -> str:
    return f"{address[0]}:{address[1]}"
