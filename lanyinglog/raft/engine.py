"""PySyncObj 0.3.17 as a step function. No other module imports it.

The engine decides which node leads and what is committed, but it is not trusted. This module removes its thread,
sockets, clock, files and pickle, and `engine_guard` sits between it and the peers. The table lists each change, with
its audit number in docs/internals/raft.md and the hook that it uses:

| correction | hook |
|---|---|
| 10 journal that syncs | the module's ``createJournal`` returns the journal given as ``conf.journalFile`` |
| 12 a raising command wedges every node | ``__doApplyCommand`` is replaced: bytes go to a total function, no pickle |
| 15 no pre-vote | timeouts beyond any run; an election starts only by `campaign` |
| (ours) a restart replays the whole log | ``__raftLastApplied`` starts at the caller's applied index |
| 5, 6 unsafe membership changes | off; `set_members` gives it the members that `membership` derives from the log |
| 19 callbacks that never fire | none are given: the caller matches ``(index, term)`` |
| 21 unbounded sends | ``send`` may `pause` a node in the middle of the engine's send loop |
| 21 appends of any number of entries | ``__getEntries`` returns at most `APPEND_ENTRIES_MAX` for an append |
| 23 each response resends what is in flight | `follower_has` updates the engine's tables instead of the response |
| (ours) 100 calls where 10 are enough | see *fast paths* below |
| 27 pickle and utility commands | the module's ``pickle`` raises; the transport has no utility port |

*Fast paths*: usually the term is stable, and followers lack only the newest entry. Then `propose`, `append`, `follow`
and `tick` change the same fields as the engine's own code would, with 10 % of the calls. Each checks its precondition,
and otherwise goes through the engine. ``fast_paths = False`` disables them. The simulator toggles it at random, so both
paths must keep all guarantees.

The engine's messages are dicts in its own format, and never leave this module: its input is method calls, and its
output is calls of an `EngineOutput`.

This module uses private names of the engine. `AUDITED_SHA256` is the hash of the audited source. With any other source,
a node refuses to start, and a test says which name has changed.

Not thread-safe. ``now`` is seconds on the caller's monotonic clock.
"""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from operator import attrgetter
from typing import Any, Protocol

import pysyncobj.syncobj as _module
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from lanyinglog.errors import StoreError
from lanyinglog.raft.journal import Journal
from lanyinglog.store.types import Entry

AUDITED_VERSION = "0.3.17"
AUDITED_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"

APPEND_BYTES_MAX = 5 << 20
"""The engine adds no more entries to a message beyond this size. It must be above the largest entry (4 MiB). Otherwise
the engine would split an entry, and do it wrongly (audit 22)."""
APPEND_ENTRIES_MAX = 256
"""Nor beyond this number. An old entry takes about 20 us to read and send, so `APPEND_BYTES_MAX` of small ones would
stall the leader for an election timeout."""
APPLY_ENTRIES_MIN = 16
APPLY_SLICES = 16
"""In one tick a follower applies a sixteenth of its backlog, or `APPLY_ENTRIES_MIN` entries if that is more. One notice
can commit thousands of entries, which would stall the node's clients.
"""
APPLY_ENTRIES_MAX = 256
APPLY_BYTES_MAX = 1 << 20
"""A follower's tick ends at the entry that reaches one of these, whatever its backlog."""
BACKLOG_ENTRIES_MAX = APPLY_SLICES * APPLY_ENTRIES_MAX
"""A follower should read no more from its peers while it has a larger backlog, because a candidate has to apply all of
it at once. Bytes need no such limit: a tick applies more of them than one read brings.
"""
_NEVER_S = 1e15
"""30 million years: the engine needs finite timeouts, and must never start an election or a compaction itself."""


class Role(StrEnum):
    """A node's role in its log. ``unreachable`` is what others say about it."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


_ROLES = (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)
_FOLLOWER, _LEADER = _ROLES.index(Role.FOLLOWER), _ROLES.index(Role.LEADER)


class EngineOutput(Protocol):
    """Takes what the engine wants to send. `engine_guard.Guard` implements it."""

    def send_entries(self, to: Sequence[str], *, after: int, last: int) -> None: ...
    def ask_for_vote(self, to: str) -> None: ...
    def give_vote(self, to: str) -> None: ...


class _NoPickle:
    """Replaces pickle in the engine's module (audit 27), so that bytes from a peer or a disk never become code."""

    def __getattr__(self, name: str) -> Any:
        raise AssertionError(f"pickle.{name} was called: no pickle in this product")


