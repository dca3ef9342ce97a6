"""Runs one round: starts a cluster, runs workloads and faults, heals the cluster, checks the history, and cleans up.

The order at the end matters:

1. The workloads stop, so that every operation has an outcome.
2. All faults are undone, and the nodes get time to converge.
3. Each node serves its whole log once more.
4. The nodes stop. The checkers compare their data files with the history, which gives the verdict.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import leak_probe
import psutil

from suite import faults, liveness, scenarios, schedule, workloads
from suite.availability import Availability
from suite.checkers import check, consumer_groups, lifetimes, rooms, rows
from suite.checkers.findings import Finding, Findings
from suite.checkers.node_logs import check_child_exits, check_stalls
from suite.client_pool import ClientPool
from suite.cluster import Cluster
from suite.disks import Disk, compile_shim, mount_disk
from suite.edges import Edges
from suite.faults import ISOLATION, SHIM, SIZED_DISK, TC
from suite.final_log import UNREADABLE, FinalLog, read
from suite.history import History, load_logs
from suite.liveness import Pending
from suite.matchers import Matchers
from suite.message_ids import log_name
from suite.nemesis import FaultRecord, FaultSpec, Nemesis, Skipped
from suite.network import Network, Proxy
from suite.other_logs import create_logs
from suite.presets import DISK_BYTES
from suite.pushers import Pushers
from suite.sandbox import Sandbox
from suite.settings import Settings
from suite.topology import Namespaces, plan

HARD_FAULT_WAIT_S_MAX = 4.0
"""How long a hard fault waits until the one before it is over."""
FAULT_END_S = 30.0
"""After the run, the workloads go on for so long if a fault has to finish, such as a change of members."""
FAULT_END_S_MAX = 3 * liveness.WAIT_S_MAX
"""More than the two waits of a change of members."""
CLUSTER = "suite"
MEMBERS, SPARES_MAX, SPARE_S = "members", 12, 6.0
"""The name of the fault that needs new nodes, how many there are at most, and the seconds of a run for each."""
ACKED_MIN = 50
"""A run with fewer acknowledged operations is inconclusive."""


@dataclass(slots=True)
class Outcome:
    """The result of a run. ``valid`` is None if it is inconclusive. ``problems`` are its reasons to be so."""

    settings: Settings
    environment: str
    capabilities: dict[str, str]
    """For each capability of the machine the reason why it is missing, or an empty text."""
    unavailable_faults: dict[str, str] = field(default_factory=dict)
    """For each fault that was skipped the reason."""
    history: History = field(default_factory=History)
    final_log: FinalLog = field(default_factory=FinalLog)
    other_histories: dict[str, History] = field(default_factory=dict)
    """Those of the logs besides ``main``, by name. The report's charts and figures are of ``main``."""
    faults: list[FaultRecord] = field(default_factory=list)
    matcher_faults: Counter[str] | None = None
    """How often the matchers had each fault. None if they have not run."""
    availability: Availability | None = None
    """None until the faults are over."""
    findings: list[Finding] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    skipped: int = 0
    seconds: float = 0.0
    used_s: float = 0.0
    """How long workloads and faults went on."""
    checked_s: float = 0.0
    converged_s: float = 0.0
    cluster_names: tuple[str, ...] = ()

    @property
    def valid(self) -> bool | None:
        if self.counts:
            return False
        return None if self.problems or min(self.acked, *self.acked_by_log.values(), ACKED_MIN) < ACKED_MIN else True

    @property
    def acked_by_log(self) -> dict[str, int]:
        """The number of acknowledged operations in each log besides ``main``."""
        return {name: _acked(history) for name, history in self.other_histories.items()}

    @property
    def acked(self) -> int:
        """The number of acknowledged operations."""
        return _acked(self.history)


def _acked(history: History) -> int:
    of_rows = sum(line["r"] == "ok" for lines in history.writes.values() for line in lines)
    return of_rows + sum(1 for row in history.iter_publishes() if row[3] == 0)


OnProgress = Callable[[str, float, "RunState"], None]
"""Called several times a second with the current phase, its seconds so far, and the state of the run."""


