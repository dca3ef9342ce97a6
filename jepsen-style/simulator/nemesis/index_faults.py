"""Damages the files of the topic index, on any number of nodes: the index is derived, so it needs no healthy majority.

A fault is a method of `IndexFaults`, which gets a node's files and one of their names.
"""

from __future__ import annotations

import random

from lanyinglog.log.topic_index.segment import IndexSegment, SegmentDamaged, numbers_of
from simulator.cluster.cluster import Cluster
from simulator.memory_store import MemoryFile, MemoryIndexFiles

EVERY_TIMEOUTS = 0.7
"""The average time between two faults, in election timeouts."""


def lacks_runs(content: bytes | bytearray) -> bool:
    """Whether a segment may lack the runs that its node has erased. It is right only for that node's log, and the
    product can't always tell (docs/internals/topic-index.md)."""
    try:
        segment = IndexSegment(MemoryFile(bytearray(content)))
    except SegmentDamaged:
        return False
    try:
        messages = sum(numbers_of(posting)[2] for leaf in segment.leaves() for posting in leaf)
    except SegmentDamaged:
        return True
    return messages <= segment.head.last_seq - segment.head.first_seq or not segment.head.end_bytes


class IndexFaults:
    """Injects them until the cluster is healed, in plans with ``index_faults``."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = random.Random(f"{env.plan.seed} index faults")
        self._scale = env.plan.timing.election_timeout_s
        self._seen: list[tuple[str, bytes, object]] = []  # the name and content of each file, and its `_owner`
        self._owner: object = None  # the node of the present fault, with its disk and its log
        faults = (self._flipped, self._flipped, self._cut, self._lost, self._stale, self._full)
        self._faults = self._rng.sample(faults, self._rng.randint(1, len(faults)))

    def begin(self) -> None:
        """Schedules the next fault."""
        if self._env.plan.index_faults and not self._env.healed:
            self._env.scheduler.after(self._rng.expovariate(1 / (EVERY_TIMEOUTS * self._scale)), self._inject)

    def _inject(self) -> None:
        node = self._rng.choice(list(self._cluster.nodes.values()))
        index = node.disk.content.index
        names = [name for name in index.names() if index.files[name]]
        if names and not self._env.healed:
            self._owner = node.name, node.disk.wipes, self._cluster.committed_log.history
            self._seen += [(name, bytes(index.files[name]), self._owner) for name in names]
            fault, name = self._rng.choice(self._faults), self._rng.choice(names)
            fault(index, name)
            self._env.count(f"index{fault.__name__}")
            self._env.record("fault", f"index{fault.__name__}", ("node", node.name), name)
            if fault == self._stale and node.runs:  # only a start looks for files
                node.die("killed")
                node.start()
        self.begin()

    def _flipped(self, index: MemoryIndexFiles, name: str) -> None:
        content = index.files[name]
        content[self._rng.randrange(len(content))] ^= 1 << self._rng.randrange(8)

    def _cut(self, index: MemoryIndexFiles, name: str) -> None:
        del index.files[name][self._rng.randrange(len(index.files[name])) :]

    def _lost(self, index: MemoryIndexFiles, name: str) -> None:
        index.remove(name)

    def _stale(self, index: MemoryIndexFiles, name: str) -> None:
        """Brings back files that some node had before, as if their removal had not reached the disk."""
        for old, content, owner in self._rng.sample(self._seen, min(20, len(self._seen))):
            if owner == self._owner or not lacks_runs(content):
                index.files.setdefault(old, bytearray(content))

    def _full(self, index: MemoryIndexFiles, name: str) -> None:
        """Fails appends for a while. The log may still have space, because its file is allocated in advance."""
        index.is_full = True
        self._env.scheduler.after(self._scale * self._rng.uniform(0.1, 2), setattr, index, "is_full", False)
