"""A run in which the operator makes one mistake of `MISTAKES`, while nodes crash and the network splits.

A wrong directory breaks what `RaftInvariants` assumes of a disk. So this run judges only what users see: each
acknowledged message must be on every node under its seq, and nodes that differ must be found by the comparison.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from enum import Enum
from functools import partial
from itertools import combinations, product
from typing import Any

import trio

from lanyinglog.errors import LanyingError
from lanyinglog.format.batch import encode_batch, encode_in_parts, parse_batch
from lanyinglog.format.comparison import RangeChecksum, first_difference
from lanyinglog.format.lineage import SEQ_MAX
from lanyinglog.format.results import Stored
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.checksums import range_checksum
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.raft.engine_guard import Diverged
from simulator.cluster.cluster import Cluster
from simulator.cluster.node import Node
from simulator.environment import Environment
from simulator.final_checks.liveness import LIVE_WITHIN
from simulator.history import Violation
from simulator.memory_store import MemoryDisk
from simulator.plan import Plan


class Verdict(Enum):
    HARMLESS = "all nodes go on, although nobody corrects the mistake"
    REFUSED = "nothing is lost, and all nodes go on once it is corrected"
    UNKNOWABLE = "docs/guarantees.md names it, and nodes that differ are found"


_HARMLESS, _REFUSED, _UNKNOWABLE = Verdict
MISTAKES = {
    "shorter list": (_HARMLESS, _HARMLESS, _HARMLESS),
    "longer list": (_HARMLESS, _HARMLESS, _HARMLESS),
    "emptied directory": (_HARMLESS, _REFUSED, _UNKNOWABLE),
    "lost file or folder": (_HARMLESS, _REFUSED, _REFUSED),
    "snapshot under the same leader": (_HARMLESS, _UNKNOWABLE, _UNKNOWABLE),
    "snapshot": (_UNKNOWABLE, _UNKNOWABLE, _UNKNOWABLE),
    "another cluster's directory": (_REFUSED, _UNKNOWABLE, _UNKNOWABLE),
}
"""The verdicts for one node of three, for a majority, and for all."""
SHAPES = ("new cluster", "grown cluster", "grown additional log")
CELLS = list(product(MISTAKES, (1, 2, 3), SHAPES))
REMINDED_WITHIN = 3
"""Election timeouts for a reconnect, a rejected append and the leader's reminder. A node that ignores the reminder
rejects appends without pause, which takes minutes to simulate for `LIVE_WITHIN`."""
_Copy = tuple[MemoryDisk, dict[int, tuple[int, int]]]


class _Unchecked:
    """Takes the place of `RaftInvariants`."""

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return lambda *_, **__: (0, [])


class OperatorRun:
    """Like `World`. The seed selects one of `CELLS`."""

    def __init__(self, plan: Plan, rng: random.Random) -> None:
        self.env = Environment(plan, rng)
        self.cluster = Cluster(self.env)
        self._mistake, self._count, self._shape = CELLS[plan.seed % len(CELLS)]
        self._rng, self._scale = rng, plan.timing.election_timeout_s
        self._nodes = [self.cluster.nodes[name] for name in self.env.initial_members]
        self._sent: list[tuple[bytes, Ticket]] = []
        self._is_writing = True
        for node in self.cluster.nodes.values():
            node.invariants = _Unchecked()  # type: ignore[assignment]

    def run(self) -> None:
        verdict = MISTAKES[self._mistake][self._count - 1]
        self._write()
        copies = self._prepare()
        victims = self._choose_victims()
        self.env.record("fault", self._mistake, self._shape, *(("node", node.name) for node in victims))
        self.env.count(f"operator: {self._mistake}")
        own = self._make_mistake(victims, copies)
        if verdict is _UNKNOWABLE:
            self._check_differences_are_found()
            return
        if self._mistake == "snapshot under the same leader":
            self._until(
                "the node is found to have forgotten", lambda: not victims[0].store.joined(), timeouts=REMINDED_WITHIN
            )
        self._disturb()
        if verdict is _REFUSED:
            if len(victims) == 1:
                self._wait_for_writes()
            for node in self._nodes:
                if node.core.replica.engine.leader is not None:  # so it serves readers
                    self._check_acknowledged(node, through=node.core.applier.machine.last_seq)
            self._put_disks(victims, own)
        self._wait_for_writes()
        self._is_writing = False
        self._until("all nodes have the same log", self._has_converged)
        for node in self._nodes:
            self._check_acknowledged(node)

    # ---------------------------------------------------------------------------------------------------- the operator
    def _prepare(self) -> dict[str, _Copy]:
        """Sets the cluster up. Returns earlier copies of its disks, or the disks of another cluster."""
        self._set_up()
        copies = {node.name: _copy_of(node) for node in self._nodes}
        if self._mistake == "another cluster's directory":
            for node in self._nodes:
                node.die("the cluster is deleted")
                node.disk.wipe()
            self._pass(1)  # no message of the deleted cluster is in flight any more
            self._sent.clear()
            self._set_up()
        self._wait_for_writes()
        return copies

    def _set_up(self) -> None:
        names = self.env.initial_members
        founders = names if self._shape == "new cluster" else names[:1]
        for number, node in enumerate(self._nodes):
            node.settings, node.listed = founders if node.name in founders else names[:number], []
            node.start()
            if node.name not in founders:
                self._wait_for_writes()
                self._until(f"{node.name} is added", partial(self._add, node))
        for node in self._nodes:
            if self._shape == "grown additional log":  # as in `node.logs.assignment`
                node.settings = founders if node.name in founders else [one for one in names if one != node.name]
                node.listed = names
            else:
                node.settings = names
        self._until("all nodes know the log's id", lambda: all(node.identity.eras for node in self._nodes))
        self._wait_for_writes()

    def _add(self, node: Node) -> bool:
        for leader in self._leaders():
            if node.name not in leader.core.members.table:
                self._ask(leader, partial(leader.core.add_member, node.name, f"{node.name}:1"))
        return node.name in node.core.members.voters

    def _choose_victims(self) -> list[Node]:
        nodes = self._rng.sample(self._nodes, len(self._nodes))
        if self._mistake == "snapshot under the same leader":
            nodes.sort(key=lambda node: node.core.replica.leads)
        elif self._rng.random() < 0.5:  # the node from which the cluster has grown
            nodes.sort(key=lambda node: node is not self._nodes[0])
        return nodes[: self._count]

    def _make_mistake(self, victims: list[Node], copies: dict[str, _Copy]) -> dict[str, _Copy]:
        """Restarts the ``victims`` with the mistake. Returns the disks that they had."""
        for node in self._nodes if len(victims) > 1 or self._mistake == "snapshot" else victims:
            node.die("stopped by the operator")
        own = {node.name: _copy_of(node) for node in victims}
        if self._mistake == "shorter list":
            for node in victims:
                node.settings, node.listed = [node.name], []
        elif self._mistake == "longer list":
            for node in (*victims, *(one for one in self.cluster.nodes.values() if one not in self._nodes)):
                node.settings, node.is_member = self.env.node_names, True
        elif self._mistake in ("emptied directory", "lost file or folder"):
            for node in victims:
                node.disk.wipe()
                node.has_existed = self._mistake == "lost file or folder"
        else:
            self._put_disks(victims, copies)
        self._start_all()
        return own

    def _put_disks(self, nodes: list[Node], copies: dict[str, _Copy]) -> None:
        for node in nodes:
            node.die("its disk is exchanged")
            node.disk.replace(*copies[node.name])
        self._start_all()

    def _start_all(self) -> None:
        for node in self.cluster.nodes.values():
            node.start()

    def _disturb(self) -> None:
        """Kills nodes in the middle of their recovery, and then gives each side of a partition time to lead."""
        names, rng = self.env.node_names, self._rng
        for _ in range(4):
            rng.choice(self._nodes).crash_countdown = rng.randrange(1, 200)
            limit = self.env.scheduler.now + rng.choice((0, self._scale))
            self.env.scheduler.run_until(limit, lambda: any(not one.alive or _is_halfway(one) for one in self._nodes))
            halfway = [node for node in self._nodes if _is_halfway(node)]
            for node in halfway:
                node.die("killed while it catches up")
            left = [node.name for node in halfway] or rng.sample(names, rng.choice((1, 2)))
            cut = {(a, b) for a in names for b in names if (a in left) != (b in left)}
            self.cluster.network.set_cut(cut, cut=True)
            self._start_all()
            self._pass(rng.uniform(1, 3))
            self.cluster.network.set_cut(cut, cut=False)
            self._start_all()
        for node in self._nodes:
            node.crash_countdown = None

    # ------------------------------------------------------------------------------------------------------- the users
    def _leaders(self) -> list[Node]:
        return [node for node in self.cluster.nodes.values() if node.alive and node.core.replica.leads]

    def _ask(self, leader: Node, request: Callable[[float], Ticket]) -> Ticket | None:
        try:
            ticket = request(leader.now)
        except LanyingError:
            return None
        leader.wake()
        return ticket

    def _write(self) -> None:
        """Publishes at every node that believes that it leads."""
        for leader in self._leaders() if self._is_writing else ():
            batch = encode_batch(self._rng.randbytes(16), 1, [encode_in_parts("orders", [b"order"], [b""])])
            if ticket := self._ask(leader, partial(leader.core.submit, parse_batch(batch))):
                self._sent.append((batch, ticket))
        self.env.scheduler.after(self._scale / 5, self._write)

    def _wait_for_writes(self) -> None:
        before = len(self._sent)
        self._until("writes go on", lambda: sum(type(one.result) is Stored for _, one in self._sent[before:]) >= 5)

    def _pass(self, timeouts: float) -> None:
        self.env.scheduler.run_until(self.env.scheduler.now + timeouts * self._scale)

    def _until(self, what: str, done: Callable[[], bool], *, timeouts: float = LIVE_WITHIN) -> None:
        self.env.scheduler.run_until(self.env.scheduler.now + timeouts * self._scale, done)
        if not done():
            raise Violation("P9 liveness", f"{self._mistake} on {self._count} of a {self._shape}; not true: {what}")

    # ------------------------------------------------------------------------------------------------------ the checks
    def _has_converged(self) -> bool:
        ends = {
            end
            for one in self._nodes
            for end in (one.core.applier.machine.applied, one.core.replica.journal.last_index)
        }
        return len(ends) == 1 and all(node.store.joined() for node in self._nodes)

    def _check_acknowledged(self, node: Node, through: int = SEQ_MAX) -> None:
        machine, commands = StateMachine(), {}
        for entry in map(node.core.replica.journal.entry, range(1, node.core.applier.machine.applied + 1)):
            record = machine.apply(entry.index, entry.command).record
            commands |= dict.fromkeys(range(record.first_seq, record.first_seq + record.count), entry.command)
        for batch, ticket in self._sent:
            seq = ticket.result.first_seq if isinstance(ticket.result, Stored) else 0
            if 0 < seq <= through and batch not in commands.get(seq, b""):
                detail = f"{node.name} lacks the message that was acknowledged as seq {seq}"
                raise Violation("P1 durable", detail, ("node", node.name))

    def _check_differences_are_found(self) -> None:
        try:
            self._disturb()
            self._pass(3)
        except Violation as violation:
            if not isinstance(violation.__cause__, Diverged):  # that node stops with the cause
                raise
        for one, other in combinations((node for node in self._nodes if node.alive), 2):
            shared = range(1, min(_commit(one), _commit(other)) + 1)
            expected = next((index for index in shared if one.store.entry(index) != other.store.entry(index)), None)
            found = trio.run(first_difference, partial(_checksum, one), partial(_checksum, other))
            if (found and found.entry) != expected:
                detail = f"{one.name} and {other.name} differ from entry {expected} on, and the comparison says {found}"
                raise Violation("divergence is found", detail, ("node", one.name), ("node", other.name))
            if found:
                self.env.count("divergence found")


def _copy_of(node: Node) -> _Copy:
    return node.disk.content.copy(), dict(node.disk.synced)


def _is_halfway(node: Node) -> bool:
    """Whether it has the first members of its log, but may not vote yet."""
    return node.alive and node.core.replica.joining is not None and node.disk.last > 2


def _commit(node: Node) -> int:
    return min(node.core.replica.engine.commit, node.store.bounds()[1])


async def _checksum(node: Node, first: int, last: int) -> RangeChecksum:
    """Gives the entry's index in place of a seq."""
    return RangeChecksum(1, _commit(node), first and range_checksum(node.store, first, last), first)