@dataclass(slots=True)
class RunState:
    """The parts of a run that a progress display may read."""

    nemesis: Nemesis | None = None
    clients: ClientPool | None = None
    seconds: float = 0.0


class Run:
    """One round in one sandbox. `execute` does everything, and always cleans up."""

    def __init__(self, settings: Settings, sandbox: Sandbox, on_progress: OnProgress) -> None:
        self._settings = settings
        self._sandbox = sandbox
        self._on_progress = on_progress
        self._state = RunState(seconds=settings.seconds)
        self._began = time.monotonic()
        self._outcome = Outcome(settings, sandbox.description, {})
        self._restarted = 0
        self._edges: Edges

    def execute(self) -> Outcome:
        """Runs the round, and returns its outcome."""
        outcome = self._outcome
        spares = self._spares()
        names = tuple(f"n{i}" for i in range(1, self._settings.nodes + spares + 1))
        outcome.cluster_names = names[: self._settings.nodes]
        with ExitStack() as undo:
            work = undo.enter_context(_work_directory(self._settings.report, isolated=self._sandbox.isolated))
            leaks = undo.enter_context(leak_probe.probing())
            cluster, network = self._build(names, spares, work, undo)
            self._show_progress("starting the nodes")
            for name in cluster.names:
                cluster.start(name)
            stall = cluster.wait_converged() or self._edges.start_all()
            if stall or cluster.exits:
                outcome.problems.append(f"the cluster did not start: {stall.description if stall else cluster.exits}")
                self._keep_logs(cluster)
                return outcome
            self._run_workloads(cluster, network, undo)
            self._keep_logs(cluster)
            self._check(cluster, leaks())
        outcome.seconds = time.monotonic() - self._began
        return outcome

    # ------------------------------------------------------------------------------------------------------ building
    def _spares(self) -> int:
        """The number of nodes that may join. Each change of members takes one."""
        scenario = self._settings.scenario
        chosen = scenarios.faults_of(scenario) if scenario is not None else set(self._settings.faults)
        if MEMBERS not in chosen:
            return 0
        if self._settings.each_fault:
            return 1
        return max(2, min(SPARES_MAX, int(self._settings.seconds / SPARE_S)))

    def _build(self, names: tuple[str, ...], spares: int, work: Path, undo: ExitStack) -> tuple[Cluster, Network]:
        isolated = self._sandbox.isolated
        shim, no_shim = compile_shim(work)
        self._outcome.capabilities = {
            ISOLATION: "" if isolated else self._sandbox.description,
            SIZED_DISK: "" if isolated else self._sandbox.description,
            SHIM: no_shim,
            TC: "" if shutil.which("tc") else "tc is not installed",
        }
        topology, links = plan(names, isolated=isolated, logs=self._settings.logs)
        namespaces = Namespaces(topology) if isolated else None
        if namespaces is not None:
            undo.callback(namespaces.close)
        size_bytes = psutil.virtual_memory().available // (2 * (self._settings.nodes + min(spares, 2)))
        disks = {}
        for name in names:
            (work / name).mkdir()
            disks[name] = Disk(work / name, size_bytes=min(DISK_BYTES, size_bytes) if isolated else None, shim=shim)
        mqtt = any(name in (*workloads.MQTT, workloads.ROOMS) for name in self._settings.workloads)
        http = workloads.HTTP in self._settings.workloads
        cluster = Cluster(topology, work, disks, namespaces, self._settings.defect, spares=spares, mqtt=mqtt, http=http)
        undo.callback(cluster.close)
        self._edges = Edges(cluster, work, self._settings.edges, mqtt=mqtt, http=http)
        undo.callback(self._edges.close)
        proxy = Proxy(links, seed=self._settings.seed, log=self._settings.report / "proxy.log")
        undo.callback(proxy.close)
        return cluster, Network(proxy)

    # ------------------------------------------------------------------------------------------- workloads and faults
    def _run_workloads(self, cluster: Cluster, network: Network, undo: ExitStack) -> None:
        """Runs workloads and faults concurrently, then heals everything and reads the logs."""
        settings, outcome = self._settings, self._outcome
        pushers = Pushers(settings, cluster, undo) if workloads.PUSH in settings.workloads else None
        matchers = None
        if workloads.MATCHER in settings.workloads:
            matchers = Matchers(settings, cluster, self._edges, undo)
        epoch_ns = time.monotonic_ns()
        nemesis = self._state.nemesis = Nemesis(cluster, network, epoch_ns=epoch_ns)
        nemesis.edges = self._edges
        undo.callback(nemesis.stopped.set)
        clients = self._state.clients = ClientPool(settings, cluster, self._edges, epoch_ns=epoch_ns)
        undo.callback(clients.close)
        clients.wait_started()  # on slow cores, the first faults would otherwise meet an idle cluster
        self._run_faults(nemesis, clients)
        self._show_progress("healing")
        if matchers is not None:
            matchers.heal()
        self._heal(nemesis)
        files = clients.files if pushers is None else [*clients.files, self._finish_pushers(pushers, nemesis)]
        self._show_progress("reading everything back from every node")
        clients.finish()
        outcome.problems += clients.problems
        if matchers is not None:
            self._finish_matchers(matchers, cluster)
        self._edges.stop_all()
        for name in cluster.names:
            cluster.stop(name)
        outcome.faults, outcome.skipped = nemesis.faults, 0 if settings.each_fault else nemesis.skipped
        outcome.availability = Availability(nemesis.outages(), nemesis.members(), self._edges.all)
        self._show_progress("checking")
        began = time.monotonic()
        histories = load_logs(files)
        outcome.history = histories[0]
        outcome.other_histories = {log_name(number): histories[number] for number in range(1, settings.logs + 1)}
        outcome.checked_s = time.monotonic() - began

    def _finish_pushers(self, pushers: Pushers, nemesis: Nemesis) -> Path:
        """Returns the history of their receivers."""
        self._show_progress("waiting for the pushers")
        if stall := pushers.finish():
            nemesis.cluster.stalls.append(stall)
        self._outcome.problems += pushers.problems
        return pushers.history_file

    def _finish_matchers(self, matchers: Matchers, cluster: Cluster) -> None:
        self._show_progress("waiting for the matchers")
        if stall := matchers.finish():
            cluster.stalls.append(stall)
        self._outcome.problems += matchers.problems
        self._outcome.matcher_faults = matchers.faults

    def _run_faults(self, nemesis: Nemesis, clients: ClientPool) -> None:
        """Returns when the faults and the workloads have ended."""
        settings, names = self._settings, self._available_faults()
        specs = [] if settings.each_fault else self._schedule(names)
        each_once = schedule.each_once(settings.seed, names=names, nodes=settings.nodes) if settings.each_fault else []
        sequences = [
            threading.Thread(target=self._inject_in_order, args=(nemesis, sequence), daemon=True)
            for sequence in each_once
        ]
        for thread in sequences:
            thread.start()
        threads = []
        if settings.logs:
            threads.append(threading.Thread(target=self._create_logs, args=(nemesis, clients), daemon=True))
            threads[0].start()
        began = time.monotonic()
        while (now := time.monotonic() - began) < settings.seconds or any(one.is_alive() for one in sequences):
            while specs and specs[0].start_s <= now:
                spec = specs.pop(0)
                threads.append(threading.Thread(target=self._inject, args=(nemesis, spec), daemon=True))
                threads[-1].start()
            nemesis.cluster.detect_exits()
            self._restart_exited(nemesis)
            self._edges.restart_exited()
            clients.set_members(nemesis.cluster.names)
            self._show_progress("running", now)
            time.sleep(0.05)
        nemesis.stopped.set()
        _join(threads, FAULT_END_S)
        clients.set_members(nemesis.cluster.names)
        self._outcome.used_s = nemesis.now() / 1e9
        # Without their load, a fault that still waits tells a standstill from a machine that we saturate ourselves.
        self._show_progress("stopping the workloads")
        clients.stop()
        if not _join(threads, FAULT_END_S_MAX):
            self._outcome.problems.append("a fault did not end: see the last ones in faults.jsonl")
        clients.set_members(nemesis.cluster.names)

    def _create_logs(self, nemesis: Nemesis, clients: ClientPool) -> None:
        self._outcome.problems += create_logs(nemesis, clients, self._settings)

    def _available_faults(self) -> list[str]:
        """The selected faults that this machine can inject. The others are noted in the outcome."""
        have = [name for name, lack in self._outcome.capabilities.items() if not lack]
        for name in self._settings.faults:
            lacking = faults.missing(name, have)
            if lacking:
                description = "; ".join(
                    f"{faults.CAPABILITIES[one]} ({self._outcome.capabilities[one]})" for one in lacking
                )
                self._outcome.unavailable_faults[name] = f"needs {description}"
        return [name for name in self._settings.faults if name not in self._outcome.unavailable_faults]

    def _schedule(self, names: list[str]) -> list[FaultSpec]:
        if self._settings.scenario is not None:
            return scenarios.specs(self._settings.scenario, self._settings.seed, self._settings.seconds)
        return schedule.draw(
            self._settings.seed, seconds=self._settings.seconds, names=names, nodes=self._settings.nodes
        )

    def _inject_in_order(self, nemesis: Nemesis, specs: list[FaultSpec]) -> None:
        """Injects one fault after the other. One that is skipped, for lack of a leader or a free node, is retried."""
        nemesis.stopped.wait(schedule.QUIET_S)

        def look(spec: FaultSpec) -> Pending | None:
            if not (self._outcome.problems or nemesis.stopped.is_set()):
                self._inject(nemesis, spec)
                if not any(fault.number == spec.number for fault in nemesis.faults):
                    is_held_up = any(not fault.t1 for fault in nemesis.faults)  # that fault's own wait judges it
                    marks = {"held up until": nemesis.now()} if is_held_up else {}
                    return Pending(f"the fault {spec.fault} has found no target", marks)
            return None

        for spec in specs:
            if stall := liveness.wait(partial(look, spec)):
                self._outcome.problems.append(stall.description)
            if self._outcome.problems or nemesis.stopped.wait(schedule.EACH_RECOVERY_S):
                return

    def _inject(self, nemesis: Nemesis, spec: FaultSpec) -> None:
        fault = faults.load(spec.fault)
        waits = fault.HARD and not spec.overlaps
        if waits and not nemesis.hard_fault_lock.acquire(timeout=HARD_FAULT_WAIT_S_MAX):
            nemesis.skipped += 1
            return
        try:
            if not nemesis.stopped.is_set():
                fault.inject(nemesis, spec)
        except Skipped:
            nemesis.skipped += 1
        except Exception as error:
            # A failing fault is a problem of the suite, and then the run can't be judged.
            self._outcome.problems.append(f"the fault {spec.fault} (number {spec.number}) failed: {error!r}")
        finally:
            if waits:
                nemesis.hard_fault_lock.release()

    def _restart_exited(self, nemesis: Nemesis) -> None:
        """Restarts the nodes that exited by themselves, as a service manager would."""
        for ended in nemesis.cluster.exits[self._restarted :]:
            self._restarted += 1
            if ended.node in nemesis.cluster.nodes:
                nemesis.cluster.start(ended.node)

    def _heal(self, nemesis: Nemesis) -> None:
        cluster, outcome = nemesis.cluster, self._outcome
        nemesis.network.clear()
        for name, node in cluster.nodes.items():
            node.disk.free_space()
            node.disk.set_sync()
            node.disk.set_clock(0.0)
            cluster.resume(name)
            cluster.start(name)
        began = time.monotonic()
        stall = cluster.wait_converged() or self._edges.start_all()
        for log in cluster.logs:
            stall = stall or cluster.wait_converged(log)
        outcome.converged_s = time.monotonic() - began
        if stall:
            cluster.stalls.append(stall._replace(description=f"after healing: {stall.description}"))

    # ------------------------------------------------------------------------------------------------------- checking
    def _check(self, cluster: Cluster, leaks: list[str]) -> None:
        outcome, nemesis = self._outcome, self._state.nemesis
        assert nemesis is not None
        began = time.monotonic()
        findings = Findings()
        inconclusive = findings.add_stalls(cluster.stalls)
        for ended in (*cluster.exits, *self._edges.exits):
            description = f"{ended.node} exited with code {ended.code}; see its log"
            findings.add("node-ended", description, t_ns=nemesis.since_epoch(ended.at_ns))
        for leak in leaks:
            findings.add("memory-leak", leak)
        for anomaly, description, t_ns in nemesis.anomalies:
            findings.add(anomaly, description, t_ns=t_ns)
        for name, file in self._log_files(cluster).items():
            check_stalls(name, file.read_bytes(), findings)
            check_child_exits(name, file.read_bytes(), findings)
        outcome.final_log = self._check_data(cluster, "main", outcome.history, findings)
        for log in cluster.logs:
            findings.prefix = f"{log}: "
            self._check_data(cluster, log, outcome.other_histories[log], findings)
        outcome.findings, outcome.counts = findings.described, findings.counts
        outcome.problems += inconclusive  # only now, because any problem hides phantoms
        outcome.problems += rows.untested(outcome.history, self._settings.workloads)
        outcome.problems += rooms.untested(outcome.history, self._settings.workloads)
        outcome.problems += lifetimes.untested(outcome.history, outcome.final_log, self._settings.workloads)
        outcome.checked_s += time.monotonic() - began
        if outcome.counts:
            self._keep_data(cluster)

    def _check_data(self, cluster: Cluster, log: str, history: History, findings: Findings) -> FinalLog:
        """Compares the data files of ``log`` with each other, and its history with them."""
        directories = {name: node.disk.data / log for name, node in cluster.nodes.items()}
        final_log, differences = read(directories, cluster=CLUSTER)
        for one in differences:
            if one.index == UNREADABLE:
                findings.add("unreadable-data", f"{one.node}: {one.description}")
            else:
                description = f"{one.node}: entry {one.index}, compared with {one.other}: {one.description}"
                findings.add("replica-divergence", description)
        if workloads.LIFETIMES in self._settings.workloads:
            lifetimes.check_lifetimes(history, findings)
        elif self._settings.is_trimmed:
            consumer_groups.check_backlog(history, findings)
        else:
            check(history, final_log, findings)
        if self._outcome.problems:
            findings.drop("phantom")  # a worker that ended early may have sent messages that the history lacks
        return final_log

    def _log_files(self, cluster: Cluster) -> dict[str, Path]:
        files = {name: one.log_file for group in (cluster.all_nodes, self._edges.all) for name, one in group.items()}
        return {name: file for name, file in files.items() if file.exists()}

    def _keep_logs(self, cluster: Cluster) -> None:
        for name, file in self._log_files(cluster).items():
            (self._settings.report / "nodes").mkdir(exist_ok=True)
            shutil.copyfile(file, self._settings.report / "nodes" / f"{name}.log")

    def _keep_data(self, cluster: Cluster) -> None:
        """After a violation, keeps the data files as evidence."""
        for name, node in cluster.nodes.items():
            for file in node.disk.data.glob(f"*/{node.disk.file.name}"):
                target = self._settings.report / "data" / name / file.parent.name
                target.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, target / file.name)

    def _show_progress(self, what: str, seconds: float = 0.0) -> None:
        self._on_progress(what, seconds, self._state)


def _join(threads: list[threading.Thread], timeout_s: float) -> bool:
    """Whether all have ended in time."""
    deadline = time.monotonic() + timeout_s
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return not any(thread.is_alive() for thread in threads)


@contextmanager
def _work_directory(report: Path, *, isolated: bool) -> Iterator[Path]:
    """A directory for the nodes: in memory if mounts are allowed, otherwise one that is removed at the end."""
    work = report / "work"
    work.mkdir(parents=True, exist_ok=True)
    if isolated:
        mount_disk(work, 512 << 20)
    try:
        yield work
    finally:
        if not isolated:
            shutil.rmtree(work, ignore_errors=True)
