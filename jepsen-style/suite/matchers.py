"""The two matchers of the workload `matcher`, and their faults.

The matcher that has committed last is killed, frozen or cut off, again and again, whatever the nodes suffer meanwhile.
Each matcher has links of its own for that, which lead to the links that all clients share.
"""

from __future__ import annotations

import itertools
import json
import random
import signal
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from lanyinglog import sync
from lanyinglog.cli.local.ports import reserve_ports
from lanyinglog.errors import LanyingError
from suite import liveness, workloads
from suite.cluster import Cluster
from suite.edges import Edges
from suite.liveness import Pending, Stall
from suite.network import GOOD, Condition, Link, Proxy
from suite.order_book import GROUP
from suite.settings import Settings

PROGRAM = Path(__file__).with_name("matcher_process.py")
NAMES = ("matcher-0", "matcher-1")
FAULTS = KILLED, FROZEN, CUT_OFF = ("killed", "frozen", "cut off")
CALM_S, FAULT_S = (0.5, 2.0), (2.0, 7.0)
"""A matcher outlasts the shorter freezes and cuts, and is replaced in the longer ones."""
LOOK_S = 0.1


class Matchers:
    """Starts the matchers and their faults. ``undo`` gets what ends them."""

    def __init__(self, settings: Settings, cluster: Cluster, edges: Edges, undo: ExitStack) -> None:
        self.faults: Counter[str] = Counter()
        self.problems: list[str] = []
        self._settings = settings
        self._nodes = [_text(node.addresses.client) for node in cluster.all_nodes.values()]
        targets = {node.addresses.client: node.addresses.client_proxy for node in cluster.all_nodes.values()}
        if edges.all:
            targets = {edge.client: edge.client for edge in edges.all.values()}
        self._links: dict[str, dict[str, Link]] = {name: {} for name in NAMES}
        """The links of each matcher, by the address of their server."""
        for name, (server, target) in itertools.product(NAMES, targets.items()):
            listen = ("127.0.0.1", reserve_ports(undo))
            self._links[name][_text(server)] = Link(f"{name}>{_text(server)}", listen, target, framed=False)
        links = [link for own in self._links.values() for link in own.values()]
        self._proxy = Proxy(links, seed=settings.seed, log=settings.report / "proxy.log")
        undo.callback(self._proxy.close)
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._healed, self._closed = threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._supervise)
        self._thread.start()
        undo.callback(self._close)

    def _supervise(self) -> None:
        """Starts all processes, because each ends with the thread that has started it."""
        rng = random.Random(f"{self._settings.seed} matchers")
        try:
            for name in NAMES:
                self._start(name)
            for fault in itertools.cycle(rng.sample(FAULTS, len(FAULTS))):
                self._healed.wait(rng.uniform(*CALM_S))
                active = self._wait_commit()
                if active is None:
                    break
                self._inject(fault, active, rng.uniform(*FAULT_S))
            self._closed.wait()
        finally:
            for name in self._processes:
                self._kill(name)

    def _wait_commit(self) -> str | None:
        """Returns the matcher that commits next, or None when the run is healed."""
        for name in NAMES:
            self._commits(name).unlink(missing_ok=True)
        while not self._healed.wait(LOOK_S):
            for name in NAMES:
                if self._commits(name).exists():
                    return name
        return None

    def _inject(self, fault: str, name: str, seconds: float) -> None:
        self.faults[fault] += 1
        if fault == KILLED:
            self._kill(name)
            self._start(name)
        elif fault == FROZEN:
            self._processes[name].send_signal(signal.SIGSTOP)
            self._healed.wait(seconds)
            self._processes[name].send_signal(signal.SIGCONT)
        else:
            links = [link.name for link in self._links[name].values()]
            self._proxy.set(links, Condition(cut=True))
            self._healed.wait(seconds)
            self._proxy.set(links, GOOD)

    def _commits(self, name: str) -> Path:
        return self._settings.report / f"{name}.commits"

    def _start(self, name: str) -> None:
        proxies = {server: _text(link.listen) for server, link in self._links[name].items()}
        plan = {
            "servers": list(proxies),
            "proxies": proxies,
            "commits": str(self._commits(name)),
            "defect": self._settings.defect,
        }
        with (self._settings.report / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(
                [sys.executable, "-P", str(PROGRAM), json.dumps(plan)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _kill(self, name: str) -> None:
        process = self._processes[name]
        if process.poll() is not None:
            self.problems.append(f"{name} exited with code {process.returncode}; see its log")
        process.kill()
        process.wait()
        self._commits(name).unlink(missing_ok=True)

    def _close(self) -> None:
        self._healed.set()
        self._closed.set()
        self._thread.join()

    def heal(self) -> None:
        """Ends the faults."""
        self._healed.set()

    def finish(self) -> Stall | None:
        """Waits until all orders are matched, and ends the matchers."""

        def look() -> Pending | None:
            try:
                group = client.ask("group_info", group=GROUP)
            except LanyingError as error:
                return Pending(f"the matchers are not done ({error.message})")
            if group["why"] == "nothing_new":
                return None
            return Pending(f"the matchers are not done ({group['why']})", {"acked": group["acked"]})

        with sync.connect(self._nodes, timeout=10) as client:
            stall = liveness.wait(look, liveness.standstill_s(self._settings.defect))
        self._close()
        return stall and stall._replace(unfinished=(workloads.MATCHER,))


def _text(address: tuple[str, int]) -> str:
    return f"{address[0]}:{address[1]}"
