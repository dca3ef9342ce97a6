"""An operator who creates and removes logs with the product's operations, while producers publish to their topics.

Around each creation, a producer sends a batch or a delayed message for one of the new log's topics, or the leader is
killed. Names are used again and again, and a removal is sometimes repeated much later.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.machine.purge import Purge
from lanyinglog.wire.requests import Delay
from simulator.checkers.committed_log import SentBatch
from simulator.checkers.logs import LogsChecker
from simulator.cluster.cluster import Cluster
from simulator.cluster.log_supervisors import LogHost
from simulator.cluster.trio_node import TrioNode
from simulator.nemesis.admin_operations import AdminClient
from simulator.nemesis.faults import Nemesis
from simulator.workloads.producer import TOPICS, SimulatedProducer

NAMES = ("quotes", "inbox")


class LogOperator:
    """It has a source of randomness of its own."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, producers: Sequence[SimulatedProducer]) -> None:
        self._cluster, self._nemesis, self._producers = cluster, nemesis, producers
        self._env = env = cluster.env
        self._rng = random.Random(f"{env.plan.seed} operator")
        self._scale = env.plan.timing.election_timeout_s
        self._admin = AdminClient(cluster)
        self._checker = LogsChecker(env, cluster.committed_log)
        self._nodes = [node for node in cluster.nodes.values() if isinstance(node, TrioNode)]
        self._hosts = [LogHost(node, self._checker) for node in self._nodes]
        self._prefixes = 0
        self._removals: list[tuple[str, str]] = []

    def start(self) -> None:
        self._env.scheduler.after(self._scale, self._act)

    def _act(self) -> None:
        if self._env.healed:
            return
        self._env.scheduler.after(self._scale * self._rng.uniform(0.05, 0.6), self._act)
        leaders = [node for node in self._nodes if node.alive and not node.stopping and node.core.replica.leads]
        if not leaders:
            return
        leader, name = self._rng.choice(leaders), self._rng.choice(NAMES)
        if self._removals and self._rng.random() < 0.15:
            self._remove(leader, *self._rng.choice(self._removals))
        elif known := leader.service.reader.routes.named(name):
            if self._rng.random() < 0.5:
                self._removals.append((name, known[0].id))
                self._remove(leader, name, known[0].id)
        else:
            self._create(leader, name)

    def _remove(self, leader: TrioNode, name: str, id: str) -> None:
        self._checker.asked_to_remove.add(id)
        self._run(leader, f"remove {name} {id}", partial(leader.service.routes_admin.log_remove, name, id))

    def _create(self, leader: TrioNode, name: str) -> None:
        rng, plan = self._rng, self._env.plan
        if self._prefixes and rng.random() < 0.3:  # its topics may have messages, or a batch that is being retried
            prefix = f"t{self._prefixes}"
            purge = Purge(f"{prefix}.>", self._env.scheduler.steps + 1)
            if rng.random() < 0.7:
                self._admin.submit(lambda core, now: core.purge(purge, now))
        else:
            self._prefixes += 1
            prefix = f"t{self._prefixes}"
        round_s = plan.link_s[1] + plan.disk_s[1]
        for producer in self._producers:
            producer.topics = (*TOPICS[:3], f"t{rng.randint(1, self._prefixes)}.a.x")
        racing: Callable[[], None] = rng.choice(
            (
                *[partial(rng.choice(self._producers).make_extra, f"{prefix}.b.x")] * 3,
                partial(self._delay, leader, f"{prefix}.c.x"),
                partial(self._nemesis.strike, leader) if rng.random() < 0.4 else lambda: None,
                lambda: None,
            )
        )
        self._env.scheduler.after(round_s * rng.uniform(0, 7), racing)
        parts, replicas = rng.choice((1, 1, 2)), rng.choice((None, None, 1))
        create = partial(leader.service.routes_admin.log_create, name, [f"{prefix}.*.>"], parts, replicas=replicas)
        self._env.scheduler.after(2 * round_s, self._run, leader, f"create {name} {prefix}", create, leader.incarnation)

    def _delay(self, leader: TrioNode, topic: str) -> None:
        payload = b"delayed:%d" % self._env.scheduler.steps
        run = b"".join(encode_in_parts(topic, [payload]))
        batch = SentBatch(payload.decode(), 0, (run,), ((topic, payload),))
        self._cluster.committed_log.sent(batch)
        asked = Delay(
            self._env.scheduler.steps, encode_batch(self._rng.randbytes(16), 1, [run]), delay=int(self._scale * 1e9)
        )

        async def delay() -> None:
            await leader.sessions.host.coordinator.delay(asked)
            self._checker.delayed.append((batch, self._cluster.committed_log.history))

        self._run(leader, f"delay {topic}", delay)

    def _run(self, node: TrioNode, what: str, call: Callable[[], Awaitable[Any]], incarnation: int = 0) -> None:
        """Runs an operation in the process of ``node``."""

        async def run() -> None:
            self._env.record("asked", ("node", node.name), what)
            try:
                await call()
                outcome = "done"
            except LanyingError as error:
                outcome = error.code
            self._env.count(f"{what.partition(' ')[0]}: {outcome}")
            self._env.record("answered", ("node", node.name), what, outcome)

        if node.alive and not node.scope.cancel_called and incarnation in (0, node.incarnation):
            node.tasks.start_soon(run)

    def unfinished(self) -> list[str]:
        """What is not yet as the committed log says."""
        checker = self._checker
        checker.catch_up()
        found = [f"the delayed message to {topic} is not published" for topic in checker.waiting_topics()]
        for host in self._hosts:
            name = host.node.name
            wanted = {one.name: one.id for one in checker.live.values() if name in one.nodes}
            if host.running != wanted:
                found.append(f"{name} runs {host.running}, not {wanted}")
            found += [f"{name} still has {log}" for log, id in host.directories.items() if id in checker.removed]
        return found
