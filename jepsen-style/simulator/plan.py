"""Decides everything about a run from its seed: the cluster, its timing, the workload, and the faults.

Each seed enables only a few kinds of faults, at its own rates (swarm testing). A run with all faults at once would hide
defects that only show when most of the cluster is healthy, and the other way round.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from lanyinglog.log.batcher import BatcherLimits
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.engine import APPEND_ENTRIES_MAX

FAULTS = (
    "kill",
    "kill_at_step",
    "power_cut_one",
    "power_cut_some",
    "power_cut_all",
    "pause",
    "partition_halves",
    "partition_leader",
    "minority_leader",
    "partition_ring",
    "partition_bridge",
    "one_way",
    "clog",
    "reset",
    "client_cut",
    "clock_jump",
    "disk_slow",
    "disk_full",
    "disk_error",
    "corrupt",
    "transfer",
    "restart_cleanly",
    "long_gone",
    "wipe",
    "member_add",
    "member_remove",
)
"""The faults that a plan can enable, each at its own rate."""


ZONE_FAULTS = ("zone_cut", "zone_power", "zone_slow")
"""Further faults for runs with zones."""
ZONES = {3: ("abc", "abc", "aab"), 5: ("aabbc", "aaabc", "abcab", "abcde")}
"""Number of nodes -> the zones of each. In some, the first zone has a majority."""

CONDITIONS_SHARE = 0.5
"""The share of seeds whose runs have conditions."""
CONDITIONAL_WRITERS = 2

_PLAIN_SEED = 12
"""A seed whose number selects none of the features in `_choose_kind`."""


@dataclass(slots=True)
class Plan:
    """The cluster, workload and faults of one seed. Seconds are virtual."""

    seed: int
    nodes: int = 3
    timing: ElectionTiming = field(default_factory=ElectionTiming)
    lmdb: bool = False
    faults_s: float = 6.0
    """How long faults go on before everything is healed."""
    rates: dict[str, float] = field(default_factory=dict)
    """Fault -> occurrences per second, for the faults that this seed enables."""
    link_s: tuple[float, float] = (0.0001, 0.001)
    disk_s: tuple[float, float] = (0.0005, 0.003)
    loop_s: float = 0.0002
    steps_per_message: bool = False
    """Whether the loop steps after each peer message, instead of after several."""
    loss: float = 0.0
    duplication: float = 0.0
    reordering: float = 0.0
    frame_corruption: float = 0.0
    encoded_frames: bool = False
    """Whether peer messages travel as the bytes of their frames."""
    drift: float = 0.0
    """The nodes' clocks run too fast or too slow by up to this share."""
    checkpoint_entries: int = 16
    cache_bytes_max: int = 32 << 20
    catch_up_bytes_s: float = 32 << 20
    catch_up_burst_bytes: int = 1 << 20
    append_entries_max: int = APPEND_ENTRIES_MAX
    entries_in_flight_max: int = 8
    pipelined_bytes_min: int = 1
    quorum_wait_per_entry_s: float = math.inf
    """Only `make_distant_plan` turns the pacing of entries on, so that regression seeds stay the same."""
    mixed_producers: bool = False
    """Whether producers mix all ways to publish (`workloads.mixed_producer`)."""
    rests_often: bool = False
    """Whether followers rest although links, disks and producers are slow (`lanyinglog.raft.flow_control`)."""
    producers: int = 2
    subscribers: int = 2
    batches: int = 40
    """The number of batches of each producer."""
    pause_between_batches_s: float = 0.05
    give_up_rate: float = 0.0
    """The probability that a producer abandons its batches after an error."""
    keep_messages: int | None = None
    keep_age_s: int | None = None
    """Limits of retention, which the operator sets at the beginning."""
    keep_bytes: int | None = None
    """Only runs with purges have this limit, because compaction decides what it counts."""
    trim_step_entries: int = 64
    excess_bytes_max: int = 256 << 20
    snapshot_chunk_bytes: int = 256 << 10
    snapshot_hold_s: float = 30.0
    repeated_parts: float = 0.0
    """The share of snapshot messages that are duplicated while the transfer is running."""
    install_kills: float = 0.0
    """The probability that a node crashes at a step of installing a snapshot."""
    bad_batches: float = 0.0
    """The share of batches with corrupt bytes, which every node rejects."""
    spare_nodes: int = 0
    """The number of nodes that may be added."""
    restores: int = 0
    """How often the whole cluster is restored from a backup (`nemesis.backup_restore`)."""
    upgrades: bool = False
    """Whether nodes start on the previous version, and are upgraded at a later restart."""
    old_log: bool = False
    """Whether the nodes begin with a stored log whose feature level is below the floor (`cluster.old_log`)."""
    groups: int = 0
    """The number of consumer groups (`workloads.group_workers`)."""
    group_changes: bool = False
    """Whether an operator changes one more group, and cancels delayed messages (`workloads.group_changes`)."""
    large_batches: bool = False
    """Whether each producer sends one keyed batch that is many times as large as the limits of groups, which are
    scaled down (`checkers.consumer_groups.SMALL_LIMITS`)."""
    web: bool = False
    """Whether some applications use HTTP (`workloads.http_clients`)."""
    on_trio: bool = False
    """Whether the product's driver and sessions run too, on trio (`cluster.trio_node`)."""
    tokens: bool = False
    """Whether tokens are presented and revoked while clocks are wrong (`workloads.token_revocation`)."""
    index_faults: bool = False
    """Whether the topic index has tiny limits, more topics, and damaged files (`nemesis.index_faults`)."""
    purges: bool = False
    """Whether an operator purges topics."""
    tables: bool = False
    """Whether producers and transactions change tables. In runs on trio, an application watches them."""
    mqtt: bool = False
    """Whether this is a run of MQTT clients (`make_mqtt_plan`)."""
    edges: int = 0
    """The number of edges, at which all clients then connect (`make_edges_plan`)."""
    restores_keep_name: bool = False
    """Whether a restored cluster has the name that edges know, as after a second restore. Otherwise they refuse it."""
    logs: bool = False
    """Whether an operator creates and removes logs (`make_logs_plan`)."""
    operator: bool = False
    """Whether it is an `OperatorRun`."""
    expiry: bool = False
    """Whether the rows of a table expire (`make_expiry_plan`)."""
    stock: bool = False
    """Whether shops sell a stock by increments (`make_stock_plan`)."""
    jobs: bool = False
    """Whether the workers have slots, and jobs of mixed length (`make_jobs_plan`)."""
    sole_worker: bool = False
    """Whether the group has one worker, whose order is checked (`make_order_plan`)."""
    hold: bool = False
    """Whether workers stay away, and dead letters wait, under a tight limit of retention (`make_hold_plan`)."""
    rules: bool = False
    """Whether topics have their own lifetimes, which an operator changes (`make_rules_plan`)."""
    keys: bool = False
    """Whether applications repeat idempotency keys."""
    reads: bool = False
    """Whether nodes ask leaders for linearizable reads."""
    conditions: bool = False
    """Whether writers race with conditions (`add_conditions`)."""
    slow_conditions: bool = False
    """Whether the leader's limits of work are so small that most conditions need a read in a thread."""
    zones: str = ""
    """The zone of each node, as one letter. Empty without zones."""
    election_scenarios: bool = False
    """Whether the run ends with `final_checks.elections` and `final_checks.bad_disks`."""

    @property
    def deletions(self) -> bool:
        """Whether a client deletes single messages. Half of the runs with purges have one."""
        return self.purges and not self.logs and random.Random(f"{self.seed} deletions").random() < 0.5

    @property
    def compacts(self) -> bool:
        """Whether messages are hidden, so that nodes compact their entries."""
        return self.purges or self.rules

    @property
    def changes_members(self) -> bool:
        """Whether nodes are added or removed."""
        return bool({"member_add", "member_remove"} & self.rates.keys())

    def describe(self) -> str:
        """The plan as one readable line."""
        faults = ", ".join(f"{name} {rate:.2g}/s" for name, rate in self.rates.items())
        stream = ", ".join(
            f"{name} {getattr(self, name):.2g}"
            for name in ("loss", "duplication", "reordering", "frame_corruption", "drift")
            if getattr(self, name)
        )
        where = (" on lmdb" if self.lmdb else "") + (" on trio" if self.on_trio else "")
        limits = {"messages": self.keep_messages, "bytes": self.keep_bytes, "s": self.keep_age_s}
        keeps = " and ".join(f"{limit} {name}" for name, limit in limits.items() if limit is not None)
        where += f", keeping {keeps}" if keeps else ""
        where += ", from an old log" if self.old_log else ""
        where += f", restored {self.restores} times" if self.restores else ""
        where += f", {self.groups} groups" if self.groups else ""
        where += " and one that changes" if self.group_changes else ""
        where += " with large batches" if self.large_batches else ""
        where += ", with HTTP" if self.web else ""
        where += ", with tokens" if self.tokens else ""
        where += ", with index faults" if self.index_faults else ""
        where += ", with purges" if self.purges else ""
        where += " and deletions" if self.deletions else ""
        where += ", with tables" if self.tables else ""
        where += ", with an operator's mistake" if self.operator else ""
        where += ", with MQTT" if self.mqtt else ""
        where += f", {self.edges} edges" if self.edges else ""
        where += ", with several logs" if self.logs else ""
        where += ", with rows that expire" if self.expiry else ""
        where += ", with increments" if self.stock else ""
        where += ", with jobs of mixed length" if self.jobs else ""
        where += ", with workers that stay away" if self.hold else ""
        where += ", with retention rules" if self.rules else ""
        where += ", with repeated keys" if self.keys else ""
        where += ", with linearizable reads" if self.reads else ""
        where += ", with conditions" if self.conditions else ""
        where += f", zones {self.zones}" if self.zones else ""
        return (
            f"{self.nodes} nodes{where}, {self.producers} producers, {self.subscribers} subscribers,"
            f" {self.faults_s:.1f} s of [{faults}{'; ' + stream if stream else ''}]"
        )


