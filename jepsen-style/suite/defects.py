"""Defects to plant in real nodes and clients, which show that the checkers can fail.

Each removes one safeguard, by replacing names of the product before it starts (`node_launcher`, `client_process`). The
product itself stays as it is. ``faults`` or ``scenario`` make the defect show, and a run with ``--defect`` uses them.
Some defects are the simulator's (`_simulated`), and the others are our own.
"""

from __future__ import annotations

import importlib
import itertools
import sys
import time
import traceback
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio
from msgspec import structs
from simulator.patch_crashes import INTERFACE_ERRORS, CrashWatcher

Change = tuple[object, str, object]
"""An object, the name of its attribute, and the new value."""
PATCH_CRASHED = "the patch of the planted defect has crashed"
"""A process writes this to its log, before the traceback."""
_SIGNS_OF_BROKEN_PATCH = (PATCH_CRASHED, *(f"{error.__name__}: " for error in INTERFACE_ERRORS))
"""An outdated result of a patch crashes the product only later, which must not count as ``node-ended``."""


@dataclass(frozen=True, slots=True)
class Defect:
    """A bug to plant in real processes. ``changes`` imports what it changes, so it is called in the process that gets
    the defect."""

    description: str
    faults: tuple[str, ...]
    changes: Callable[[], Sequence[Change]]
    scenario: str | None = None
    workloads: tuple[str, ...] = ()
    """Those that it needs, instead of the default ones."""
    edges: int = 0
    logs: int = 0
    caught_by: Sequence[str] = field(kw_only=True)
    """The anomalies that the missing safeguard prevents."""

    def verdict(self, anomalies: Collection[str], report: Path) -> tuple[bool, str]:
        """Whether a run with these anomalies and this report directory has caught the defect, and that in words."""
        for log in sorted(report.rglob("*.log")):
            text = log.read_text(errors="replace")
            if any(sign in text for sign in _SIGNS_OF_BROKEN_PATCH):
                return False, f"BROKEN PATCH (see {log})"
        named = [anomaly for anomaly in anomalies if anomaly in self.caught_by]
        if named:
            return True, f"found as {', '.join(named)}"
        if anomalies:
            return False, f"NOT FOUND (it does not name {', '.join(anomalies)})"
        return False, "NOT FOUND"


def _simulated(name: str) -> Callable[[], Sequence[Change]]:
    """The changes of the simulator's defect with this name."""

    def changes() -> Sequence[Change]:
        from simulator.defects import DEFECTS as simulated

        for module in ("raft", "log", "access", "edges", "conditional_writes", "holds", "compaction"):
            importlib.import_module(f"simulator.defects.{module}")
        return simulated[name].changes()

    return changes


def plant(name: str) -> None:
    """Plants the defect in this process."""
    watcher = CrashWatcher(__name__, _log_crash)
    for where, attribute, instead in DEFECTS[name].changes():
        setattr(where, attribute, watcher.wrap(instead))


def _log_crash(error: Exception) -> None:
    print(PATCH_CRASHED, "".join(traceback.format_exception(error)), sep="\n", file=sys.stderr, flush=True)


# --------------------------------------------------------------------------------------------------------- the disk
def _never_syncs() -> Sequence[Change]:
    import lmdb

    opened = lmdb.open
    return [(lmdb, "open", lambda *arguments, **named: opened(*arguments, **{**named, "sync": False}))]


def _checksums_unchecked() -> Sequence[Change]:
    """Switches off the checksums of entries and of runs, because either of them alone still protects readers."""
    from simulator.defects.raft import EqualsAnything

    from lanyinglog.format import batch

    return [*_simulated("stored_crc_ignored")(), (batch, "crc32c", lambda data: EqualsAnything(0))]


def _term_forgotten() -> Sequence[Change]:
    """Also keeps PySyncObj from starting in the term of the last entry, which hides the defect except in a race."""
    from pysyncobj import SyncObj

    init = SyncObj.__init__

    def in_stored_term(self: Any, *arguments: Any, **named: Any) -> None:
        init(self, *arguments, **named)
        self._SyncObj__raftCurrentTerm = self._SyncObj__raftLog.getCurrentTerm()

    return [*_simulated("term_not_persisted")(), (SyncObj, "__init__", in_stored_term)]