class _NullPoller:
    """A poller that does nothing, because the engine has no sockets to poll."""

    def subscribe(self, *_: object) -> None: ...
    def unsubscribe(self, *_: object) -> None: ...
    def poll(self, timeout: float) -> None: ...


class _Clock:
    now = 0.0


_clock = _Clock()


def _install_hooks() -> None:
    _module.createJournal = lambda journal: journal
    _module.createPoller = lambda kind: _NullPoller()
    _module.PIPE_NOTIFIER_ENABLED = False
    _module.monotonicTime = partial(getattr, _clock, "now")  # a partial is faster than a function
    _module.pickle = _NoPickle()


def check_audited() -> None:
    """`StoreError` unless the installed engine is exactly the audited source."""
    source = inspect.getsource(_module).encode()
    found = hashlib.sha256(source).hexdigest()
    if found != AUDITED_SHA256:
        raise StoreError(
            f"pysyncobj {_module.VERSION} is installed, but its syncobj.py (sha256 {found}) is not the audited source"
            f" of {AUDITED_VERSION}: install pysyncobj=={AUDITED_VERSION}"
        )


class EngineNode(str, Node):  # type: ignore[misc]  # pysyncobj is untyped
    """A `Node` that is also its name. The engine does 60 dictionary lookups by node per entry, and a string is hashed
    and compared without a Python call.
    """

    def __init__(self, name: str) -> None:
        Node.__init__(self, name)
        self.name = name


class _Transport(Transport):  # type: ignore[misc]  # pysyncobj is untyped
    """The engine's transport. It forwards what the engine sends to the guard."""

    ready = True

    def __init__(self, guard: EngineOutput) -> None:
        super().__init__(None, None, [])
        self._guard = guard

    def send(self, node: EngineNode, message: Mapping[str, Any]) -> None:
        kind = message["type"]
        if kind == "append_entries":
            after = message["prevLogIdx"]
            self._guard.send_entries((node.name,), after=after, last=after + len(message["entries"]))
        elif kind == "request_vote":
            self._guard.ask_for_vote(node.name)
        elif kind == "response_vote":
            self._guard.give_vote(node.name)
        else:  # the response to an append, which the caller of `append` sends itself
            assert kind == "next_node_idx" and message["success"], f"the engine sends {message}"

    def tryGetReady(self) -> None: ...
    def waitReady(self) -> None: ...
    def addNode(self, node: Node) -> None: ...
    def dropNode(self, node: Node) -> None: ...
    def destroy(self) -> None: ...


class _Core(SyncObj):  # type: ignore[misc]  # pysyncobj is untyped
    """SyncObj with another way to apply entries. Attributes with ``_SyncObj__`` are the engine's private names."""

    def __init__(self, apply: Callable[[int], None], **kwargs: Any) -> None:
        self._lanying_apply = apply
        super().__init__(**kwargs)

    def _SyncObj__doApplyCommand(self, command: bytes) -> None:
        self._lanying_apply(self._SyncObj__raftLastApplied + 1)

    def _SyncObj__getEntries(self, fromIDx: int, count: int | None = None, maxSizeBytes: int | None = None) -> Any:
        is_append = maxSizeBytes is not None
        return super()._SyncObj__getEntries(fromIDx, APPEND_ENTRIES_MAX if is_append else count, maxSizeBytes)

    leads = False
    """Cached beside the engine's state, because it is read 30 times per entry."""

    def _SyncObj__setState(self, state: int) -> None:
        super()._SyncObj__setState(state)
        self.leads = state == _LEADER