def make_plan(seed: int, rng: random.Random) -> Plan:
    """The plan of ``seed``. All randomness of the run comes from ``rng``."""
    nodes = rng.choices((1, 3, 5), (8, 57, 35))[0]
    election_s = rng.choice((0.3, 0.3, 0.5, 1.0))
    plan = Plan(seed, nodes, ElectionTiming(heartbeat_s=election_s / 10, election_timeout_s=election_s))
    plan.lmdb = rng.random() < 1 / 60
    plan.faults_s = election_s * rng.uniform(4, 16)
    plan.link_s = rng.choice(((0.0001, 0.0006), (0.0002, 0.003), (0.0002, 0.003), (0.002, election_s / 12)))
    plan.disk_s = rng.choice(((0.0003, 0.001), (0.0005, 0.004), (0.001, election_s / 10)))
    plan.loop_s = rng.choice((0.0001, 0.0003, 0.002))
    plan.checkpoint_entries = rng.choice((1, 4, 16, 64))
    plan.cache_bytes_max = rng.choice((0, 2_000, 32 << 20))
    if rng.random() < 0.5:
        plan.catch_up_bytes_s, plan.catch_up_burst_bytes = 5_000 / election_s, 200
    plan.entries_in_flight_max = rng.choice((1, 2, 8, 8))
    if seed % 4 == 0:  # draws no random number, so that regression seeds stay the same
        plan.pipelined_bytes_min = BatcherLimits().pipelined_bytes_min
    if seed % 7 == 6:
        plan.append_entries_max = 3
    plan.steps_per_message = seed % 2 == 1
    plan.producers = rng.choice((1, 2, 2, 3))
    plan.subscribers = rng.choice((1, 2))
    plan.batches = rng.randint(10, 60)
    plan.pause_between_batches_s = plan.faults_s / plan.batches * rng.uniform(0.1, 1.0)
    plan.give_up_rate = rng.choice((0.0, 0.0, 0.2))
    plan.bad_batches = rng.choice((0.0, 0.0, 0.05))
    plan.encoded_frames = rng.random() < 0.1
    plan.election_scenarios = nodes > 1 and rng.random() < 0.25
    _choose_faults(plan, rng)
    _choose_retention(plan, rng)
    if plan.changes_members:
        # Only one disk may be lost at a time, and a change of members would make other majorities.
        plan.election_scenarios = False
        for name in ("wipe", "corrupt"):
            plan.rates.pop(name, None)
        plan.spare_nodes = 2 if "member_add" in plan.rates else 0
    _choose_kind(plan, rng)
    return plan


