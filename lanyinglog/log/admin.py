"""Administration of a log: retention, members, leadership transfer, scrubbing and backups.

An operation (`wire.operations`) returns when its change is committed. It raises `BadRequest`, `NotLeader` (with hint),
`OutcomeUnknown`, and whatever `LogCore.command` raises.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import asdict
from typing import Any

import trio

from lanyinglog.errors import BadRequest, Busy, ConfigError, CorruptEntry, HandoverFailed, NotLeader, StoreError
from lanyinglog.format.comparison import RangeChecksum
from lanyinglog.format.default_rules import listed_rules
from lanyinglog.format.levels import COMPACTION_SINCE
from lanyinglog.format.results import Stored
from lanyinglog.format.retention_rules import TopicRule
from lanyinglog.format.topics import check_filter
from lanyinglog.log.batcher import Ticket
from lanyinglog.log.checksums import range_checksum
from lanyinglog.log.driver import Driver
from lanyinglog.log.reader import LogReader
from lanyinglog.log.scrub import Scrub
from lanyinglog.log.state_checksum import StateChecksums
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.machine.commands import KIND_COMPACT, KIND_RULE
from lanyinglog.machine.compaction import Compact
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.rules import RuleChange
from lanyinglog.net.address import check_host, parse_address, parse_node_id
from lanyinglog.raft.status import ReplicaStatus
from lanyinglog.store.hot_copy import Part
from lanyinglog.store.stored_log import StoredLog

SCRUB_PAUSE_S = 5.0
"""The pause between two scrubbing passes."""
REMOVAL_WAIT_S = 10.0
"""How long a removal waits for connected voters that it needs, but that are silent or behind."""


class LogAdmin:
    """Administers one log on this node. ``connected`` returns whether a peer is connected."""

    def __init__(
        self,
        reader: LogReader,
        driver: Driver,
        store: StoredLog,
        index: TopicIndex,
        connected: Callable[[str], bool],
        states: StateChecksums,
    ) -> None:
        self._reader = reader
        self._driver = driver
        self._store = store
        self._index = index
        self._connected = connected
        self._states = states
        self._checksum_thread = trio.CapacityLimiter(1)

    async def log_info(self, counts: bool | None = None) -> dict[str, Any]:
        """Describes the log. If ``counts`` is false it counts nothing, and gives the last counts that it has made."""
        if counts is False:
            counted = self._reader.catalog.last_counts
        else:
            counted = await self._reader.catalog.counts()
        tables = await self._reader.tables.totals()
        core, reader = self._driver.core, self._reader
        limits = asdict(core.applier.machine.log_start.retention)
        era = str(reader.lineage[-1]) if reader.lineage else None
        return {
            "log": reader.name,
            "era": era,
            **{f"max_{name}": limit for name, limit in limits.items()},
            "first_seq": reader.first_seq,
            "last_seq": reader.last_seq,
            "messages": max(0, reader.last_seq - reader.first_seq + 1 - counted.purged_messages),
            "bytes": core.applier.trimmer.bytes_kept,
            "file_bytes": self._store.bytes_used(),
            "first_index": core.replica.journal.first_index,
            "last_index": core.replica.journal.last_index,
            "topics": counted.topics,
            "counts_exact": counted.is_exact,
            "index_bytes": sum(segment.size for segment in self._index.segments),
            "unindexed_entries": sum(map(len, self._index.gaps())),
            **tables,
            "expiry_problem": reader.tables.expiry_problem,
            "node": core.replica.node,
            "problem": self._driver.trim_problem,
            "held_bytes": core.applier.trimmer.held_bytes,
            "held_by": core.applier.machine.holder,
            "held_for": core.applier.machine.held_for,
            "rules": [
                self._describe_rule(rule) for rule in listed_rules(reader.purged.rules, reader.routes, reader.name)
            ],
            "full": core.is_full,
            "drill": bool(reader.is_drill),
            "level": core.applier.machine.level,
        }

    def _describe_rule(self, rule: TopicRule) -> dict[str, Any]:
        hold = self._driver.held_rules.get(rule.topics)
        return {
            "topics": rule.topics,
            "max_age_s": rule.age_s,
            "default": rule.is_default,
            "first_seq": max(self._reader.first_seq, rule.watermark + 1),
            "held_by": None if hold is None else hold.holder,
            "held_for": None if hold is None else hold.reason,
        }

    async def log_checksum(self, first: int, last: int) -> dict[str, Any]:
        return (await self.checksum(first, last))._asdict()

    async def state_checksum(self, index: int) -> dict[str, Any]:
        return (await self._states.at(index))._asdict()

    async def checksum(self, first: int, last: int) -> RangeChecksum:
        """Computes this node's checksum of the entries ``first`` to ``last``, for a comparison of copies
        (`format.comparison`). If it can't read them all, the result only says which entries it has.
        """
        core, store = self._driver.core, self._store
        kept = RangeChecksum(core.replica.journal.first_index, min(self.stored_commit, core.applier.machine.applied))
        recent = core.applier.tail.record(first)

        def read() -> RangeChecksum:
            seq = (recent or store.record(first)).first_seq
            return kept._replace(checksum=range_checksum(store, first, last), seq=seq)

        if kept.first_index <= first <= last <= kept.commit and not core.replica.installed:
            with suppress(KeyError, CorruptEntry, StoreError):  # trimmed meanwhile, or left to the scrub
                return await trio.to_thread.run_sync(read, limiter=self._checksum_thread)
        return kept

    async def log_set(self, **changes: int | None) -> dict[str, Any]:
        await self._committed(self._driver.core.configure(changes, trio.current_time()))
        return await self.log_info()

    async def rule_set(self, topics: str, age_s: int | None = None, remove: bool | None = None) -> dict[str, Any]:
        """Sets or removes the retention rule for ``topics``."""
        body = RuleChange(topics, age_s, bool(remove)).encode()
        if not remove:
            self._reader.routes.check_rule(self._reader.name, topics)
        await self._committed(self._driver.core.command(KIND_RULE, body, trio.current_time()))
        return await self.log_info()

    async def log_compact(self) -> dict[str, Any]:
        """Asks every node to compact and clean at once all that is hidden. Returns the index of the ``request``."""
        if self._driver.core.replica.leads:
            self._driver.core.require_level(COMPACTION_SINCE, "compaction")
        # After this command, a new leader has applied all purges, and an entry follows the last hidden message.
        await self._propose_compaction(Compact(1))
        return {"request": await self._propose_compaction(self._driver.core.compaction.request())}

    async def _propose_compaction(self, compact: Compact) -> int:
        """Commits ``compact``, and returns the index of its entry."""
        ticket = self._driver.core.command(KIND_COMPACT, compact.encode(), trio.current_time())
        return (await self._committed(ticket)).timestamp

    async def topic_purge(self, filter: str, number: int) -> None:
        """Hides the messages that match ``filter``. `groups.purge_admin` has the whole operation."""
        self._reader.routes.check_reader(self._reader.name, [check_filter(filter)])
        await self._committed(self._driver.core.purge(Purge(filter, number), trio.current_time()))

    async def member_add(self, node: str, peer: str) -> dict[str, Any]:
        await self._committed(self._driver.core.add_member(*_checked_member(node, peer), trio.current_time()))
        return self._members()

    async def member_remove(self, node: str) -> dict[str, Any]:
        with trio.move_on_after(REMOVAL_WAIT_S):
            while self._awaits_quorum_without(node):
                await self._driver.wait_turn()
        replica = self._driver.core.replica
        if replica.leads and node == replica.node:
            self._driver.core.members_without(node, trio.current_time())
            await self.transfer()
            raise NotLeader(f"{node} transferred leadership in order to be removed", hint=self._reader.leader_client)
        await self._committed(self._driver.core.remove_member(node, trio.current_time()))
        return self._members()

    def _awaits_quorum_without(self, node: str) -> bool:
        """Whether the other voters have a quorum only with some that are connected and may soon keep up."""
        core = self._driver.core
        if not core.replica.leads:
            return False
        voters = core.members.voters - {node}
        ready = voters & core.keeping_up(trio.current_time())
        connected = ready | {name for name in voters if self._connected(name)}
        return 2 * len(ready) <= len(voters) < 2 * len(connected)

    async def _committed(self, ticket: Ticket) -> Stored:
        self._driver.wake()
        return await ticket.wait()

    def _members(self) -> dict[str, Any]:
        members = self._driver.core.located_members
        table = {name: {"peer": member.peer, "votes": member.votes} for name, member in sorted(members.table.items())}
        return {"members": table, "departed": sorted(members.departed)}

    async def transfer(self, node: str | None = None) -> dict[str, Any]:
        replica = self._driver.core.replica
        if not replica.leads:
            raise NotLeader("this node is not the leader", hint=self._reader.leader_client)
        if replica.transferring_to is not None:
            raise Busy(f"leadership is being transferred to {replica.transferring_to}")
        successor = self.best_successor() if node is None else node
        if successor == replica.node:
            return {"leader": successor}
        if successor is None or successor not in self._driver.core.members.voters:
            if node is None:
                raise BadRequest("no other node is connected")
            raise BadRequest(f"unknown voter {node!r}")
        await self._until_ready(successor)
        replica.transfer(successor, trio.current_time())
        self._driver.wake()
        while replica.transferring_to == successor:
            await self._driver.wait_turn()
        with trio.move_on_after(replica.timing.election_timeout_s):
            while not replica.leads and replica.engine.leader is None and self._connected(successor):
                await self._driver.wait_turn()
        if replica.engine.leader != successor:
            self._check_disks(successor)
            raise HandoverFailed(f"{successor} did not take over; {replica.engine.leader or 'nobody'} is the leader")
        return {"leader": successor}

    async def _until_ready(self, successor: str) -> None:
        """Waits up to an election timeout until ``successor`` is responsive and nearly caught up.

        Publishes wait during a leadership transfer, so a transfer to a lagging node would stall them for nothing (P9).
        Raises `HandoverFailed`, or `NotLeader` or `Busy` if something else came first.
        """
        core = self._driver.core
        with trio.move_on_after(core.replica.timing.election_timeout_s):
            while core is self._driver.core and core.replica.leads:
                if core.replica.transferring_to is not None:
                    raise Busy(f"leadership is being transferred to {core.replica.transferring_to}")
                if not self._connected(successor):
                    raise HandoverFailed(f"{successor} is not connected")
                if core.replica.keeps_up(successor, trio.current_time()):
                    return
                await self._driver.wait_turn()
            raise NotLeader("this node is no longer the leader", hint=self._reader.leader_client)
        self._check_disks(successor)
        raise HandoverFailed(f"{successor} does not answer, or is too far behind")

    def _check_disks(self, successor: str) -> None:
        """Raises `HandoverFailed` if a disk explains why ``successor`` can't take over."""
        replica = self._driver.core.replica
        disk, overdue_s = replica.disk, replica.timing.election_timeout_s / 2
        if disk.pending_s >= overdue_s:
            why = f"the disk of {replica.node} has not finished a write for {disk.pending_s:.1f} s"
            raise HandoverFailed(f"{why}; {replica.engine.leader or 'nobody'} is the leader")
        if replica.leads and successor in replica.guard.peers:
            owed_s = disk.unacknowledged_s(successor)
            if trio.current_time() - replica.engine.heard_at(successor) < overdue_s <= owed_s:
                raise HandoverFailed(f"{successor} answers, but has stored no entry for {owed_s:.1f} s: check its disk")

    def best_successor(self) -> str | None:
        """While this node leads: the connected voter with the longest log. Diverged nodes and slow disks come last."""
        replica = self._driver.core.replica
        if not replica.leads:
            return None
        ranks = {
            name: (name not in replica.diverged, not replica.disk.is_slow(name), peer.match or 0)
            for name, peer in ReplicaStatus.of(replica).peers.items()
            if name in self._driver.core.members.voters
        }
        return max(filter(self._connected, ranks), key=ranks.__getitem__, default=None)

    async def scrub(self, bytes_s: float) -> None:
        """Scrubs the log for ever at ``bytes_s`` bytes a second, and requests repairs of damaged entries."""
        scrub = Scrub(self._store)
        limiter = trio.CapacityLimiter(1)
        while True:
            size = 0
            if not self._driver.loop.installing:
                damage, size = await trio.to_thread.run_sync(scrub.step, limiter=limiter)
                if damage is not None and self._driver.core.want_repair(damage):
                    self._driver.wake()
            pause_s = size / bytes_s if size else SCRUB_PAUSE_S
            await trio.sleep(pause_s)

    @property
    def stored_commit(self) -> int:
        """The index of the last entry that is committed, and on this node's disk."""
        replica = self._driver.core.replica
        return min(replica.engine.commit, replica.journal.durable_index)

    async def wait_stored(self, index: int) -> None:
        while self.stored_commit < index:
            await self._driver.wait_turn()

    def hot_copy(self) -> Generator[Part, None, None]:
        """Returns a copy of the log's files in parts (`StoredLog.hot_copy`). `Busy` while a snapshot is installed."""
        if self._driver.loop.installing:
            raise Busy("this node is installing a snapshot of the log")
        return self._store.hot_copy()


def _checked_member(node: str, peer: str) -> tuple[str, str]:
    try:
        address = parse_address("peer", peer)
        check_host("peer", address)
        if address.is_wildcard or address.port == 0:
            raise ConfigError(f"peer = {address} is not an address that other nodes can reach")
        return parse_node_id("node", node), str(address)
    except ConfigError as error:
        raise BadRequest(error.message) from error
