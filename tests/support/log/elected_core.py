"""A core that leads three voters."""

from __future__ import annotations

from simulator.memory_store import MemoryDisk, MemoryStore

from lanyinglog.log.core import LogCore
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.machine.members import Members
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.raft.messages import PeerMessage, PreVote, PreVoteRequest, Vote, VoteRequest


def _core(node: str, size: int = 3) -> LogCore:
    """A node of ``size``, at time 0, on a disk with room."""
    members = Members.of({f"n{n}": f"n{n}:1" for n in range(1, size + 1)})
    store = MemoryStore(MemoryDisk())
    return LogCore(
        node=node,
        members=members,
        store=store,
        timing=ElectionTiming(),
        uniform=lambda low, high: low,
        now=0.0,
        hooks=CoreHooks(version_of=lambda peer: 4),
    )


def _step(core: LogCore, now: float) -> list[PeerMessage]:
    """One turn, with a write that ends at once. Returns what leaves."""
    core.advance(now, int(now * 1e9))
    if core.wants_write:
        core.end_write(core.begin_write(), now)
    return [outgoing.message for outgoing in core.replica.take_outbox()]


def _elected(now: float) -> LogCore:
    core = _core("n1")
    [asked, *_] = [one for one in _step(core, now) if isinstance(one, PreVoteRequest)]
    core.receive("n2", PreVote(asked.term, asked.next_term, True), now)
    [wanted, *_] = [one for one in _step(core, now) + _step(core, now) if isinstance(one, VoteRequest)]
    core.receive("n2", Vote(wanted.term), now)
    assert core.replica.leads
    return core