def make_mqtt_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual timing and faults, in which MQTT clients replace most others.

    Its election timeout is a second, because MQTT counts in seconds, so those can't be scaled.
    """
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(1.0,))
    plan = replace(plan, mqtt=True, producers=1, subscribers=0, batches=5, pause_between_batches_s=1.0)
    # A large session has hundreds of rows. With a round trip for each, a snapshot would outlast the liveness bound.
    plan.snapshot_chunk_bytes = max(plan.snapshot_chunk_bytes, 500)
    plan.timing = ElectionTiming(heartbeat_s=0.25, election_timeout_s=1.0)
    plan.faults_s, plan.rests_often = min(plan.faults_s + 2, 12), rng.random() < 0.2
    if rng.random() < 0.3:  # so that most messages are owed to the end
        plan.keep_messages = plan.keep_age_s = None
    elif plan.rates and plan.nodes > 1:
        plan.rates.setdefault("wipe", 0.1)
    return plan


def make_edges_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual faults, in which all clients use edges. Those have faults of their own.

    Its election timeout is a second, because edges have intervals that do not scale with it.
    """
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(1.0,))
    plan.timing = ElectionTiming(heartbeat_s=0.2, election_timeout_s=1.0)
    plan.edges, plan.purges = rng.choice((1, 2, 2)), rng.random() < 0.7
    plan.producers, plan.faults_s = min(plan.producers, 2), min(plan.faults_s + 2, 12)
    plan.pause_between_batches_s = plan.faults_s / plan.batches * rng.uniform(0.6, 1.2)
    plan.restores = int(rng.random() < 0.25 and not plan.lmdb)
    plan.restores_keep_name = rng.random() < 0.7
    plan.rates.pop("clock_jump", None)  # the runs with tokens have wrong clocks
    return plan