class Engine:
    """One node's engine for one log.

    ``apply(index)`` is called once for each committed entry, in order, and must not raise. ``applied`` is the last
    entry that the caller's state machine already has. It is at least 1, because entry 1 is empty, and the same
    everywhere.
    """

    fast_paths = True

    def __init__(
        self,
        *,
        node: str,
        members: Iterable[str],
        journal: Journal,
        applied: int,
        guard: EngineOutput,
        apply: Callable[[int], None],
        heartbeat_s: float,
        quorum_timeout_s: float,
        now: float,
    ) -> None:
        assert applied >= 1
        _clock.now = now
        self._self, self._journal, self._guard = node, journal, guard
        self._heartbeat_s = heartbeat_s
        self._nodes = {name: EngineNode(name) for name in sorted({*members, node})}
        conf = SyncObjConf(
            autoTick=False,
            journalFile=journal,
            appendEntriesUseBatch=True,  # `propose` sends at once, and the guard tells followers what is committed
            appendEntriesPeriod=heartbeat_s,
            appendEntriesBatchSizeBytes=APPEND_BYTES_MAX,
            leaderFallbackTimeout=quorum_timeout_s,
            raftMinTimeout=_NEVER_S,
            raftMaxTimeout=2 * _NEVER_S,
            connectionTimeout=3 * _NEVER_S,
            logCompactionMinEntries=1 << 62,  # never, because the log removes entries itself
            logCompactionMinTime=3 * _NEVER_S,
            commandsWaitLeader=False,
            dynamicMembershipChange=False,
        )
        self._core = _Core(
            apply,
            selfNode=self._nodes[node],
            otherNodes=[other for name, other in self._nodes.items() if name != node],
            conf=conf,
            transport=_Transport(guard),
        )
        self._core._SyncObj__raftLastApplied = applied
        self._commit_at_start = self.commit
        self._others = tuple(other for name, other in self._nodes.items() if name != node)  # all that get entries
        self._needs_tick = True
        for name in self._nodes:
            if name != node:
                self.resume(name)

    # ---------------------------------------------------------------------- peer messages that the guard has accepted
    def observe_term(self, term: int) -> None:
        """Accepts the newer ``term``, and waits for its leader (Raft 5.1)."""
        self._core._SyncObj__setCurrentTerm(term, None)
        self.step_down()

    def step_down(self) -> None:
        """Becomes a follower without a leader. Term and vote stay, so nothing has to be written."""
        self._needs_tick = True
        self._core._SyncObj__setState(_FOLLOWER)
        self._core._SyncObj__raftLeader = None

    def follow(self, leader: str, term: int, *, commit: int) -> None:
        """Follows ``leader`` in ``term``. Everything up to entry ``commit``, which is in this log, is committed."""
        if self._follows(leader, term):
            self._commit(commit)
            return
        self._hear_leader(leader, {"term": term, "commit_index": commit})

    def append(self, leader: str, term: int, *, after: int, entries: Iterable[Entry], commit: int) -> None:
        """Follows ``leader`` in ``term``, replaces everything after entry ``after`` with ``entries`` (audit 1), and
        commits up to entry ``commit``.
        """
        if after == self._journal.last_index and self._follows(leader, term):
            for entry in entries:
                self._journal.append(entry)
            self._commit(commit)
            return
        log_part = {
            "prevLogIdx": after,
            "prevLogTerm": self._journal.term(after),
            "entries": [(entry.command, entry.index, entry.term) for entry in entries],
        }
        self._hear_leader(leader, {"term": term, "commit_index": commit, **log_part})

    def _follows(self, leader: str, term: int) -> bool:
        """Whether a message of ``leader`` changes neither term nor role, so that the fast path applies."""
        core = self._core
        return (
            self.fast_paths
            and core._SyncObj__raftState == _FOLLOWER
            and core._SyncObj__raftCurrentTerm == term
            and core._SyncObj__raftLeader == leader
        )

    def _commit(self, index: int) -> None:
        core = self._core
        core._SyncObj__leaderCommitIndex = index
        if index > core._SyncObj__raftCommitIndex:
            core._SyncObj__raftCommitIndex = index
            self._journal.setRaftCommitIndex(index)

    def _commit_matched(self) -> None:
        """On the leader: commits what a majority has, if it ends with an entry of this term (Raft 5.4.2)."""
        core = self._core
        others = core._SyncObj__otherNodes
        needed = (len(others) + 1) // 2
        matches = sorted([core._SyncObj__raftMatchIndex[node] for node in others], reverse=True)
        agreed = matches[needed - 1] if needed else self._journal.last_index
        if agreed > self.commit and self._journal.term(agreed) == self.term:
            self._commit(agreed)

    def _hear_leader(self, leader: str, message: dict[str, Any]) -> None:
        core = self._core
        before = core._SyncObj__raftState, core._SyncObj__raftLeader
        core._SyncObj__onMessageReceived(self._node(leader), {"type": "append_entries", **message})
        if before != (core._SyncObj__raftState, core._SyncObj__raftLeader):
            self._needs_tick = True  # only for new entries, because a commit is noticed without it

    def consider(self, candidate: str, term: int, *, last_index: int, last_term: int) -> None:
        """Considers a vote for ``candidate`` in ``term``, whose log ends with that entry."""
        self._needs_tick = True
        log = {"last_log_index": last_index, "last_log_term": last_term}
        self._core._SyncObj__onMessageReceived(self._node(candidate), {"type": "request_vote", "term": term, **log})

    def count_vote(self, voter: str, term: int, now: float) -> None:
        """Counts the vote of ``voter`` in ``term``. The engine counts a repeated vote twice (audit 8)."""
        _clock.now = now
        self._needs_tick = True
        self._core._SyncObj__onMessageReceived(self._node(voter), {"type": "response_vote", "term": term})

    def follower_has(self, name: str, match: int) -> None:
        """Records on the leader that ``name`` has everything up to entry ``match`` on its disk. `tick` counts that."""
        self._needs_tick |= match > self.commit
        node, next_index = self._node(name), self._core._SyncObj__raftNextIndex
        self._core._SyncObj__raftMatchIndex[node] = match
        if next_index[node] <= match:
            next_index[node] = match + 1

    def heard(self, name: str, now: float) -> None:
        """Records on the leader that ``name`` is alive, so that it counts for the leader's majority for a while
        (dissertation, 6.2).
        """
        self._core._SyncObj__lastResponseTime[self._node(name)] = now

    # ------------------------------------------------------------------------------------------------ other inputs
    def tick(self, now: float) -> None:
        """Runs the engine once: commits, applies and sends. A follower may leave a backlog (`APPLY_SLICES`)."""
        _clock.now = now
        self._needs_tick = False
        core = self._core
        if core._SyncObj__raftState == _LEADER and self.fast_paths and now <= core._SyncObj__newAppendEntriesTime:
            self._commit_matched()
        elif core._SyncObj__raftState != _FOLLOWER or not self.fast_paths:
            core.doTick(0)
            return
        applied, last = core._SyncObj__raftLastApplied, core._SyncObj__raftCommitIndex
        is_sliced = last - applied > 1 and not core.leads
        if is_sliced and applied < self._commit_at_start:
            # A node that starts applies all that it had applied, before it serves anybody.
            last, is_sliced = self._commit_at_start, False
        elif is_sliced:
            last = min(last, applied + min(max(APPLY_ENTRIES_MIN, (last - applied) // APPLY_SLICES), APPLY_ENTRIES_MAX))
        size = 0
        while applied < last and size < APPLY_BYTES_MAX:
            applied += 1
            core._lanying_apply(applied)
            core._SyncObj__raftLastApplied = applied
            if is_sliced:
                size += len(self._journal.entry(applied).command)

    @property
    def wants_tick(self) -> bool:
        """Whether `tick` would do anything now, apart from timers."""
        return self._needs_tick or self.commit > self.applied

    def propose(self, command: bytes, now: float) -> None:
        """On the leader: appends ``command``, and sends it to all followers that may get it now."""
        _clock.now = now
        core = self._core
        index = self._journal.last_index + 1
        self._journal.add(command, index, core._SyncObj__raftCurrentTerm)
        next_index, connected = core._SyncObj__raftNextIndex, core._SyncObj__connectedNodes
        ready = [node for node in self._others if node in connected]
        if not self.fast_paths or [node for node in ready if next_index[node] != index]:
            core._SyncObj__sendAppendEntries()
            return
        for node in ready:
            next_index[node] = index + 1
        core._SyncObj__newAppendEntriesTime = now + self._heartbeat_s
        self._guard.send_entries([node.name for node in ready], after=index - 1, last=index)

    def campaign(self, now: float) -> None:
        """Starts an election now, as the engine does when a leader hands over to it (``timeout_now``)."""
        _clock.now = now
        self._needs_tick = True
        leader = self._core._getLeader()
        self._core._SyncObj__onMessageReceived(leader, {"type": "timeout_now", "term": self.term})
        self._core._SyncObj__raftElectionDeadline = -_NEVER_S  # its own 0 is not past on a clock that starts at 0
        self._core.doTick(0)

    def set_members(self, voters: Iterable[str], learners: Iterable[str], now: float) -> None:
        """Sets the replication targets. Only the responses of voters count. This node always counts itself, so it must
        not lead unless it is a voter. Do not call this in the middle of a step.
        """
        self._needs_tick = True
        core = self._core
        others = {self._node(name) for name in sorted(voters) if name != self._self}
        silent = {self._node(name) for name in sorted(learners) if name != self._self}
        before = core._SyncObj__otherNodes | core._SyncObj__readonlyNodes
        for node in before - others - silent:
            core._SyncObj__connectedNodes.discard(node)
            core._SyncObj__raftNextIndex.pop(node, None)
            core._SyncObj__raftMatchIndex.pop(node, None)
        for node in (others | silent) - before:
            core._SyncObj__raftNextIndex[node] = self._journal.last_index + 1
            core._SyncObj__raftMatchIndex[node] = 0
            core._SyncObj__lastResponseTime[node] = now
            core._SyncObj__connectedNodes.add(node)
        core._SyncObj__otherNodes = others
        core._SyncObj__readonlyNodes = silent
        self._others = tuple(sorted(others | silent))

    def forget_leader(self) -> None:
        if not self.leads:
            self._core._SyncObj__raftLeader = None

    def pause(self, node: str) -> None:
        self._core._SyncObj__connectedNodes.discard(self._node(node))

    def resume(self, node: str) -> None:
        self._needs_tick = True
        self._core._SyncObj__connectedNodes.add(self._node(node))

    def send_soon(self) -> None:
        """Makes the next `tick` send to all followers, without waiting for the heartbeat."""
        self._needs_tick = True
        self._core._SyncObj__newAppendEntriesTime = 0

    def set_next_index(self, node: str, index: int) -> None:
        self._core._SyncObj__raftNextIndex[self._node(node)] = index

    def abstain(self, term: int) -> None:
        """Accepts ``term``, which is not older than this node's, and votes for nobody else in it."""
        assert term >= self.term and self.role is Role.FOLLOWER
        self._core._SyncObj__setCurrentTerm(term, self._self)

    # --------------------------------------------------------------------------------------------------- outputs
    # These are read 100 times per entry, and `attrgetter` takes a third of the time of a Python function.
    term: int = property(attrgetter("_core._SyncObj__raftCurrentTerm"))  # type: ignore[assignment]
    commit: int = property(attrgetter("_core._SyncObj__raftCommitIndex"))  # type: ignore[assignment]
    applied: int = property(attrgetter("_core._SyncObj__raftLastApplied"))  # type: ignore[assignment]
    leads: bool = property(attrgetter("_core.leads"))  # type: ignore[assignment]
    """Whether this node leads, as far as it knows."""

    @property
    def role(self) -> Role:
        return _ROLES[self._core._SyncObj__raftState]

    @property
    def leader(self) -> str | None:
        """The leader, as far as this node knows."""
        leader: EngineNode | None = self._core._SyncObj__raftLeader
        return None if leader is None else leader.name

    def next_index(self, node: str) -> int:
        """On the leader: the next entry to send to ``node``."""
        index: int = self._core._SyncObj__raftNextIndex[self._nodes[node]]
        return index

    def heard_at(self, node: str) -> float:
        """On the leader: when ``node`` last responded. A new peer counts as just heard."""
        at: float = self._core._SyncObj__lastResponseTime.get(self._nodes.get(node), 0.0)
        return at

    def match_index(self, node: str) -> int:
        """On the leader: the last entry known to be on ``node``'s disk."""
        index: int = self._core._SyncObj__raftMatchIndex.get(self._nodes.get(node), 0)
        return index

    def _node(self, name: str) -> EngineNode:
        node = self._nodes.get(name)
        if node is None:
            node = self._nodes[name] = EngineNode(name)
        return node


_install_hooks()