def _goes_on_after_io_error() -> Sequence[Change]:
    from lanyinglog.errors import StorageFull
    from lanyinglog.store.lmdb_store import LmdbStore

    write = LmdbStore.write

    def swallow(self: Any, writes: Any) -> None:
        try:
            write(self, writes)
        except StorageFull:
            raise
        except OSError:
            self._failure = None

    return [(LmdbStore, "write", swallow)]


def _forgets_entries_of_a_full_disk() -> Sequence[Change]:
    from lanyinglog.errors import StorageFull
    from lanyinglog.store.lmdb_store import LmdbStore

    write = LmdbStore.write

    def swallow(self: Any, writes: Any) -> None:
        try:
            write(self, writes)
        except StorageFull:
            return

    return [(LmdbStore, "write", swallow)]


# ------------------------------------------------------------------------------------------------------ acknowledging
def _acks_before_commit() -> Sequence[Change]:
    from lanyinglog.format.batch import parse_batch
    from lanyinglog.format.results import Stored
    from lanyinglog.log.batcher import Batcher
    from lanyinglog.log.core import LogCore
    from lanyinglog.machine.commands import KIND_BATCH

    propose, proposed = LogCore._propose, Batcher.proposed
    position = [0, 0]

    def note(self: Any, now: float, wall_ns: int) -> None:
        position[:] = self.applier.machine.last_seq + 1, max(wall_ns, self._clock_ns + 1)
        propose(self, now, wall_ns)

    def settle(self: Any, index: int, term: int, proposal: Any) -> None:
        proposed(self, index, term, proposal)
        seq, timestamp = position
        for (kind, body), ticket in zip(proposal.commands, proposal.tickets, strict=True):
            count = parse_batch(body).count if kind == KIND_BATCH else 0
            ticket.settle(Stored(seq, count, timestamp))
            seq, timestamp = seq + count, timestamp + count

    return [(LogCore, "_propose", note), (Batcher, "proposed", settle)]


# --------------------------------------------------------------------------------------------------- the state machine
def _clock_in_apply() -> Sequence[Change]:
    from lanyinglog.machine import state_machine

    parse = state_machine.parse_entry

    def by_clock(command: bytes) -> Any:
        entry = parse(command)
        return structs.replace(entry, timestamp=max(entry.timestamp, time.time_ns())) if entry.commands else entry

    return [(state_machine, "parse_entry", by_clock)]


def _applies_batches_in_another_order() -> Sequence[Change]:
    """A node that has just started applies the batches of an entry in reverse order."""
    from lanyinglog.machine import state_machine

    parse = state_machine.parse_entry
    left = [2_000]

    def reversed_at_first(command: bytes) -> Any:
        entry = parse(command)
        left[0] -= 1
        return structs.replace(entry, commands=tuple(reversed(entry.commands))) if left[0] > 0 else entry

    return [(state_machine, "parse_entry", reversed_at_first)]


def _stalls_itself() -> Sequence[Change]:
    """Now and then, applying an entry computes for longer than a follower waits for a heartbeat."""
    from lanyinglog.machine import state_machine

    parse = state_machine.parse_entry
    entries = itertools.count(1)

    def laborious(command: bytes) -> Any:
        until = time.thread_time() + (0.7 if next(entries) % 1_000 == 200 else 0.0)
        while time.thread_time() < until:
            pass
        return parse(command)

    return [(state_machine, "parse_entry", laborious)]


# ------------------------------------------------------------------------------------------------------------- readers
def _pages_skip_a_run() -> Sequence[Change]:
    """A subscription that resumes in the middle of an entry loses the next run."""
    from lanyinglog.log.reader import LogReader

    read = LogReader.read
    fresh: set[int] = set()

    async def skipping(self: Any, *, after: int, **named: Any) -> Any:
        page = await read(self, after=after, **named)
        if after and after not in fresh and len(page.items) > 1 and after % 50 == 0:
            fresh.add(after)
            return page._replace(items=page.items[1:], messages=page.messages - page.items[0].count)
        return page

    return [(LogReader, "read", skipping)]