def make_logs_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual faults, in which an operator creates and removes logs for the topics of the producers."""
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(0.5, 1.0))
    plan.logs = plan.purges = True
    plan.rates.pop("clock_jump", None)  # delayed messages would wait for hours
    plan.subscribers, plan.producers, plan.bad_batches = 1, min(plan.producers, 2), 0.0
    plan.faults_s = max(plan.faults_s, 8 * plan.timing.election_timeout_s)
    plan.pause_between_batches_s = plan.faults_s / plan.batches
    plan.restores = int(rng.random() < 0.25 and not plan.lmdb)
    return plan


def make_expiry_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual faults, in which rows expire while clocks jump. Ages are whole seconds."""
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(1.0,))
    plan = replace(plan, expiry=True, producers=1, subscribers=0, batches=5, pause_between_batches_s=1.0)
    plan.timing = ElectionTiming(heartbeat_s=0.25, election_timeout_s=1.0)
    plan.faults_s, plan.rates["clock_jump"] = min(plan.faults_s + 4, 12), rng.choice((0.3, 1.5))
    return plan


def make_stock_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual faults and more elections, in which shops compete for two products."""
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(1.0,))
    plan = replace(plan, stock=True, producers=1, subscribers=0, batches=5, pause_between_batches_s=1.0)
    plan.faults_s, plan.rates["transfer"] = min(plan.faults_s + 2, 8), 0.3
    plan.rates.pop("clock_jump", None)
    return plan


def make_distant_plan(seed: int, rng: random.Random) -> Plan:
    """A usual plan or one with shops, in which busy producers wait for the network, and small entries are pipelined."""
    make = rng.choice((make_plan, make_plan, make_stock_plan))
    plan = make(rng.getrandbits(32), rng)
    while plan.nodes == 1:
        plan = make(rng.getrandbits(32), rng)
    limits = BatcherLimits()
    link_s_max = plan.timing.election_timeout_s / rng.choice((20, 60))
    return replace(
        plan,
        seed=seed,
        link_s=(link_s_max / 2, link_s_max),
        disk_s=(0.0005, 0.004),
        entries_in_flight_max=limits.entries_in_flight_max,
        pipelined_bytes_min=limits.pipelined_bytes_min,
        quorum_wait_per_entry_s=limits.quorum_wait_per_entry_s,
        batches=2 * plan.batches,
        pause_between_batches_s=plan.pause_between_batches_s / 2,
    )


def make_jobs_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual faults, after which jobs are timed. Its links and disks are those of one data centre."""
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(1.0,))
    plan = replace(plan, jobs=True, groups=1, producers=1, subscribers=0, batches=2, pause_between_batches_s=1.0)
    plan.timing = ElectionTiming(heartbeat_s=0.2, election_timeout_s=1.0)
    plan.link_s, plan.disk_s = (0.0002, 0.003), (0.0005, 0.004)
    plan.faults_s = min(plan.faults_s, 5)
    plan.keep_messages = plan.keep_age_s = None
    plan.rates.pop("clock_jump", None)
    return plan


