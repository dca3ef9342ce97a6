"""The rules that must hold after every step. Only the changes of the step are checked.

| rule | source |
|---|---|
| election safety: one leader a term, elected by votes of a majority; a node votes once a term | Raft 5.2 |
| log matching: same index and term, same entry and same entry before it | Raft 5.3 |
| leader completeness: a leader has every entry committed in an earlier term | Raft 5.4 |
| state-machine safety: one entry at an applied index, one meaning (`committed_log`) | Raft 5.4.3 |
| the commit index never falls; its entries are on this node's disk and a majority's; applied <= commit | audit 9, 10 |
| no committed entry is ever removed | audit 1 |
| a leader counts only what is on a follower's disk, and only replies of its own term | audit 7, 10 |
| entries in flight, repeated sends and steps back are bounded | audit 4, 18, 21, 23 |
| a node in an older term is told the newer one | audit 16 |
| every ticket is answered | audit 19 |
| only committed entries are trimmed, and a snapshot replaces no entry that the log still needs | P1, audit 2-4 |
| a leader does not rely on what a node had before it lost its disk, once it knows of that | `raft.joining` |
| a node uses the members in its log, and none whose entry was removed | Raft dissertation 4.1 |
| members change one at a time: a log has one change at most that is not committed | the same |
| below the floor of feature levels, a leader proposes only the members before the level | `format.levels` |

The checks wrap methods of each new core's journal and machine. The product's code stays as it is.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lanyinglog.format.batch import BatchView
from lanyinglog.format.levels import LEVEL_FLOOR
from lanyinglog.format.results import Stored
from lanyinglog.log.core import LogCore
from lanyinglog.machine.commands import KIND_LEVEL, KIND_MEMBERS, NO_OP, parse_entry
from lanyinglog.machine.state_machine import Applied
from lanyinglog.raft.messages import Append, Appended, Committed, Heartbeat, Join, PeerMessage, Vote, VoteRequest
from lanyinglog.store.types import Entry, entry_crc
from simulator.checkers.committed_log import BackupPrefix, CommittedLog
from simulator.checkers.node_view import NodeView
from simulator.environment import Environment
from simulator.history import Violation

FIRST_CRC = entry_crc(1, 0, NO_OP)
_TERM_MESSAGES = (Append, Heartbeat, Committed, VoteRequest)
IN_FLIGHT_APPENDS_MAX = 16
"""The product's promise (audit 21), written a second time on purpose."""


class NodeState:
    """The last known values of one process of a node."""

    def __init__(self) -> None:
        self.commit = 0
        self.durable = 0
        self.log: list[tuple[int, int]] = [(0, FIRST_CRC)]
        """The term and CRC of each entry of its log, from index 1 on, with trimmed entries as they were committed. So a
        check needs to read nothing from the product."""
        self.members_by: tuple[int, tuple[int, int] | None] = (-1, None)
        """The version of the members that the node uses, and the entry that set them, as in ``log``."""
        self.dropped = False
        """Whether that may have changed although the version is the same."""
        self.known_wipes: dict[str, int] = {}
        """Peer -> how often it had lost its disk when it last sent `Join` to this node."""
        self.empty_writes = 0
        self.led_term = 0
        self.matches: dict[str, int] = {}
        self.matches_of: tuple[tuple[str, ...], dict[Any, int]] = ((), {})
        """The peers and the engine's own table from which ``matches`` was made."""
        self.rewound: dict[str, int] = {}
        self.sent_to: dict[str, int] = {}
        self.back_tracks: dict[tuple[str, int], list[int]] = {}


