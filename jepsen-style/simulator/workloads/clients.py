"""Creates all clients that a plan asks for."""

from __future__ import annotations

from simulator.checkers.consumer_groups import DeliveryChecker
from simulator.checkers.group_changes import GroupChangeChecker
from simulator.checkers.holds import HoldChecker
from simulator.checkers.rules import RuleChecker
from simulator.checkers.stock import StockChecker
from simulator.cluster.cluster import Cluster
from simulator.nemesis.faults import Nemesis
from simulator.plan import CONDITIONAL_WRITERS
from simulator.workloads import (
    absent_workers,
    group_changes,
    http_clients,
    lifetimes,
    mixed_jobs,
    repeated_keys,
    sole_worker,
)
from simulator.workloads.application import Application
from simulator.workloads.conditional_client import ConditionalClient
from simulator.workloads.conditional_writers import ConditionalWriter, Races
from simulator.workloads.expiring_rows import CartWriter
from simulator.workloads.group_workers import DelayedPublisher, FrozenWorker, Worker
from simulator.workloads.mixed_producer import MixedProducer
from simulator.workloads.producer import SimulatedProducer
from simulator.workloads.shop import SHOPS, Shop
from simulator.workloads.subscriber import Subscriber
from simulator.workloads.table_watcher import TableWatcher


class Applications:
    """All applications of a run."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis) -> None:
        self._cluster = cluster
        self._env = cluster.env
        self.checker = checker = DeliveryChecker(cluster.env, cluster.committed_log)
        self.all: list[Application] = []
        for group in checker.groups:
            if cluster.env.plan.sole_worker:
                self.all += sole_worker.make_applications(cluster, nemesis, group)
                continue
            if cluster.env.plan.jobs:
                self.all += mixed_jobs.make_applications(cluster, nemesis, group)
                continue
            self.all += [Worker(cluster, nemesis, f"{group.name}w{number}", group) for number in range(group.workers)]
            if group.has_frozen_worker:
                self.all.append(FrozenWorker(cluster, nemesis, f"{group.name}z", group))
        if checker.groups:
            cluster.committed_log.observers.append(checker)
            self.all.append(DelayedPublisher(cluster, nemesis, "later", checker))
        self.holds = HoldChecker(cluster.env, cluster.committed_log)
        for group in checker.groups:
            self.holds.watch(group.name, group.filters, group.is_finished)
        if cluster.env.plan.hold:
            self.all += absent_workers.make_applications(cluster, nemesis, self.holds)
        if checker.groups or cluster.env.plan.hold:
            cluster.committed_log.observers.append(self.holds)
        self.rules = RuleChecker(cluster.env, cluster.committed_log)
        if cluster.env.plan.rules:
            cluster.committed_log.observers.append(self.rules)
            self.all += lifetimes.make_applications(cluster, nemesis, self.rules)
        self._changes: GroupChangeChecker | None = None
        if cluster.env.plan.group_changes:
            self._changes = GroupChangeChecker(cluster.env, cluster.committed_log)
            cluster.committed_log.observers.append(self._changes)
            self.all += group_changes.make_applications(cluster, nemesis, self._changes)
        if cluster.env.plan.tables and cluster.env.plan.on_trio:
            self.all.append(TableWatcher(cluster, nemesis, "watcher"))
        if cluster.env.plan.conditions and cluster.env.plan.on_trio:
            self.all.append(ConditionalClient(cluster, nemesis, "booker"))
        if cluster.env.plan.keys:
            self.all += repeated_keys.make_applications(cluster, nemesis)
        if cluster.env.plan.expiry:
            self.all.append(CartWriter(cluster, nemesis, "shopper"))
        if cluster.env.plan.stock:
            cluster.committed_log.observers.append(stock := StockChecker(cluster.env))
            self.all += [Shop(cluster, nemesis, f"shop{number}", stock) for number in range(SHOPS)]
        if cluster.env.plan.web:
            self.all += http_clients.make_clients(cluster, nemesis, checker.groups[0])

    def start(self) -> None:
        """Starts each application at a random time."""
        for application in self.all:
            self._env.scheduler.after(application.rng.uniform(0, 1) * application.scale, application.start)

    def heal(self) -> None:
        """Resumes all paused applications."""
        for application in self.all:
            application.heal()

    @property
    def are_done(self) -> bool:
        """Whether all groups have settled everything, and all delayed messages are published."""
        if self._changes is not None and not self._changes.is_done:
            return False
        if self._env.plan.hold and not self.holds.is_done:
            return False
        return self.checker.is_done and all(application.is_idle for application in self.all)


class Clients:
    """The producers, subscribers and applications of a run."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis) -> None:
        self._env = env = cluster.env
        producer = MixedProducer if env.plan.mixed_producers else SimulatedProducer
        self.producers = [producer(cluster, f"p{n}") for n in range(1, env.plan.producers + 1)]
        if env.plan.conditions:
            writers = [ConditionalWriter(cluster, f"c{n}") for n in range(1, CONDITIONAL_WRITERS + 1)]
            self.producers += writers
            Races(cluster, nemesis, writers).begin()
        self.subscribers = [Subscriber(cluster, f"s{n}") for n in range(1, env.plan.subscribers + 1)]
        self.applications = Applications(cluster, nemesis)
        env.client_names += [
            one.name for each in (self.producers, self.subscribers, self.applications.all) for one in each
        ]

    def start(self) -> None:
        """Starts each client at a random time."""
        for start in [one.start for each in (self.producers, self.subscribers) for one in each]:
            self._env.scheduler.after(self._env.rng.uniform(0, 0.5), start)
        self.applications.start()