def make_order_plan(seed: int, rng: random.Random) -> Plan:
    """Like `make_jobs_plan`, with time for several leaders."""
    return replace(make_jobs_plan(seed, rng), sole_worker=True, faults_s=12)


def make_hold_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual faults and a tight limit, in which groups hold back retention. Half are upgrades."""
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(1.0,))
    plan = replace(plan, hold=True, producers=1, subscribers=0, batches=20, pause_between_batches_s=0.6, faults_s=12)
    plan.timing = ElectionTiming(heartbeat_s=0.25, election_timeout_s=1.0)
    plan.keep_messages, plan.keep_age_s = rng.choice((1, 5, 20)), None
    plan.upgrades = rng.random() < 0.5
    plan.rates.pop("clock_jump", None)  # failed jobs would wait for hours
    return plan


def make_rules_plan(seed: int, rng: random.Random) -> Plan:
    """Like `make_hold_plan`, but rules take the place of the log's limit. In a third, the clients use edges."""
    plan = replace(make_hold_plan(seed, rng), rules=True, keep_messages=None)
    if rng.random() < 1 / 3:
        plan.edges, plan.upgrades = rng.choice((1, 2)), False
    return plan


def make_keys_plan(seed: int, rng: random.Random) -> Plan:
    """A plan with the usual faults, in which applications repeat idempotency keys. Half are upgrades."""
    plan = _plan_on_trio(seed, rng, election_timeouts_s=(1.0,))
    plan = replace(plan, keys=True, producers=1, subscribers=0, batches=5, faults_s=10)
    plan.upgrades = rng.random() < 0.5
    plan.rates.pop("clock_jump", None)  # keys would expire
    return plan


def make_reads_plan(seed: int, rng: random.Random) -> Plan:
    """A plan in which leaders are often deposed without knowing it, while members change or disks are emptied."""
    while (plan := make_plan(_PLAIN_SEED, rng)).nodes == 1 or plan.on_trio or plan.lmdb:
        pass
    # Only one disk may be lost at a time, and a change of members would make other majorities.
    changes = rng.choice((("wipe",), ("member_add", "member_remove")))
    faults = ("pause", "partition_leader", "minority_leader", "partition_halves", "transfer", *changes)
    timeout_s = plan.timing.election_timeout_s
    rates = {name: rng.choice((0.1, 0.3)) / timeout_s for name in faults}
    plan = replace(plan, seed=seed, reads=True, rates=rates, election_scenarios=False, faults_s=16 * timeout_s)
    plan.spare_nodes = 2 * plan.changes_members
    plan.producers, plan.subscribers, plan.batches, plan.pause_between_batches_s = 3, 0, 40, timeout_s / 3
    return plan


