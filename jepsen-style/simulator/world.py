"""One run of one seed: builds a cluster from a plan, injects faults, heals them, and runs the final checks.

All randomness derives from the seed. PySyncObj keeps its `Node` objects in sets, whose order depends on Python's hash
seed, so their hashes are fixed here. A seed then gives the same run in every process.
"""

from __future__ import annotations

import random
import zlib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from lanyinglog.client.network import zones as client_zones
from lanyinglog.client.producer import accumulator
from lanyinglog.gateway.http import http
from lanyinglog.log import applier, core, loop, scrub, trimmer
from lanyinglog.log.tables import applied as applied_tables
from lanyinglog.log.tables import row_age
from lanyinglog.machine.commands import KIND_PURGE, SINCE
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.mqtt.server.client import ServedMqttClient
from lanyinglog.net import websocket
from lanyinglog.node import leadership
from lanyinglog.raft import engine, flow_control, rate_limit, snapshots
from lanyinglog.raft.engine import EngineNode
from lanyinglog.session import hub
from simulator.checkers.consumer_groups import SMALL_LIMITS
from simulator.cluster import byte_streams, edge, log_supervisors
from simulator.cluster.cluster import Cluster
from simulator.cluster.index_limits import index_limits
from simulator.cluster.node import NEWEST_LEVEL
from simulator.cluster.old_log import store_old_log
from simulator.cluster.trio_run import run_on_trio
from simulator.cluster.zones import HEALTHY_TIMEOUTS, LeaderPreference
from simulator.environment import Environment
from simulator.final_checks import convergence
from simulator.final_checks.bad_disks import BadDisks
from simulator.final_checks.elections import ElectionScenarios
from simulator.final_checks.erasure import compact_and_check
from simulator.final_checks.index_repair import wait_until_indexed
from simulator.final_checks.liveness import LIVE_WITHIN, LivenessChecker
from simulator.final_checks.mqtt_cut_off import cut_off_a_node
from simulator.final_checks.zone_failover import ZoneFailover
from simulator.history import Violation
from simulator.nemesis.backup_restore import BackupRestore
from simulator.nemesis.compaction import CompactionFaults, compaction_limits
from simulator.nemesis.deletions import Deleter
from simulator.nemesis.edge_faults import EdgeFaults
from simulator.nemesis.faults import Nemesis
from simulator.nemesis.index_faults import IndexFaults
from simulator.nemesis.membership import MemberChanges
from simulator.nemesis.rolling_upgrade import RollingUpgrade
from simulator.operator_run import OperatorRun
from simulator.plan import EXTRA_RUNS, Plan, add_conditions, make_plan
from simulator.workloads import (
    application,
    conditional_writers,
    edge_visitors,
    expiring_rows,
    http_clients,
    mqtt_devices,
    shop,
)
from simulator.workloads.clients import Clients
from simulator.workloads.edge_visitors import EdgeVisitors
from simulator.workloads.leader_reads import LeaderReads
from simulator.workloads.log_operator import LogOperator
from simulator.workloads.mqtt_devices import MqttWorkload
from simulator.workloads.node_audits import NodeAudits
from simulator.workloads.token_revocation import TokenWorkload


class _Hashes(dict[str, int]):
    """Maps each name to a hash that is the same in every process."""

    def __missing__(self, name: str) -> int:
        self[name] = zlib.crc32(name.encode())
        return self[name]


_hashes = _Hashes()
EngineNode.__hash__ = lambda self: _hashes[self.name]  # type: ignore[method-assign]


@dataclass(slots=True)
class Outcome:
    """The result of a run. ``violation`` is None if every property held."""

    seed: int
    violation: Violation | None
    steps: int
    virtual_s: float
    acknowledged: int
    elections: int
    faults: dict[str, int]
    plan: str
    digest: str = ""
    explanation: list[str] = field(default_factory=list)
    events: list[str] = field(default_factory=list)


