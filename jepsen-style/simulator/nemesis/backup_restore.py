"""Backs up a node, and later restores a new cluster from that backup, at the addresses of the old one.

The backup is what `lanyinglog backup` copies: one node's disk between two transactions, with everything that was
committed when it began. The restore calls the functions of `lanyinglog restore` on each node's disk, after all
processes of the old cluster have ended. Clients keep running, and must detect the restore.
"""

from __future__ import annotations

from dataclasses import dataclass

from lanyinglog.machine import eras
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.members import Members
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.store import backup as store_backup
from lanyinglog.store.types import entry_crc
from simulator.checkers.committed_log import BackupPrefix
from simulator.cluster.cluster import Cluster
from simulator.cluster.node import NEWEST_LEVEL, Node
from simulator.memory_store import MemoryDisk, MemoryIndexFiles, MemoryStore
from simulator.nemesis.index_faults import lacks_runs

OUTAGE_S = 2.8
"""In runs with edges: two election timeouts, and the time in which an edge then ends its subscriptions."""


@dataclass(frozen=True, slots=True)
class Backup:
    """A copy of one node's disk, and what the simulator knows to be in it."""

    id: int
    node: str
    content: MemoryDisk
    synced: dict[int, tuple[int, int]]
    commit: int
    prefix: BackupPrefix
    committed_in: list[int]
    oldest_seq: int
    """The oldest message that it must have. After a snapshot, the trim that allows this may be missing in it."""


class BackupRestore:
    """Takes backups, and restores the cluster from them during a run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = env.rng
        self._backup: Backup | None = None
        self._restored = 0

    def begin(self) -> None:
        """Schedules the plan's restores, and the backups before them."""
        lasts_s = self._env.plan.faults_s / max(1, self._env.plan.restores)
        for number in range(self._env.plan.restores):
            makes_new = number == 0 or self._rng.random() < 0.5
            if makes_new:
                self._env.scheduler.after(lasts_s * (number + self._rng.uniform(0.1, 0.5)), self._take)
            if self._env.plan.edges:
                self._env.scheduler.after(lasts_s * self._rng.uniform(0.4, 0.6), self._give_up)
            else:
                self._env.scheduler.after(lasts_s * (number + self._rng.uniform(0.5, 1.0)), self._restore)

    # ------------------------------------------------------------------------------------------------------- backup
    def _take(self) -> None:
        """Copies the disk of a node that has all that is committed anywhere, or tries again soon."""
        running = [node for node in self._cluster.nodes.values() if node.runs and not node.installing]
        goal = max((node.core.replica.engine.commit for node in running), default=0)
        whole = [node for node in running if goal > 0 and self._commit(node) >= goal and not node.disk.damaged]
        if not whole:
            self._env.scheduler.after(0.1 * self._env.plan.timing.election_timeout_s, self._take)
            return
        node = self._rng.choice(whole)
        self._backup = self._copy(node, self._commit(node))
        self._env.record("fault", "backup", ("node", node.name), ("entry", self._backup.commit))

    @staticmethod
    def _commit(node: Node) -> int:
        """The last entry that a restore keeps."""
        state = node.disk.content.state
        return 0 if state.installing else store_backup.kept_through(state, node.core.replica.engine.commit)

    def _copy(self, node: Node, commit: int) -> Backup:
        prefix = self._cluster.committed_log.prefix(commit)
        committed_in = self._cluster.invariants.committed_in[:commit]
        return Backup(
            self._rng.getrandbits(32),
            node.name,
            node.disk.content.copy(),
            dict(node.disk.synced),
            commit,
            prefix,
            committed_in,
            min(node.core.applier.trimmer.first_seq, self._cluster.committed_log.first_seq),
        )

    # ------------------------------------------------------------------------------------------------------ restore
    def _give_up(self) -> None:
        """Stops all nodes some time before a restore, as in reality. Edges serve the old log until they are cut off."""
        env = self._env
        if self._backup is not None and env.scheduler.now + OUTAGE_S < env.plan.faults_s:
            for node in self._cluster.nodes.values():
                node.die("the cluster is given up")
                node.is_member = False
            env.scheduler.after(OUTAGE_S, self._restore)

    def _restore(self) -> None:
        """Kills all nodes, and restarts the initial members from the backup."""
        env, cluster, backup = self._env, self._cluster, self._backup
        if backup is None or env.healed:
            return
        for edge in cluster.edges.values():
            edge.before_restore(quiet_s=OUTAGE_S)
        for node in cluster.nodes.values():
            node.die("the cluster is given up")
        FeatureLevel.KNOWN = NEWEST_LEVEL
        self._restored += 1
        # Logs of two clusters begin in the same term once in 65,536 pairs. They never meet, but here they are compared.
        era = self._rng.getrandbits(32) >> 16 << 16 | self._restored
        machine = _state_of(backup)
        term = eras.first_term(backup.content.state.hard.term, era)
        members = Members.of({name: f"{name}:1" for name in env.initial_members})
        commands = eras.first_entries(era, members, backup=backup.id, timestamp=machine.last_timestamp + 1)
        begun = {
            index: (term, entry_crc(index, term, command)) for index, command in enumerate(commands, backup.commit + 1)
        }
        env.count("restore")
        env.record("fault", "restore", ("node", backup.node), ("entry", backup.commit), f"era={era:08x}")
        cluster.committed_log.restored(
            backup.prefix,
            first_seq=machine.log_start.first_seq,
            oldest_seq=backup.oldest_seq,
            had_eras=bool(machine.lineage),
        )
        cluster.invariants.restored(backup.prefix, backup.committed_in, begun)
        for node in cluster.nodes.values():
            self._restore_node(node, backup, term, commands, begun)

    def _restore_node(
        self, node: Node, backup: Backup, term: int, commands: list[bytes], begun: dict[int, tuple[int, int]]
    ) -> None:
        node.is_member = node.name in self._env.initial_members
        node.settings = list(self._env.initial_members)
        node.level = NEWEST_LEVEL
        node.unrecoverable = False
        if not node.is_member:
            node.disk.wipe()
            return
        content = backup.content.copy()
        # A backup has no index. That of the old log is there if an operator has copied it.
        old_files = node.disk.content.index.files if self._env.plan.index_faults else {}
        content.index = MemoryIndexFiles({name: file for name, file in old_files.items() if not lacks_runs(file)})
        content.state = store_backup.begin_anew(
            content, content.state, commit=backup.commit, term=term, commands=commands
        )
        synced = {index: entry for index, entry in backup.synced.items() if index <= backup.commit} | begun
        node.disk.replace(content, synced)
        self._env.scheduler.after(self._rng.uniform(0, 1) * self._env.plan.timing.election_timeout_s, node.start)


def _state_of(backup: Backup) -> StateMachine:
    """The state of the backup at the last entry that is kept."""
    store = MemoryStore(backup.content)
    machine = StateMachine()
    machine.load(store.applied(), store.rows())
    for entry in store.entries(machine.applied + 1, backup.commit, bytes_max=1 << 40):
        machine.apply(entry.index, entry.command)
    return machine