def make_operator_plan(seed: int, rng: random.Random) -> Plan:
    """A plan for `OperatorRun`, which has its own faults and clients. Short appends let crashes split a catch-up."""
    plan = Plan(seed, operator=True, spare_nodes=2, producers=1, subscribers=0, steps_per_message=rng.random() < 0.5)
    plan.append_entries_max, plan.checkpoint_entries = rng.choice((1, 3, 64)), rng.choice((1, 4, 64))
    plan.encoded_frames, plan.duplication = rng.random() < 0.3, rng.choice((0.0, 0.0, 0.1))
    return plan


def add_conditions(plan: Plan, wanted: bool | None) -> Plan:
    """Gives ``plan`` conditional writers if that is ``wanted``, or for None if its seed says so.

    The choice has random numbers of its own, so that a run without conditions stays the same. The writers take over a
    part of the producers' batches, so that the run costs about as much.
    """
    rng = random.Random(f"{plan.seed} conditions")
    is_chosen = rng.random() < CONDITIONS_SHARE
    if plan.rules:  # the model of conditions knows no expiry by topic
        return plan
    if is_chosen if wanted is None else wanted:
        plan.conditions, plan.slow_conditions = True, rng.random() < 0.4
        producers = max(1, plan.producers - 1)
        batches = max(4, round(0.7 * plan.batches * plan.producers / (producers + CONDITIONAL_WRITERS)))
        plan.pause_between_batches_s *= plan.batches / batches
        plan.producers, plan.batches = producers, batches
    return plan


def _plan_on_trio(seed: int, rng: random.Random, election_timeouts_s: tuple[float, ...]) -> Plan:
    """A plain plan without the faults that nodes on trio lack, and with the others at half their rates."""
    while (plan := make_plan(_PLAIN_SEED, rng)).timing.election_timeout_s not in election_timeouts_s:
        pass
    # With a corrupt disk a node may never start again, and then the log never gets the newest feature level.
    left_out = ("pause", "member_add", "member_remove", "corrupt")
    rates = {name: rate / 2 for name, rate in plan.rates.items() if name not in left_out}
    return replace(plan, seed=seed, on_trio=True, rates=rates, spare_nodes=0, election_scenarios=False, drift=0.0)


class ExtraRun(NamedTuple):
    """A further run of the seeds with this ``remainder`` modulo ``period``. It has a cluster and random numbers of its
    own, so that the seed's main run stays the same."""

    what: str
    make_plan: Callable[[int, random.Random], Plan]
    period: int
    remainder: int


EXTRA_RUNS = {
    "mqtt": ExtraRun("of MQTT clients", make_mqtt_plan, 23, 11),
    "edges": ExtraRun("with edges", make_edges_plan, 37, 17),
    "logs": ExtraRun("that creates and removes logs", make_logs_plan, 47, 19),
    "expiry": ExtraRun("with rows that expire", make_expiry_plan, 43, 29),
    "stock": ExtraRun("with increments", make_stock_plan, 19, 7),
    "slots": ExtraRun("with jobs of mixed length", make_jobs_plan, 29, 13),
    "order": ExtraRun("with a sole worker", make_order_plan, 31, 21),
    "hold": ExtraRun("with workers that stay away", make_hold_plan, 17, 12),
    "rules": ExtraRun("with retention rules", make_rules_plan, 14, 9),
    "keys": ExtraRun("with repeated idempotency keys", make_keys_plan, 13, 5),
    "reads": ExtraRun("with linearizable reads", make_reads_plan, 11, 3),
    "distant": ExtraRun("between distant nodes", make_distant_plan, 9, 7),
    "operator": ExtraRun("with an operator's mistake", make_operator_plan, 10, 4),
}


