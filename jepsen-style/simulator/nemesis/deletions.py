"""Deletes single messages during a run, some of them under a wrong topic. `CommittedLog` checks what is stored."""

from __future__ import annotations

import random

from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.deletions import deletion
from lanyinglog.format.levels import DELETIONS_SINCE
from lanyinglog.format.topics import is_reserved
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.core import LogCore
from lanyinglog.machine.commands import KIND_SWEEP
from lanyinglog.machine.deletions import encode_swept
from simulator.cluster.cluster import Cluster
from simulator.nemesis.admin_operations import AdminClient

BATCHES = 15
"""The average number of batches in a run."""
WRONG_SHARE = 0.1


def record_sweep(core: LogCore, now: float) -> Ticket:
    """Stands in for the leader's sweeper, which finds no copies in these runs."""
    return core.command(KIND_SWEEP, encode_swept(core.applier.machine.deletions.last_seq), now)


class Deleter:
    """Acts until the cluster is healed."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = cluster.env
        self._rng = random.Random(f"{self._env.plan.seed} deleter")
        self._admin = AdminClient(cluster)

    def begin(self) -> None:
        """Schedules the next batch."""
        if self._env.plan.deletions and not self._env.healed:
            self._env.scheduler.after(self._rng.expovariate(BATCHES / self._env.plan.faults_s), self._act)

    def _act(self) -> None:
        if self._env.healed:
            return
        self.begin()
        rng = self._rng
        messages = [message for message in self._cluster.committed_log.messages if not is_reserved(message.topic)]
        levels = [node.core.applier.machine.level for node in self._cluster.nodes.values() if node.runs]
        if not messages or max(levels, default=0) < DELETIONS_SINCE:
            return
        among = rng.choice((messages, messages[-10:]))
        runs = []
        for message in rng.choices(among, k=rng.choice((1, 1, 4))):
            topic = rng.choice(messages).topic if rng.random() < WRONG_SHARE else message.topic
            item = deletion(topic, message.seq)
            runs.append(encode_in_parts(item.topic, [item.payload]))
        batch = parse_batch(encode_batch(rng.randbytes(16), 1, runs))
        self._admin.submit(lambda core, now: core.submit(batch, now))
        if not self._env.plan.on_trio and rng.random() < 0.5:
            self._admin.submit(record_sweep)
