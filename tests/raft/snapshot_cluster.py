"""A `raft.cluster.LogCluster` whose nodes also trim their logs, lose their disks, join and install snapshots."""

from __future__ import annotations

from raft.cluster import ELECTION_S, HEARTBEAT_S, LogCluster, LogNode, Node, batch
from simulator.memory_store import MemoryDisk, MemoryStore

from lanyinglog.format.results import Stored
from lanyinglog.log.core import LogCore
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.machine.members import Members
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.messages import PeerMessage
from lanyinglog.store.state import LogState


class SnapshotNode(LogNode):
    """A node that may be new to its directory, and whose log may be replaced."""

    lives = 0

    def uniform(self, low: float, high: float) -> float:
        if high > 1e6:  # the number by which a newcomer knows the answers to its question
            SnapshotNode.lives += 1_000  # each uses some that follow
            return float(SnapshotNode.lives)
        return super().uniform(low, high)

    def start(self, now: float) -> None:
        self.store = MemoryStore(self.disk)
        while self.store.install_step():
            pass
        self._begin(now)
        self.alive = True

    def _begin(self, now: float) -> None:
        self.core = LogCore(
            node=self.name,
            members=Members.of({name: f"{name}:1" for name in self.members}),
            store=self.store,
            timing=ElectionTiming(HEARTBEAT_S, ELECTION_S),
            uniform=self.uniform,
            now=now,
            checkpoint_entries=2,
            newcomer=not self.store.joined(),
            hooks=CoreHooks(),
        )
        self.replica = self.core.replica

    def sync(self, now: float) -> None:
        super().sync(now)
        if self.core.replica.installed:
            while self.store.install_step():
                pass
            self._begin(now)

    @property
    def first_index(self) -> int:
        return self.replica.journal.first_index

    @property
    def joined(self) -> bool:
        return self.store.joined()


class SnapshotCluster(LogCluster):
    """All nodes begin with new directories."""

    def _make(self, name: str, terms: object) -> Node:
        return self._node(name, MemoryDisk(LogState(joined=False)))

    def _node(self, name: str, disk: MemoryDisk) -> Node:
        return SnapshotNode(name, self.names, disk, self.now)

    def __getitem__(self, name: str) -> SnapshotNode:
        node = self.nodes[name]
        assert isinstance(node, SnapshotNode)
        return node

    def _check(self, node: Node) -> None:
        for index in [index for index in self.committed if index < node.replica.journal.first_index]:
            del self.committed[index]  # trimmed: no node has it any more
        super()._check(node)

    # --------------------------------------------------------------------------------------------------- what happens
    def begin(self, leader: str = "n1") -> None:
        """Lets all nodes join, and elects ``leader``."""
        self.tick(0.3)
        assert all(self[name].joined for name in self.names)
        self.elect(leader)

    def publish(self, name: str, count: int, *, producer: int = 1, first: int = 1) -> None:
        """Publishes ``count`` batches of one message, each in its own entry, until all are acknowledged."""
        for number in range(first, first + count):
            ticket = self.submit(name, batch(producer, number))
            self.tick(0.05)
            assert isinstance(ticket.result, Stored), ticket.result

    def limit(self, name: str, messages: int) -> None:
        """Sets the retention limit to ``messages``."""
        ticket = self[name].core.configure({"messages": messages}, self.now)
        self.tick(0.1)
        assert isinstance(ticket.result, Stored), ticket.result

    def wipe(self, name: str) -> None:
        """The node dies and its directory is gone. It starts on a new one."""
        self.kill(name)
        self.nodes[name].disk = MemoryDisk(LogState(joined=False))
        self.restart(name)

    def sent(self, sender: str, receiver: str, kind: type[PeerMessage]) -> list[PeerMessage]:
        """The messages of one kind that wait on a link that is held."""
        return [message for message in self.queued(sender, receiver) if isinstance(message, kind)]

    def rows(self, name: str) -> list[tuple[bytes, bytes]]:
        """The derived state of a node, on its disk."""
        return self[name].store.rows()