def _resumes_one_late() -> Sequence[Change]:
    from lanyinglog.client.consumer.cursor import Cursor

    init = Cursor.__init__

    def skip(self: Any, filters: Any, start: Any, **named: Any) -> None:
        later = structs.replace(start, value=start.value + 1) if start.value > 1 else start
        init(self, filters, later, **named)

    return [(Cursor, "__init__", skip)]


def _reads_join_a_question() -> Sequence[Change]:
    """Only `LeaderSeq` gets the defect, although others use a `SharedCall` too."""
    from lanyinglog.session import leader_seq
    from lanyinglog.tasks.shared_call import SharedCall

    class JoinedCall(SharedCall[Any]):
        async def call(self) -> Any:
            finished = self._newest_finished
            if self._run_ended is not None:
                await self._run_ended.wait()
            if self._newest_finished > finished:
                return self._result
            return await super().call()

    return [(leader_seq, "SharedCall", JoinedCall)]


def _edge_keeps_an_answer() -> Sequence[Change]:
    from lanyinglog.remote.proposer import RemoteProposer

    ask = RemoteProposer.newest_seq
    kept: dict[RemoteProposer, tuple[int, float]] = {}

    async def keeping(self: RemoteProposer, *witness: Any) -> int:
        seq, until = kept.get(self, (0, 0.0))
        if time.monotonic() > until:
            seq = await ask(self, *witness)
            kept[self] = seq, time.monotonic() + 0.1
        return seq

    return [(RemoteProposer, "newest_seq", keeping)]