class World:
    """Builds the parts of one run, and takes them through its phases: start, faults, healing, final checks."""

    def __init__(self, plan: Plan, rng: random.Random) -> None:
        self.env = Environment(plan, rng)
        self.cluster = cluster = Cluster(self.env)
        self._members = MemberChanges(cluster)
        self._nemesis = Nemesis(cluster, self._members)
        self.clients = Clients(cluster, self._nemesis)
        self._tokens = TokenWorkload(cluster, self._nemesis)
        self._audits = NodeAudits(cluster)
        self._mqtt = MqttWorkload(cluster, self._nemesis) if plan.mqtt else None
        self._logs = LogOperator(cluster, self._nemesis, self.clients.producers) if plan.logs else None
        self._edge_faults = EdgeFaults(cluster, self._nemesis)
        self._visitors = EdgeVisitors(cluster) if plan.edges and not plan.rules else None

    def run(self) -> None:
        """Runs all phases. Raises the `Violation` that ends the run."""
        self.start()
        self.env.scheduler.run_until(self.env.plan.faults_s)
        self.finish()

    def start(self) -> None:
        """Starts nodes, clients and faults."""
        if self.env.plan.old_log:
            store_old_log(self.cluster)
        self.cluster.start()
        self.clients.start()
        self._members.begin()
        LeaderPreference(self.cluster).begin()
        self._nemesis.start()
        BackupRestore(self.cluster).begin()
        self._tokens.begin()
        IndexFaults(self.cluster).begin()
        self._audits.begin()
        if self.env.plan.reads:
            LeaderReads(self.cluster).begin()
        if self._mqtt is not None:
            self._mqtt.start()
        if self._logs is not None:
            self._logs.start()
        if self.env.plan.on_trio and self.env.plan.upgrades:
            RollingUpgrade(self.cluster).begin()
        if self._visitors is not None:
            self._visitors.start()
        if self.env.plan.edges:
            self._edge_faults.begin()
        CompactionFaults(self.cluster).begin()
        Deleter(self.cluster).begin()

    def finish(self) -> None:
        """Heals all faults, and runs the final checks."""
        scheduler = self.env.scheduler
        scheduler.at(scheduler.now, self._heal)
        scheduler.run_until(scheduler.now)
        liveness = LivenessChecker(self.cluster, self.clients)
        self._finish_clients(liveness)
        if self._mqtt is not None:
            self._finish_mqtt(self._mqtt, liveness)
        if self.env.plan.rules:
            self._finish_rules(liveness)
        elif self.env.plan.hold:
            self._finish_retention(liveness)
        self._stage_scenarios(liveness)
        self._check_convergence(liveness)
        if self._logs is not None:
            self._finish_logs(self._logs, liveness)
        if self._visitors is not None:
            self._finish_edges(self._visitors, liveness)
        if self.env.plan.index_faults:
            wait_until_indexed(liveness)
        self._audits.check_at_end(liveness.healthy_nodes())

    def _heal(self) -> None:
        self._nemesis.heal()
        self._edge_faults.heal()
        self.clients.applications.heal()

    def _finish_clients(self, liveness: LivenessChecker) -> None:
        clients = self.clients
        for producer in clients.producers:
            producer.closing = True
        liveness.within("all producers finish", lambda: all(each.done for each in clients.producers))
        # A single worker may hold every message, and still handles those that retention has removed meanwhile.
        timeouts = LIVE_WITHIN + len(self.cluster.committed_log.messages)
        liveness.within("all groups and watches are done", lambda: clients.applications.are_done, timeouts=timeouts)

    def _finish_mqtt(self, mqtt: MqttWorkload, liveness: LivenessChecker) -> None:
        try:
            liveness.within("all MQTT clients are done", lambda: mqtt.is_done)
            self.env.scheduler.run_until(self.env.scheduler.now + 1)  # for the last messages at QoS 0
            if self.env.plan.nodes >= 3:
                liveness.within("all nodes have the same log", liveness.logs_match)
                cut_off_a_node(self.cluster, liveness, mqtt.checker)
                liveness.within("all MQTT clients are back", lambda: mqtt.is_done)
            liveness.within("all nodes have the same log", liveness.logs_match)
            audits = mqtt.audit_retained()
            liveness.within("each node sends the retained messages", lambda: all(one.is_done for one in audits))
        except Violation as violation:
            raise Violation(violation.rule, "; ".join([violation.detail, *mqtt.describe()]), *violation.about) from None

    def _finish_retention(self, liveness: LivenessChecker) -> None:
        holds = self.clients.applications.holds
        try:
            liveness.within("the log is within its limit", lambda: holds.is_within_limit)
        except Violation as violation:
            raise Violation("retention goes on", f"{holds.describe()}; {violation.detail}") from None

    def _finish_rules(self, liveness: LivenessChecker) -> None:
        rules = self.clients.applications.rules
        try:
            liveness.within("all messages but the kept ones have expired", lambda: not rules.overdue)
        except Violation as violation:
            raise Violation("rules go on", f"the seqs {rules.overdue[:9]} remain; {violation.detail}") from None

    def _finish_logs(self, operator: LogOperator, liveness: LivenessChecker) -> None:
        try:
            liveness.within("each node runs its logs, and no others", lambda: not operator.unfinished())
        except Violation as violation:
            raise Violation(violation.rule, "; ".join([violation.detail, *operator.unfinished()])) from None

    def _finish_edges(self, visitors: EdgeVisitors, liveness: LivenessChecker) -> None:
        edges = self.cluster.edges.values()
        liveness.within("all edges have the whole log", lambda: all(edge.is_current for edge in edges))
        last = visitors.visit_each_edge()
        liveness.within("a new subscriber at each edge reads all", lambda: all(one.has_read_all for one in last))

    def _stage_scenarios(self, liveness: LivenessChecker) -> None:
        plan = self.env.plan
        for is_planned, scenario in (
            (plan.election_scenarios, ElectionScenarios),
            (plan.election_scenarios, BadDisks),
            (plan.zones, ZoneFailover),
        ):
            if is_planned and not any(node.unrecoverable or node.disk.damaged for node in self.cluster.nodes.values()):
                liveness.wait_until_stable()
                scenario(self.cluster, liveness).run()

    def _check_convergence(self, liveness: LivenessChecker) -> None:
        plan = self.env.plan
        if plan.changes_members:
            liveness.within("the members are known", self._members.settle)
        liveness.within("damage is repaired", liveness.damage_repaired)
        if plan.compacts:
            compact_and_check(self.cluster, liveness)
        liveness.within("all nodes have the same log", liveness.logs_match)
        if plan.tokens:
            self._tokens.check_at_end(liveness.healthy_nodes(), LIVE_WITHIN)
            liveness.within("all nodes have the same log", liveness.logs_match)
        convergence.check_state(liveness.healthy_nodes())
        convergence.check_bases(liveness.healthy_nodes(), self.cluster.committed_log)
        liveness.within("all subscribers read to the end", liveness.all_read)
        convergence.check_batches(self.clients.producers, self.cluster.committed_log)