class RaftInvariants:
    """The safety properties that are checked after every step."""

    def __init__(self, env: Environment, nodes: Mapping[str, NodeView], committed_log: CommittedLog) -> None:
        self._env = env
        self._nodes = nodes
        self.committed_log = committed_log
        self._seen: dict[str, NodeState] = {}
        self._leaders: dict[int, str] = {}
        self._votes: dict[tuple[str, int], str] = {}  # voter, term -> candidate
        self._entries: dict[tuple[int, int], tuple[int, int]] = {}  # index, term -> CRC, term of the entry before
        self._stood_before_wipe: dict[tuple[str, int], int] = {}  # candidate, term -> lost disks until then
        self._written_offline: set[tuple[int, int]] = set()  # index and term of the entries that no leader proposed
        self._rewound_before = 0
        self._counted_before: tuple[int, int] | None = None
        self._promised: dict[str, int] = {}  # node -> the term of its last vote or answer to an append
        self._wipes_announced: dict[int, int] = {}  # number of a `Join` -> how often its sender had lost its disk
        self.committed: list[tuple[int, int]] = []
        """The term and CRC of each entry that any node knew to be committed, from index 1 on."""
        self.committed_in: list[int] = []
        """For each of them, the term in which a node first knew that. It may be later than the entry's own."""
        self.elections = 0

    # ------------------------------------------------------------------------------------------------------ hooks
    def node_started(self, node: NodeView, core: LogCore) -> None:
        """Watches a new process, which begins with ``core``."""
        self._seen[node.name] = NodeState()
        journal, machine = core.replica.journal, core.applier.machine
        append, drop, apply = journal.append, journal.deleteEntriesFrom, machine.apply

        def watched_append(entry: Entry) -> None:
            append(entry)
            self._appended(node, entry.index, entry.term, entry.crc)

        def watched_drop(position: int) -> None:
            log = self._seen[node.name].log
            for index in range(journal.first_index + position, len(log) + 1):
                self._dropped(node, index, log[index - 1][0])
            del log[journal.first_index + position - 1 :]
            self._seen[node.name].dropped = True
            drop(position)

        def watched_apply(index: int, command: bytes) -> Applied:
            if machine.level < LEVEL_FLOOR:
                self._check_below_floor(journal.entry(index))
            applied = apply(index, command)
            self.committed_log.applied(node, journal.entry(index), applied)
            return applied

        journal.append = watched_append  # type: ignore[method-assign]
        journal.deleteEntriesFrom = watched_drop  # type: ignore[method-assign]
        machine.apply = watched_apply  # type: ignore[method-assign]
        self._check_start(node, core)

    def node_renewed(self, node: NodeView, core: LogCore) -> None:
        """Watches a node whose log a snapshot has replaced. It must know as much as before."""
        commit = self._seen[node.name].commit
        self.node_started(node, core)
        now = core.replica.engine.commit
        if now < commit:
            detail = f"{node.name} had committed {commit}, but after the snapshot it is {now}"
            raise Violation("commit never falls", detail, ("node", node.name), ("entry", commit))

    def _check_start(self, node: NodeView, core: LogCore) -> None:
        """A node must find what it wrote on its disk, and nothing else."""
        journal, machine = core.replica.journal, core.applier.machine
        log = self._seen[node.name].log
        first = node.disk.first
        if journal.first_index != first or first - 1 > len(self.committed):
            detail = f"{node.name} starts at entry {journal.first_index}, but its disk begins at {first}"
            raise Violation("only committed entries are trimmed", detail, ("node", node.name), ("entry", first))
        log[1:] = self.committed[1 : first - 1]
        for index in range(max(2, first), node.disk.last + 1):
            term, crc = node.disk.synced[index]
            self._check_entry(node, index, term, crc, log[-1][0])
            log.append((term, crc))
        if journal.last_index != max(1, node.disk.last):
            detail = f"{node.name} starts with {journal.last_index} entries, but {node.disk.last} were on its disk"
            raise Violation("P1 durable", detail, ("node", node.name))
        entries = self.committed_log.entries
        if 0 < machine.applied <= len(entries):
            record = entries[machine.applied - 1].applied.record
            if machine.last_seq != record.first_seq + record.count - 1:
                detail = f"{node.name} starts at entry {machine.applied} with seq {machine.last_seq}, not {record}"
                raise Violation("state-machine safety", detail, ("node", node.name), ("entry", machine.applied))

    def _check_below_floor(self, entry: Entry) -> None:
        """Checks an entry that is applied below the floor. A leader may propose only the members before the level."""
        kinds = [kind for kind, _, _ in parse_entry(entry.command).commands if kind != KIND_MEMBERS]
        if kinds and kinds[0] != KIND_LEVEL and (entry.index, entry.term) not in self._written_offline:
            detail = f"entry {entry.index} has a command of kind {kinds[0]} before the log has level {LEVEL_FLOOR}"
            raise Violation("the floor comes first", detail, ("entry", entry.index))

    def _appended(self, node: NodeView, index: int, term: int, crc: int) -> None:
        log = self._seen[node.name].log
        before = log[-1][0]
        self._entries.setdefault((index, term), (crc, before))
        self._check_entry(node, index, term, crc, before)
        log.append((term, crc))

    def _check_entry(self, node: NodeView, index: int, term: int, crc: int, before: int) -> None:
        if self._entries.get((index, term)) != (crc, before):
            detail = f"entry {index} of term {term} differs on {node.name} from the same entry elsewhere"
            raise Violation("log matching", detail, ("entry", index), ("node", node.name))

    def _dropped(self, node: NodeView, index: int, term: int) -> None:
        """A committed entry may be removed only by a node that has not seen the term in which it was committed. That
        node was not part of the majority, and may get another entry from an older leader."""
        is_committed = index <= len(self.committed) and self.committed[index - 1][0] == term
        if is_committed and node.core.replica.engine.term >= self.committed_in[index - 1]:
            detail = f"{node.name} removes entry {index} of term {term}, which is committed"
            raise Violation("committed entries stay", detail, ("entry", index))

    def restored(self, prefix: BackupPrefix, committed_in: list[int], begun: dict[int, tuple[int, int]]) -> None:
        """All nodes have a new log: ``prefix``, and behind it the entries ``begun``. No entry of the log before may be
        taken for one of this log."""
        self.committed = [(entry.term, entry.crc) for entry in prefix.entries]
        before = self.committed[-1][0]
        for index, (term, crc) in begun.items():
            if self._entries.setdefault((index, term), (crc, before)) != (crc, before):
                detail = f"entry {index} of term {term} begins a restored log, and is another one in the log before"
                raise Violation("log matching", detail, ("entry", index), ("term", term))
            before = term
            self._written_offline.add((index, term))
        self.committed_in = list(committed_in)
        self._promised.clear()

    # ------------------------------------------------------------------------------------------------------ steps
    def check(self, node: NodeView) -> None:
        """Checks everything after a step of ``node``."""
        seen = self._seen[node.name]
        core = node.loop.core
        replica = core.replica
        engine, membership = replica.engine, replica.membership
        commit = engine.commit
        if commit != seen.commit:
            self._check_commit(node, seen, commit)
        if core.applier.machine.applied > commit:
            detail = f"{node.name} applied {core.applier.machine.applied}, committed is {commit}"
            raise Violation("applied <= commit", detail, ("entry", commit + 1))
        durable = replica.journal.durable_index
        if durable != seen.durable:
            seen.durable = durable
            if durable > max(1, node.disk.last):
                detail = f"{node.name} believes that entry {durable} is on disk, but its disk ends at {node.disk.last}"
                raise Violation("durable is on disk", detail, ("entry", durable))
        # Entries of the log change only after `dropped`, so otherwise these members are as they were.
        if seen.dropped or membership.version != seen.members_by[0]:
            self._check_members(node, seen)
        if engine.leads:
            self._check_leader(node, seen)

    def _check_members(self, node: NodeView, seen: NodeState) -> None:
        membership = node.core.replica.membership
        index = membership.index
        members_by = membership.version, seen.log[index - 1] if 0 < index <= len(seen.log) else None
        if seen.dropped and membership.version == seen.members_by[0] and members_by != seen.members_by:
            detail = f"{node.name} removed entry {index}, but still uses the members that it set"
            raise Violation("members match the log", detail, ("node", node.name), ("entry", index))
        if membership.version != seen.members_by[0]:
            uncommitted = [at for at, _ in membership._known if at > len(self.committed)]
            if len(uncommitted) > 1:
                detail = (
                    f"{node.name} has changes of members in its entries {uncommitted}, and none of them is committed"
                )
                raise Violation("one change at a time", detail, ("node", node.name), ("entry", uncommitted[-1]))
        # The log may not reach the entry yet. No entry set the first members, whose index is 0.
        seen.members_by, seen.dropped = members_by, index > len(seen.log)

    def _check_commit(self, node: NodeView, seen: NodeState, commit: int) -> None:
        if commit < seen.commit:
            detail = f"commit of {node.name} falls from {seen.commit} to {commit}"
            raise Violation("commit never falls", detail, ("node", node.name), ("entry", commit + 1))
        if commit > len(seen.log):
            detail = f"{node.name} has committed {commit}, but its log ends at {len(seen.log)}"
            raise Violation("commit <= last", detail, ("node", node.name))
        if commit > max(1, node.disk.last) + self._own_no_op(node, commit):
            detail = f"{node.name} has committed {commit}, but its disk ends at {node.disk.last}"
            raise Violation("commit <= durable", detail, ("entry", commit), ("node", node.name))
        seen.commit = commit
        if node.core.replica.leads and seen.led_term == node.core.replica.engine.term and commit <= len(seen.log):
            term = seen.log[commit - 1][0]
            if term != seen.led_term:
                detail = (
                    f"{node.name} leads in term {seen.led_term} and commits entry {commit} of term {term} by counting"
                )
                raise Violation("Raft 5.4.2", detail, ("entry", commit), ("term", term))
        while len(self.committed) < commit:
            index = len(self.committed) + 1
            term, crc = seen.log[index - 1]
            if index > 1 and not self._own_no_op(node, index):
                self.check_durable(node, index, term, crc, f"commits entry {index}")
            self.committed.append((term, crc))
            self.committed_in.append(node.core.replica.engine.term)

    def _own_no_op(self, node: NodeView, index: int) -> bool:
        """Whether this is the one exception. A cluster of one commits the first, empty entry of its term before its
        sync. No message is in it, nothing of it leaves the node, and everything before it is on disk."""
        term, crc = self._seen[node.name].log[index - 1]
        alone = node.core.replica.guard.voters == {node.name}
        return alone and crc == entry_crc(index, term, NO_OP)

    def check_acknowledged(self, node: NodeView, batch: BatchView, ack: Stored) -> None:
        """``node`` is about to acknowledge ``batch``, which must be visible and on a majority's disks (P1)."""
        if ack.first_seq == 0:
            return  # the log has forgotten the numbers of this duplicate, and the client judges it
        last = ack.first_seq + ack.count - 1
        if last > len(self.committed_log.messages):
            detail = f"{node.name} acknowledges seq {ack.first_seq} to {last} of {len(self.committed_log.messages)}"
            raise Violation("P1 durable", detail, ("node", node.name))
        index = self.committed_log.index_of(ack.first_seq)
        entry = self.committed_log.entries[index - 1]
        self.check_durable(node, index, entry.term, entry.crc, f"acknowledges seq {last}")

    def check_durable(self, node: NodeView, index: int, term: int, crc: int, what: str) -> None:
        """Entry ``index`` must be on the disks of a majority of the members that ``node``, a leader, uses, or used
        before their last change."""
        membership = node.core.replica.membership
        nodes = self._nodes.items()
        holders = {name for name, other in nodes if self._holds(other, index, (term, crc))}
        for voters in (membership.current.voters, membership.settled.voters):
            if 2 * len(holders & voters) > len(voters):
                return
        detail = f"{node.name} {what}; entry {index} of term {term} is on disk on {sorted(holders)} of {sorted(voters)}"
        raise Violation("P1 durable", detail, ("entry", index))

    def _holds(self, node: NodeView, index: int, entry: tuple[int, int]) -> bool:
        """A lost disk counts, because it had the entry when the node said so, and only one disk is lost at a time."""
        return node.disk.held(index, entry)

    # ---------------------------------------------------------------------------------------------------- leaders
    def _check_leader(self, node: NodeView, seen: NodeState) -> None:
        replica = node.loop.core.replica
        engine, guard = replica.engine, replica.guard
        term = engine.term
        if term != seen.led_term:
            seen.led_term = term
            seen.matches, seen.matches_of, seen.rewound, seen.sent_to = {}, ((), {}), {}, {}
            self._elected(node, term)
        # `match_index` reads this table. Comparing it as a whole is much quicker than asking for each peer.
        peers, table = guard.peers, engine._core._SyncObj__raftMatchIndex
        if seen.matches_of != (peers, table):
            seen.matches_of = peers, dict(table)
            for peer in peers:
                match = engine.match_index(peer)
                if match != seen.matches.get(peer, 0):
                    seen.matches[peer] = match
                    self._check_match(node, peer, match)
        for peer, follower in guard.flow_control.followers.items():
            if len(follower.in_flight) > IN_FLIGHT_APPENDS_MAX and peer in peers:
                _check_window(node.name, peer, len(follower.in_flight))

    def _elected(self, node: NodeView, term: int) -> None:
        other = self._leaders.setdefault(term, node.name)
        if other != node.name:
            detail = f"{node.name} and {other} both lead in term {term}"
            raise Violation("election safety", detail, ("term", term), ("node", node.name), ("node", other))
        self.elections += 1
        self._env.record("leads", ("node", node.name), ("term", term))
        voters = {voter for (voter, voted), whom in self._votes.items() if voted == term and whom == node.name}
        members = node.core.replica.guard.voters
        if 2 * len((voters | {node.name}) & members) <= len(members):
            detail = f"{node.name} leads in term {term} by votes of {sorted(voters)}"
            raise Violation("election safety", detail, ("term", term), ("node", node.name))
        log = self._seen[node.name].log
        for index in range(len(self.committed), 0, -1):
            committed_in = self.committed_in[index - 1]
            if committed_in < term:
                if index > len(log) or log[index - 1][0] != self.committed[index - 1][0]:
                    detail = f"{node.name} leads in term {term} without entry {index}, committed in {committed_in}"
                    raise Violation("leader completeness", detail, ("entry", index), ("term", term))
                break

    def _check_match(self, node: NodeView, peer: str, match: int) -> None:
        if match <= 1:
            return
        log, disk = self._seen[node.name].log, self._nodes[peer].disk
        if disk.hard.term > node.core.replica.engine.term:
            return  # it follows another leader by now, so this one can't commit anything with its help
        told = self._seen[node.name].known_wipes.get(peer, 0) == disk.wipes
        if match > len(log) or not (disk.holds if told else disk.held)(match, log[match - 1]):
            detail = f"{node.name} counts entry {match} for {peer}, but it is not on that disk"
            raise Violation("a leader counts what is on disk", detail, ("entry", match), ("node", peer))

    def _check_forgets(self, node: NodeView, newcomer: str, wipes: int) -> None:
        """``newcomer`` has told how often it lost its disk, so nobody may rely on what it had."""
        seen, disk = self._seen[node.name], self._nodes[newcomer].disk
        seen.known_wipes[newcomer] = wipes
        match = node.core.replica.engine.match_index(newcomer)
        if wipes == disk.wipes and match > 1 and not disk.holds(match, seen.log[match - 1]):
            detail = f"{node.name} counts entry {match} for {newcomer}, which said that it lost its disk"
            raise Violation("a leader counts what is on disk", detail, ("entry", match), ("node", newcomer))

    def check_write(self, node: NodeView, *, is_empty: bool) -> None:
        """Checks a transaction that begins. One may be empty, because its entries were truncated at once, but not two
        in a row."""
        seen = self._seen[node.name]
        seen.empty_writes = seen.empty_writes + 1 if is_empty else 0
        # A write is also empty if the cleaner meets a damaged block, or if that is trimmed before its copy arrives.
        if seen.empty_writes > (4 if node.disk.has_damaged_blocks else 1):
            detail = f"{node.name} makes {seen.empty_writes} empty writes in a row"
            raise Violation("no empty writes", detail, ("node", node.name))

    def check_install(self, node: NodeView, first: int) -> None:
        """A snapshot is about to replace the log of ``node``. Its last entry is ``first`` + 1."""
        if first + 1 > len(self.committed):
            detail = f"{node.name} installs a snapshot up to entry {first + 1}, but {len(self.committed)} are committed"
            raise Violation("snapshots are committed", detail, ("node", node.name), ("entry", first + 1))
        disk = node.disk
        if disk.last > first and disk.holds(first + 1, self.committed[first]):
            detail = f"{node.name} removes entries up to {disk.last} for a snapshot that ends at {first + 1}"
            raise Violation("committed entries stay", detail, ("node", node.name), ("entry", first + 1))

    def caught_up(self, node: NodeView) -> tuple[int, list[str]]:
        """The end of a leader's log, and the followers that were sent all of it."""
        replica = node.loop.core.replica
        if not replica.engine.leads:
            return 0, []
        last, flow_control = replica.journal.last_index, replica.guard.flow_control.followers
        next_index = replica.engine.next_index
        return last, [name for name, feed in flow_control.items() if not feed.paused and next_index(name) > last]

    def check_sent(self, node: NodeView, last: int, caught_up: list[str]) -> None:
        """Audit 25: a turn must send the entries that it appends. A turn that appends nothing may take back entries in
        flight, and the next one sends them again."""
        replica = node.core.replica
        if replica.journal.last_index == last or not replica.leads:
            return
        for name in caught_up:
            follower = replica.guard.flow_control.followers.get(name)
            if follower is None or follower.paused:
                continue
            if replica.engine.next_index(name) <= replica.journal.last_index:
                detail = f"{node.name} has entry {replica.journal.last_index}, but sent {name} nothing in that turn"
                raise Violation("entries are sent at once", detail, ("node", node.name), ("node", name))

    def check_idle(self, node: NodeView) -> None:
        """Checks `wants_turn`: when it is false, a turn must decide nothing. This does not cover deadlines, or the
        promotion of a learner, which can wait for a heartbeat."""
        core, replica = node.core, node.core.replica
        timeouts = [batches[0].ticket.expires_at for batches in core.gate.waiting.values()]
        deadline = min(core.next_deadline(), core._retention_at, core._clock_check_at, *timeouts)
        if node.now >= deadline or core.members.learners:
            return

        def decided() -> tuple[object, ...]:
            engine = replica.engine
            return engine.term, engine.role, engine.leader, engine.commit, engine.applied, len(core.batcher._in_flight)

        before = decided()
        led = replica.leads
        core.advance(node.now, node.clock.wall_ns(self._env.scheduler.now))
        if decided() != before and replica.leads == led:  # a leader may step down because it has heard nobody for long
            detail = f"{node.name} wanted no turn, but one changed {before} to {decided()}"
            raise Violation("no turn is missed", detail, ("node", node.name))

    # --------------------------------------------------------------------------------------------------- messages
    def before_send(self, node: NodeView, to: str, message: PeerMessage) -> None:
        """Checks a ``message`` that ``node`` is about to send."""
        if isinstance(message, Append):
            if message.entries:
                self._check_resend(node, to, message)
        elif isinstance(message, Appended):
            self._check_promise(node, message.term)
            if message.success:
                self._check_answer(node, to, message)
            else:
                self._check_back_track(node, to, message)
        elif isinstance(message, Vote):
            self._check_promise(node, message.term)
            self._vote(node, message.term, to)
        elif isinstance(message, VoteRequest):
            self._vote(node, message.term, node.name)
        elif isinstance(message, Join):
            self._wipes_announced[message.number] = node.disk.wipes

    def _check_promise(self, node: NodeView, term: int) -> None:
        """Checks that ``node`` supports nobody of an older term than before, even if it has lost its disk since."""
        if term < self._promised.get(node.name, 0):
            detail = (
                f"{node.name} supports somebody in term {term}, after it did so in term {self._promised[node.name]}"
            )
            raise Violation("terms survive disk loss", detail, ("term", term), ("node", node.name))
        self._promised[node.name] = term

    def _vote(self, node: NodeView, term: int, candidate: str) -> None:
        """Checks an outgoing vote: it must be the only one of its term, and on disk.

        A node may lose a vote for itself with its disk, if nobody has replied. The process that counted the vote is
        gone. Any reply names a term, which the new process adopts without voting (`raft.joining`).
        """
        voter = node.name
        stood = self._votes.get((voter, term)) == voter and self._leaders.get(term) != voter
        if stood and node.disk.wipes > self._stood_before_wipe[voter, term]:
            del self._votes[voter, term]
        if candidate == voter:
            self._stood_before_wipe[voter, term] = node.disk.wipes
        other = self._votes.setdefault((voter, term), candidate)
        if other != candidate:
            detail = f"{voter} votes for {candidate} in term {term}, and for {other}"
            raise Violation("one vote a term", detail, ("term", term), ("node", voter))
        hard = node.disk.hard
        if hard.term < term or (hard.term == term and hard.vote != candidate):
            detail = f"{voter} votes for {candidate} in term {term}, but its disk says {hard.vote} in term {hard.term}"
            raise Violation("sync before send", detail, ("term", term), ("node", voter))

    def _check_answer(self, node: NodeView, to: str, message: Appended) -> None:
        """Checks an outgoing successful `Appended`: its entries must be on disk."""
        log, match = self._seen[node.name].log, message.match
        if message.term != node.core.replica.engine.term or match <= 1:
            return  # it is about an earlier term, so the receiver knows that the entries may be gone
        if match > len(log) or not node.disk.holds(match, log[match - 1]):
            detail = f"{node.name} tells {to} that it has entry {match}, but that is not on its disk"
            raise Violation("sync before send", detail, ("entry", match), ("node", node.name))

    def _check_resend(self, node: NodeView, to: str, message: Append) -> None:
        """Audit 23: within a term, nothing is sent twice unless a refusal, a new link or silence asks for it."""
        seen = self._seen[node.name]
        follower = node.core.replica.guard.flow_control.followers.get(to)
        if follower is None or message.term != seen.led_term:
            return
        if seen.rewound.get(to) != follower.rewound_at:
            seen.rewound[to] = follower.rewound_at
            seen.sent_to[to] = 0
        if message.number < follower.rewound_at:
            return
        if message.prev_index < seen.sent_to.get(to, 0):
            detail = f"{node.name} sends entry {message.prev_index + 1} to {to} again, but nothing asked for it"
            raise Violation("no needless resend", detail, ("entry", message.prev_index + 1), ("node", to))
        seen.sent_to[to] = message.entries[-1].index

    def _check_back_track(self, node: NodeView, to: str, message: Appended) -> None:
        """Audit 18: a refusal goes back by a whole term, so a follower can't refuse more often than it has terms."""
        seen = self._seen[node.name]
        tracks = seen.back_tracks.setdefault((to, message.term), [])
        if not tracks or message.next < tracks[-1]:
            tracks.append(message.next)
            terms = {term for term, _ in seen.log}
            if len(tracks) > len(terms) + 2:
                detail = (
                    f"{node.name} refused at {tracks}, going back for {to}, but its log has only {len(terms)} terms"
                )
                raise Violation("fast back-tracking", detail, ("node", node.name), ("node", to))
        elif message.next > tracks[-1]:
            tracks.clear()

    def before_receive(self, node: NodeView, sender: str, message: PeerMessage) -> None:
        """Notes the state before ``node`` receives ``message``."""
        if not isinstance(message, Appended):
            return
        if message.term < node.core.replica.engine.term:
            self._counted_before = self._counted(node, sender)
        if not message.success:
            follower = node.core.replica.guard.flow_control.followers.get(sender)
            self._rewound_before = 0 if follower is None else follower.rewound_at

    @staticmethod
    def _counted(node: NodeView, peer: str) -> tuple[int, int] | None:
        """The entries that a leader counts for ``peer`` now, and after its own sync."""
        replica = node.core.replica
        follower = replica.guard.flow_control.followers.get(peer)
        return (replica.engine.match_index(peer), follower.acked) if replica.leads and follower else None

    def after_receive(self, node: NodeView, sender: str, message: Any) -> None:
        """Checks ``node`` after it has received ``message``."""
        replica = node.core.replica
        if isinstance(message, _TERM_MESSAGES):
            if message.term < replica.engine.term:
                self._check_newer_term_sent(node, sender, message.term)
        elif isinstance(message, Appended):
            self._check_counted(node, sender, message)
        elif isinstance(message, Join) and replica.leads:
            self._check_forgets(node, sender, self._wipes_announced[message.number])

    def _check_counted(self, node: NodeView, sender: str, message: Appended) -> None:
        replica = node.core.replica
        if not message.success:
            follower = replica.guard.flow_control.followers.get(sender)
            if follower and follower.rewound_at != self._rewound_before and message.number < self._rewound_before:
                detail = f"{node.name} goes back for {sender} because of an answer to the old append {message.number}"
                raise Violation("stale rejections", detail, ("node", node.name), ("node", sender))
        if message.term < replica.engine.term:
            before, self._counted_before = self._counted_before, None
            if before not in (None, self._counted(node, sender)):
                detail = f"{node.name} leads in term {replica.engine.term}, but counts an answer of term {message.term}"
                raise Violation("replies count in their term", detail, ("node", node.name), ("node", sender))

    @staticmethod
    def _check_newer_term_sent(node: NodeView, sender: str, term: int) -> None:
        """Audit 16: ``sender`` has sent a message of the outdated ``term``, and must learn the current one."""
        replica = node.core.replica
        # Exceptions: a joining node sends first, a removed one is ignored, and a node with a new snapshot begins anew.
        begins_anew = node.installing or replica.installed
        if not (begins_anew or replica.joining is not None or sender in replica.guard.departed):
            outbox = replica.guard.outbox
            if not any(one.to == sender and one.message.term >= replica.engine.term for one in outbox):
                detail = f"{node.name} does not tell {sender}, in term {term}, about term {replica.engine.term}"
                raise Violation("older terms are answered", detail, ("node", node.name), ("node", sender))


def _check_window(sender: str, to: str, in_flight: int) -> None:
    """Audit 21: the number of unanswered appends to a follower is bounded."""
    if in_flight > IN_FLIGHT_APPENDS_MAX:
        detail = f"{sender} has {in_flight} unanswered appends to {to}, but {IN_FLIGHT_APPENDS_MAX} is the limit"
        raise Violation("P8 window", detail, ("node", sender), ("node", to))