# ------------------------------------------------------------------------------------------------------------- writers
def _publishes_late() -> Sequence[Change]:
    from lanyinglog.client.client import Client

    publish = Client._publish

    async def late(self: Any, *arguments: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return await publish(self, *arguments)

    return [(Client, "_publish", late)]


def _skips_the_last_condition() -> Sequence[Change]:
    from lanyinglog.log.conditions.check import ConditionCheck

    test = ConditionCheck._test

    def all_but_the_last(self: ConditionCheck, position: int, condition: Any) -> Any:
        return test(self, position, condition) if position + 1 < len(self.conditions) else None

    return [(ConditionCheck, "_test", all_but_the_last)]


# ------------------------------------------------------------------------------------------------------------ matchers
def _previous_job_is_own() -> Sequence[Change]:
    """A worker that was replaced and becomes active again does not notice what it has missed."""
    from lanyinglog.client.consumer.inflight import InflightJobs

    next_job, started = InflightJobs.next_job, {}

    def after_own(self: InflightJobs, *arguments: Any) -> Any:
        job = next_job(self, *arguments)
        if job is not None:
            job.previous_seq = started.get(self, job.previous_seq)
            started[self] = job.seq
        return job

    return [(InflightJobs, "next_job", after_own)]


# ------------------------------------------------------------------------------------------------------------- pushers
def _pushers_cache_counts() -> Sequence[Change]:
    """The counts are right only as long as no other pusher takes over the shard."""
    from lanyinglog.push import limiting

    counts_of, known = limiting.counts_of, {}

    def cached(row: Any) -> Any:
        if row is None:
            return counts_of(row)
        return known.setdefault(row.key, counts_of(row))

    return [(limiting, "counts_of", cached)]


def _pushers_write_before_ack() -> Sequence[Change]:
    from lanyinglog.format.tables import Change as RowChange
    from lanyinglog.pusher import transactions

    work = transactions.work_in_transactions

    async def in_two_steps(context: Any, plan: Any, **options: Any) -> None:
        async def plan_and_write(client: Any, jobs: Any, changes: Any) -> Any:
            own = type(changes)()
            done = await plan(client, jobs, own)
            await client.publish_batch([RowChange(*one, None) if "$table" in one.topic else one for one in own])
            return done

        await work(context, plan_and_write, **options)

    return [(importlib.import_module("lanyinglog.pusher.planner"), "work_in_transactions", in_two_steps)]


PROCESS = ("kill", "pause", "partition", "lossy")


# --------------------------------------------------------------------------------------------------- edges and logs
def _log_restarts_empty() -> Sequence[Change]:
    from lanyinglog.node.logs.directories import create_log_directory, delete_log_directory
    from lanyinglog.node.logs.supervisor import LogSupervisor

    start = LogSupervisor._start

    def afresh(self: LogSupervisor, step: Any, one: Any, nursery: trio.Nursery) -> None:
        if one.failures:
            delete_log_directory(self._config.data / step.name)
            create_log_directory(self._config.data / step.name, step.id)
        start(self, step, one, nursery)

    return [(LogSupervisor, "_start", afresh)]


def _edge_swaps_replies() -> Sequence[Change]:
    from lanyinglog.remote.forward_queue import ForwardQueue
    from lanyinglog.wire.replies import Acked

    replied = ForwardQueue.replied

    def swapping(self: ForwardQueue, request: int, reply: Any) -> None:
        replied(self, max(self._unanswered, default=request) if isinstance(reply, Acked) else request, reply)

    return [(ForwardQueue, "replied", swapping)]


# --------------------------------------------------------------------------------------------------------------- rooms
def _rooms_unguarded() -> Sequence[Change]:
    """Changes still take effect, a few times a second."""
    from lanyinglog.access.room_guard import RoomGuard

    allows, confirm = RoomGuard.allows, RoomGuard.confirm
    return [
        (RoomGuard, "allows", lambda self, seq: allows(self, 0)),
        (RoomGuard, "confirm", lambda self, seq: confirm(self, 0)),
    ]


def _rooms_not_refreshed() -> Sequence[Change]:
    from lanyinglog.access.memberships import Memberships

    return [(Memberships, "refresh", lambda self: self.reach(self.reader.last_seq))]


# ------------------------------------------------------------------------------------------------------------ liveness
def _never_promotes() -> Sequence[Change]:
    from lanyinglog.raft.replica import Replica

    return [(Replica, "caught_up_learner", lambda self, now: None)]


def _groups_stand_still() -> Sequence[Change]:
    from lanyinglog.groups.delivery.assignment import JobAssignment

    take, calls = JobAssignment.take, itertools.count()
    return [(JobAssignment, "take", lambda self, member, now: take(self, member, now) if next(calls) < 200 else [])]


DEFECTS: dict[str, Defect] = {
    "never-syncs": Defect(
        "LMDB never syncs; the disk may write when it likes",
        ("power",),
        _never_syncs,
        caught_by=["lost-write", "dirty-read", "unreadable-data"],
    ),
    "answers-before-sync": Defect(
        "a follower answers before its own sync",
        ("power", "pause"),
        _simulated("answers_before_sync"),
        scenario="leader-alone-has-it",
        caught_by=["lost-write", "dirty-read", "inconsistent-read", "replica-divergence"],
    ),
    "ignores-io-errors": Defect(
        "a node goes on after a failed sync as if it had succeeded",
        ("broken-disk",),
        _goes_on_after_io_error,
        caught_by=["ignored-io-error"],
    ),
    "ignores-full-disk": Defect(
        "a write counts as done although the disk was full",
        ("disk-full",),
        _forgets_entries_of_a_full_disk,
        caught_by=["lost-write", "node-ended"],
    ),
    "checksums-unchecked": Defect(
        "checksums of entries and runs are not looked at",
        ("rot",),
        _checksums_unchecked,
        caught_by=["unreadable-data", "garbled-message", "replica-divergence"],
    ),
    "truncates-always": Defect(
        "a follower removes entries at every append, even without a conflict",
        PROCESS,
        _simulated("truncates_always"),
        caught_by=["lost-write", "node-ended"],
    ),
    "votes-for-anyone": Defect(
        "a node votes for one that lacks entries (Raft 5.4.1)",
        ("kill",),
        _simulated("votes_for_anyone"),
        scenario="stale-follower-returns",
        workloads=("append", "tail"),
        caught_by=["lost-write", "dirty-read", "inconsistent-read", "replica-divergence", "node-ended"],
    ),
    "term-not-persisted": Defect(
        "a node that restarts has forgotten its term",
        ("kill", "partition"),
        _term_forgotten,
        scenario="majority-restarts",
        workloads=("append", "tail"),
        caught_by=["lost-write", "dirty-read", "inconsistent-read", "replica-divergence", "node-ended"],
    ),
    "commits-unproven": Defect(
        "a follower commits entries that were not proved equal to the leader's log",
        ("kill", "partition"),
        _simulated("commits_unproven"),
        scenario="deposed-leader-returns",
        workloads=("append", "tail"),
        caught_by=["lost-write", "dirty-read", "inconsistent-read", "replica-divergence", "node-ended"],
    ),
    "acks-before-commit": Defect(
        "a batch is acknowledged once it is appended",
        PROCESS,
        _acks_before_commit,
        caught_by=["lost-write", "inconsistent-offsets"],
    ),
    "certain-too-soon": Defect(
        "batches in flight are definitely rejected when leadership is lost",
        ("partition",),
        _simulated("certain_too_soon"),
        scenario="leader-receives-nothing",
        workloads=("idempotent", "tail"),
        caught_by=["aborted-read"],
    ),
    "no-deduplication": Defect(
        "a repeated batch is stored again",
        (),
        _simulated("no_deduplication"),
        caught_by=["duplicate", "changed-answer"],
    ),
    "producers-forgotten": Defect(
        "the table of producers is missing from the checkpoint",
        ("kill", "rolling"),
        _simulated("producers_not_in_checkpoint"),
        caught_by=["duplicate", "changed-answer", "replica-divergence"],
    ),
    "wall-clock-alone": Defect(
        "timestamps are the leader's wall clock, even if that goes back",
        ("clock", "transfer"),
        _simulated("wall_clock_alone"),
        caught_by=["timestamp-order", "node-ended"],
    ),
    "clock-in-apply": Defect(
        "applying an entry looks at the wall clock",
        ("clock",),
        _clock_in_apply,
        caught_by=["replica-divergence", "inconsistent-offsets", "inconsistent-read"],
    ),
    "revoked-by-log-time": Defect(
        "a revocation counts from the log's time, which may be far ahead",
        ("revoke",),
        _simulated("revoked_by_log_time"),
        workloads=("append", "tail"),
        caught_by=["locked-out"],
    ),
    "admissions-stay-local": Defect(
        "only the node that admitted a token before its iat knows of it",
        ("revoke",),
        _simulated("admissions_stay_local"),
        workloads=("append", "tail"),
        caught_by=["token-survived"],
    ),
    "apply-order": Defect(
        "a node that has just started applies an entry's batches last to first",
        ("kill",),
        _applies_batches_in_another_order,
        caught_by=["replica-divergence", "inconsistent-offsets", "inconsistent-read"],
    ),
    "stalls-itself": Defect(
        "applying some entries takes 0.7 s of CPU time", (), _stalls_itself, caught_by=["self-stall"]
    ),
    "never-promotes": Defect(
        "a new node never becomes a voter",
        ("members",),
        _never_promotes,
        workloads=("append", "tail"),
        caught_by=["no-recovery"],
    ),
    "groups-stand-still": Defect(
        "after a while, a leader hands out no more jobs",
        (),
        _groups_stand_still,
        workloads=("pipeline",),
        caught_by=["no-recovery"],
    ),
    "jobs-not-held": Defect(
        "retention does not wait for unfinished jobs",
        (),
        _simulated("hold_ignores_jobs"),
        workloads=("backlog",),
        caught_by=["job-lost"],
    ),
    "compacts-kept-messages": Defect(
        "compaction leaves out messages that are neither purged nor expired",
        (),
        _simulated("compaction_loses_kept_messages"),
        workloads=("lifetimes",),
        caught_by=["lost-write"],
    ),
    "shows-proposals": Defect(
        "readers at a leader see messages that are not committed yet",
        ("kill", "partition"),
        _simulated("readers_see_proposals"),
        scenario="majority-restarts",
        workloads=("append", "tail", "replay"),
        caught_by=["dirty-read", "inconsistent-read"],
    ),
    "index-skips": Defect(
        "the index of topics skips one entry too many",
        ("kill",),
        _simulated("index_skips_too_far"),
        caught_by=["poll-skip", "job-lost"],
    ),
    "page-skips": Defect(
        "some pages of a subscription lack their first run",
        (),
        _pages_skip_a_run,
        caught_by=["poll-skip", "no-recovery"],
    ),
    "resumes-late": Defect("a subscriber begins one message too late", (), _resumes_one_late, caught_by=["poll-skip"]),
    "publishes-late": Defect(
        "a client's other calls can overtake `publish`", (), _publishes_late, caught_by=["reordered"]
    ),
    "condition-skipped": Defect(
        "the leader does not test a batch's last condition",
        (),
        _skips_the_last_condition,
        workloads=("bank", "register"),
        caught_by=["lost-update", "wrong-total", "wrong-balance"],
    ),
    "read-misses-job": Defect(
        "a worker's reads do not wait for the commits of its jobs",
        ("slow",),
        _simulated("stock_read_misses_job"),
        workloads=("queue",),
        caught_by=["job-unread"],
    ),
    "read-reuses-answer": Defect(
        "a node's read uses the leader's answer to a question that was sent before it arrived",
        ("slow",),
        _reads_join_a_question,
        scenario="late-answers",
        workloads=("register",),
        caught_by=["not-linearizable"],
    ),
    "edge-reuses-answer": Defect(
        "an edge uses the leader's answer for all reads of the next 100 ms",
        ("slow",),
        _edge_keeps_an_answer,
        scenario="late-answers",
        workloads=("register",),
        edges=2,
        caught_by=["not-linearizable"],
    ),
    "edge-denies-forwarded": Defect(
        "an edge says that a batch is not stored, although it has forwarded it",
        ("kill", "reset"),
        _simulated("edges_deny_what_they_sent"),
        workloads=("idempotent", "tail"),
        edges=2,
        caught_by=["aborted-read"],
    ),
    "edge-swaps-replies": Defect(
        "an edge gives the leader's answer to the newest batch in flight",
        ("kill-edge",),
        _edge_swaps_replies,
        workloads=("idempotent", "tail"),
        edges=2,
        caught_by=["inconsistent-offsets", "changed-answer"],
    ),
    "log-restarts-empty": Defect(
        "a node clears the directory of a log whose process has died",
        ("kill-log",),
        _log_restarts_empty,
        workloads=("append", "tail"),
        logs=1,
        caught_by=["lost-write", "dirty-read", "inconsistent-read", "replica-divergence"],
    ),
    "rooms-unguarded": Defect(
        "a message is delivered before the changes of membership up to it are applied",
        (),
        _rooms_unguarded,
        workloads=("rooms",),
        caught_by=["room-leak", "room-missed"],
    ),
    "rooms-not-refreshed": Defect(
        "a process refuses a user without asking whether it lags",
        ("slow", "partition"),
        _rooms_not_refreshed,
        workloads=("rooms",),
        edges=2,
        caught_by=["room-refused"],
    ),
    "previous-job-is-own": Defect(
        "a job names its worker's last job as the previous one, although another worker has had some since",
        (),
        _previous_job_is_own,
        workloads=("matcher", "append"),
        caught_by=["wrong-fill"],
    ),
    "counts-cached": Defect(
        "a pusher keeps the counts for caps in memory",
        ("kill", "pause"),
        _pushers_cache_counts,
        workloads=("push",),
        caught_by=["cap-exceeded"],
    ),
    "plans-in-two-steps": Defect(
        "the planner writes first, and acknowledges afterwards",
        ("kill", "pause"),
        _pushers_write_before_ack,
        workloads=("push",),
        caught_by=["inbox-not-once", "receipt-twice"],
    ),
}