def _choose_kind(plan: Plan, rng: random.Random) -> None:
    """Chooses the run's features. Most depend on the seed's number, so that a new one leaves other seeds unchanged."""
    seed, nodes, election_s = plan.seed, plan.nodes, plan.timing.election_timeout_s
    if seed % 8 == 5:
        plan.groups = 1 + seed // 8 % 2
        plan.web = seed // 8 % 3 == 1
        plan.group_changes = seed // 8 % 7 == 6
        plan.faults_s *= 2 if plan.group_changes else 1  # so that there are several changes
        plan.large_batches = seed // 8 % 5 == 3
        plan.rates.pop("clock_jump", None)
        batches = min(plan.batches, 15)  # delivering and acknowledging each message takes time
        plan.pause_between_batches_s *= plan.batches / batches
        plan.batches = batches
    if rng.random() < 1 / 50 or plan.groups or seed % 70 == 10:  # the last have tables and restores
        plan.on_trio, plan.election_scenarios, plan.drift = True, False, 0.0
        for name in ("pause", "member_add", "member_remove"):
            plan.rates.pop(name, None)
        plan.spare_nodes = 0
    plan.upgrades = seed % 4 == 2 and not plan.on_trio
    plan.old_log = seed % 10 == 6 and not plan.lmdb
    plan.mixed_producers = seed % 11 == 5
    plan.rests_often = seed % 5 == 4
    if seed % 7 == 3 and not plan.lmdb and not plan.groups:
        plan.restores = 1 + (seed // 7) % 2
        if nodes > 1 and not plan.changes_members:  # so that nodes catch up with restored logs
            plan.rates.setdefault("wipe", 0.3 / election_s)
    if seed % 13 == 7 and nodes > 1 and not (plan.on_trio or plan.changes_members or plan.restores):
        plan.zones = ZONES[nodes][seed // 13 % len(ZONES[nodes])]
        plan.rates |= dict.fromkeys(ZONE_FAULTS, 0.1 / election_s)
        plan.election_scenarios = False  # they expect a stable leader, but the preferred zone takes over
    plan.tables = seed % 5 < 2
    plan.index_faults = seed % 3 == 1
    plan.purges = plan.index_faults and not plan.groups
    if plan.purges and plan.keep_messages is None:
        plan.keep_bytes = random.Random(f"{seed} bytes").choice((None, 2_000, 6_000, 20_000))
    if plan.purges and plan.upgrades:  # so that in some runs all nodes are upgraded, and the level rises
        plan.rates.setdefault("restart_cleanly", 0.8 / election_s)
    if seed % 9 == 8 and not (plan.on_trio or plan.restores):
        plan.tokens, plan.drift = True, 0.0
        plan.rates.pop("clock_jump", None)  # those clocks are never right again


def _choose_retention(plan: Plan, rng: random.Random) -> None:
    """Chooses limits. Most seeds keep so few messages that the log is trimmed all the time."""
    if rng.random() < 0.3:
        plan.rates.pop("wipe", None)
    if rng.random() < 0.65:
        plan.keep_messages = rng.choice((1, 5, 20, 100))
    if rng.random() < 0.1:
        plan.keep_age_s = 1
    plan.trim_step_entries = rng.choice((1, 4, 64))
    plan.excess_bytes_max = rng.choice((0, 0, 2_000, 256 << 20))
    plan.snapshot_chunk_bytes = rng.choice((50, 50, 50, 256 << 10))
    plan.snapshot_hold_s = plan.timing.election_timeout_s * rng.choice((0.5, 5, 30))
    plan.repeated_parts = rng.choice((0.0, 0.5))
    plan.install_kills = rng.choice((0.0, 0.0, 0.05, 0.3))


def _choose_faults(plan: Plan, rng: random.Random) -> None:
    share = rng.choice((0.0, 0.1, 0.2, 0.3, 0.5))
    for name in FAULTS:
        if rng.random() < share:
            plan.rates[name] = rng.choice((0.1, 0.3, 0.8)) / plan.timing.election_timeout_s
    if plan.nodes > 1:
        if rng.random() < 0.25:
            plan.loss = rng.choice((0.01, 0.05, 0.2))
        if rng.random() < 0.2:
            plan.duplication = rng.choice((0.02, 0.2, 0.5))
        if rng.random() < 0.2:
            plan.reordering = rng.choice((0.02, 0.2))
        if plan.encoded_frames and rng.random() < 0.5:
            plan.frame_corruption = 0.01
    if rng.random() < 0.3:
        plan.drift = rng.choice((0.001, 0.05))