_KINDS = {
    "lmdb": "on lmdb",
    "on_trio": "on trio",
    "encoded_frames": "with frames as bytes",
    "drift": "with drifting clocks",
    "election_scenarios": "with election scenarios",
    "restores": "with restores",
    "mixed_producers": "with mixed producers",
    "upgrades": "of two versions",
    "old_log": "from an old log",
    "groups": "with groups",
    "group_changes": "with changes of groups",
    "web": "with HTTP",
    "tokens": "with tokens",
    "index_faults": "with index faults",
    "purges": "with purges",
    "deletions": "with deletions",
    "tables": "with tables",
    "mqtt": "with MQTT",
    "edges": "with edges",
    "logs": "with several logs",
    "expiry": "with rows that expire",
    "stock": "with increments",
    "jobs": "with jobs of mixed length",
    "hold": "with workers that stay away",
    "rules": "with retention rules",
    "keys": "with repeated keys",
    "reads": "with linearizable reads",
    "conditions": "with conditions",
    "operator": "with an operator's mistake",
    "zones": "in zones",
    "rests_often": "with many rests",
}
"""The features of a plan that a summary counts, with their labels."""


@contextmanager
def _scaled_limits(env: Environment) -> Iterator[None]:
    """Scales the product's limits down so that short runs reach them, and gives it virtual time and I/O."""
    plan, scheduler = env.plan, env.scheduler
    scale = plan.timing.election_timeout_s
    changes: tuple[tuple[Any, str, Any], ...] = (
        (trimmer, "STEP_ENTRIES_MAX", plan.trim_step_entries),
        (trimmer, "UNLIMITED_EXCESS_BYTES_MAX", plan.excess_bytes_max),
        (rate_limit, "BURST_BYTES", plan.catch_up_burst_bytes),
        (rate_limit, "ENTRY_BYTES", plan.catch_up_burst_bytes // 512),
        (scrub, "STEP_ENTRIES_MAX", 1_024),  # a run has time for only a few steps
        (engine, "APPEND_ENTRIES_MAX", plan.append_entries_max),
        (snapshots, "CHUNK_BYTES", plan.snapshot_chunk_bytes),
        (snapshots, "HOLD_S", plan.snapshot_hold_s),
        (snapshots, "ASK_AGAIN_S", snapshots.ASK_AGAIN_S * scale),
        (applier, "CHECKPOINT_S", applier.CHECKPOINT_S * scale),
        (loop, "STORAGE_RETRY_S", loop.STORAGE_RETRY_S * scale),
        (core, "RETENTION_CHECK_S", core.RETENTION_CHECK_S * scale / 5),
        (FeatureLevel, "KNOWN", NEWEST_LEVEL),
        (flow_control, "REST_S", scale / 10 if plan.rests_often else flow_control.REST_S),
        (flow_control, "QUICK_S", scale if plan.rests_often else flow_control.QUICK_S),
        (flow_control, "REST_BYTES_MAX", 1_000 if plan.rests_often else flow_control.REST_BYTES_MAX),
        (leadership, "HEALTHY_S", HEALTHY_TIMEOUTS * scale),
        (client_zones, "random", SimpleNamespace(random=lambda: env.rng.random())),
        (accumulator, "time", SimpleNamespace(monotonic=lambda: scheduler.now)),
        (hub, "write", byte_streams.write),
        (http, "read", byte_streams.read),
        (http, "write", byte_streams.write),
        (websocket, "unacknowledged_bytes", lambda socket: 0),
        (applied_tables, "PAGE_BYTES", 80 if plan.seed % 10 < 5 or plan.on_trio else applied_tables.PAGE_BYTES),
        (row_age, "UNSEEN_JUMP_S_MAX", 0),  # a day would hide every mistake with the simulated jumps
        *index_limits(plan),
        *compaction_limits(plan),
        *conditional_writers.small_limits(plan),
        *mqtt_devices.small_limits(plan),
        *(application.replacements(env) if plan.on_trio else ()),
        *(edge.replacements(env) if plan.edges else ()),
        *(edge_visitors.replacements(env) if plan.edges else ()),
        *(log_supervisors.replacements(env) if plan.logs else ()),
        *shop.replacements(env),
        *expiring_rows.replacements(env),
        *(SMALL_LIMITS if plan.large_batches else ()),
        *(http_clients.replacements(env) if plan.web else ()),
        (ServedMqttClient, "_on_bug", lambda self, error: env.fail(Violation("no crash", f"MQTT: {error!r}"))),
    )
    since = SINCE[KIND_PURGE]
    before = [getattr(module, name) for module, name, _ in changes]
    for module, name, value in changes:
        setattr(module, name, value)
    if plan.upgrades and not plan.purges:
        SINCE[KIND_PURGE] = NEWEST_LEVEL  # stands for what only the newer version knows
    try:
        yield
    finally:
        SINCE[KIND_PURGE] = since
        for (module, name, _), value in zip(changes, before, strict=True):
            setattr(module, name, value)


def simulate(
    seed: int, *, trace: bool = False, digest: bool = False, only: str | None = None, conditions: bool | None = None
) -> Outcome:
    """Runs ``seed``. ``trace`` keeps every event as text, and ``digest`` hashes them. With ``only``, any seed has that
    one of `EXTRA_RUNS`, and no other run. ``conditions`` overrides whether the seed has conditional writers."""
    if only is not None:
        rng = random.Random(f"{seed} {only}")
        plan = add_conditions(EXTRA_RUNS[only].make_plan(seed, rng), conditions)
        return simulate_plan(plan, rng, trace=trace, digest=digest)
    rng = random.Random(seed)
    outcome = simulate_plan(add_conditions(make_plan(seed, rng), conditions), rng, trace=trace, digest=digest)
    for name, run in EXTRA_RUNS.items():
        if outcome.violation is None and seed % run.period == run.remainder:
            outcome = _joined(outcome, simulate(seed, trace=trace, digest=digest, only=name, conditions=conditions))
    return outcome


def _joined(first: Outcome, second: Outcome) -> Outcome:
    return Outcome(
        first.seed,
        second.violation,
        first.steps + second.steps,
        first.virtual_s + second.virtual_s,
        first.acknowledged + second.acknowledged,
        first.elections + second.elections,
        dict(Counter(first.faults) + Counter(second.faults)),
        f"{first.plan}; then {second.plan}",
        first.digest + second.digest,
        second.explanation,
        first.events + second.events,
    )


def simulate_plan(plan: Plan, rng: random.Random, *, trace: bool = False, digest: bool = False) -> Outcome:
    """Like `simulate`, for a plan that was changed by hand."""
    description = plan.describe()  # before healing changes it
    world = OperatorRun(plan, rng) if plan.operator else World(plan, rng)
    env, cluster = world.env, world.cluster
    violation: Violation | None = None
    try:
        with _scaled_limits(env):
            if plan.on_trio:
                run_on_trio(cluster, world.run)
            else:
                world.run()
    except Violation as broken:
        violation = broken
    finally:
        cluster.close()
    faults = dict(env.fault_counts)
    repaired = sum(node.disk.repaired for node in cluster.nodes.values())
    if repaired:
        faults["entry repaired"] = repaired
    faults.update({f"message {name}": count for name, count in cluster.network.counts.items() if count})
    faults.update({f"run {label}": 1 for name, label in _KINDS.items() if getattr(plan, name)})
    faults[f"run of {plan.nodes} nodes"] = 1
    outcome = Outcome(
        plan.seed,
        violation,
        env.scheduler.steps,
        env.scheduler.now,
        cluster.committed_log.acknowledged,
        cluster.invariants.elections,
        faults,
        description,
    )
    if violation is not None:
        outcome.explanation = env.history.explain(violation)
    if digest:
        outcome.digest = env.history.digest()
    if trace:
        outcome.events = [str(event) for event in env.history.events]
    return outcome
