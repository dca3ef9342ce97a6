"""A simulated node: the product's loop on a simulated disk, in virtual time. It can crash between any two effects.

`lanyinglog.log.loop` makes all decisions, in all seeds. This module does what `lanyinglog.log.driver` does on trio: it
passes input to the loop, carries out each `Ready` in order, and reports when a write has ended. Each step takes a
random time. In half of the seeds, several messages can arrive before the loop steps.

`_crash_point` stands between any two effects, and may end the process there. Each process of a node is an
``incarnation``. Events of an earlier incarnation are ignored.
"""

from __future__ import annotations

import math
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from lanyinglog.errors import CorruptEntry, StorageFull, StoreError, UnsupportedVersion
from lanyinglog.format.levels import LEVEL_FLOOR
from lanyinglog.log import loop
from lanyinglog.log.batcher import Batcher, BatcherLimits, notify
from lanyinglog.log.core import LogCore
from lanyinglog.log.driver import WRITES_A_TURN_MAX
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.log.identity import LogIdentity
from lanyinglog.log.indexer import cleaning_goal
from lanyinglog.log.loop import Loop, Ready
from lanyinglog.log.scrub import Scrub
from lanyinglog.log.topic_index.index import TopicIndex
from lanyinglog.log.topic_index.topic_count import LogCounts
from lanyinglog.log.writer import is_small
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.members import Members
from lanyinglog.raft.engine_guard import Diverged
from lanyinglog.raft.messages import Append, PeerMessage
from lanyinglog.store.stored_log import StoredLog
from lanyinglog.store.types import Writes
from simulator.checkers.raft_invariants import RaftInvariants
from simulator.cluster.index_limits import poll_s
from simulator.history import Violation
from simulator.virtual_io.clock import Clock
from simulator.virtual_io.disk import Disk
from simulator.virtual_io.network import Network, Sessions

SCRUB_EVERY = 0.5
DEADLINE_S = 10.0
"""As in `BatcherLimits`, for an election timeout of one second. It scales with that."""

BUG_ERRORS = (AssertionError, KeyError, ValueError, TypeError, IndexError, AttributeError)
"""The exceptions that indicate a bug in the product."""


NEWEST_LEVEL = FeatureLevel.KNOWN
"""The level of an upgraded node."""


class ProcessDied(Exception):
    """An injected crash."""


class NodeSessions(Sessions, Protocol):
    """The client connections of one process, as its node sees them."""

    def break_all(self) -> None:
        """Breaks all connections, because the process has died."""

    def moved(self) -> None:
        """Continues what waited for new messages or for capacity."""

    def check_tickets(self) -> None:
        """Checks that no publish is left without a reply."""


class Node:
    """A simulated node, which can be killed, paused and restarted."""

    def __init__(
        self,
        name: str,
        disk: Disk,
        clock: Clock,
        network: Network,
        invariants: RaftInvariants,
        make_sessions: Callable[[Any], NodeSessions],
    ) -> None:
        self.env = env = network.env
        self.network = network
        self.invariants = invariants
        self.committed_log = invariants.committed_log
        self._make_sessions = make_sessions
        self.name = name
        self.disk = disk
        self.clock = clock
        self.incarnation = 0
        self.alive = False
        self.paused = False
        self.stopping = False
        self.unrecoverable = False
        """Whether it has refused to start on a corrupt disk. It will not start again."""
        self.settings = list(env.initial_members)
        """The members in its settings."""
        self.listed: list[str] = []
        self.has_existed = False
        """Both as in `LogSetup`."""
        self.is_member = name in env.initial_members
        """Whether it is a member, or is about to become one. Otherwise it is never started."""
        self.level = LEVEL_FLOOR if env.plan.upgrades and self.is_member else NEWEST_LEVEL
        """The highest feature level that its version knows."""
        self.crash_countdown: int | None = None
        self.slow_s = 0.0
        """The additional time before each turn of its loop."""
        self.on_append: Callable[[Node], None] | None = None
        """Called whenever it sends entries."""
        self.loop: Loop
        self.store: StoredLog
        self.index: TopicIndex
        self.counts: LogCounts
        self.sessions = self._make_sessions(self)
        disk.about_to_install = lambda first: invariants.check_install(self, first)
        self._deferred: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._woken = self._heard_pending = self._writes = False
        self._deadline = math.inf
        self._inline_write_share = 0.0
        """The share of small writes that complete inline, as on a fast disk (`log.writer`)."""

    @property
    def runs(self) -> bool:
        """Whether it is alive, and not stopped by SIGSTOP."""
        return self.alive and not self.paused

    @property
    def core(self) -> LogCore:
        """The present log."""
        return self.loop.core

    @property
    def installing(self) -> bool:
        """Whether a snapshot is replacing its log. Meanwhile it neither receives nor sends."""
        return self.loop.installing

    @property
    def now(self) -> float:
        """The time on its own monotonic clock."""
        return self.clock.monotonic(self.env.scheduler.now)

    # -------------------------------------------------------------------------------------------------- lifecycle
    def start(self) -> None:
        """Starts a new process on the same disk."""
        if self.alive or self.unrecoverable or not self.is_member:
            return
        self.incarnation += 1
        self._woken = self._heard_pending = self._writes = self.paused = self.stopping = False
        self._deadline = math.inf
        self._inline_write_share = self.env.rng.choice((0.0, 0.0, 0.5, 0.95))
        self._deferred.clear()
        self.crash_countdown = None
        self.sessions = self._make_sessions(self)
        if self.level < NEWEST_LEVEL and self.incarnation > 1 and self.env.rng.random() < 0.7:
            self.level = NEWEST_LEVEL
            self.env.count("upgrade")
        FeatureLevel.KNOWN = self.level
        self.hooks = CoreHooks(
            version_of=self.version_of,
            identities=self._identities,
            leader_hint=lambda: self.core.replica.engine.leader,
        )
        try:
            self.store = self.disk.open()
            self.loop = Loop(self.make_core())
            self.index, self.counts = TopicIndex(self.store), LogCounts()
        except (CorruptEntry, StoreError) as error:
            self._refuse_to_start(error)
            return
        except BUG_ERRORS as error:
            detail = f"{self.name} crashes at startup: {type(error).__name__}: {error}"
            raise Violation("no crash", detail, ("node", self.name)) from error
        self.alive = True
        self.env.record("start", ("node", self.name), f"last={self.core.replica.journal.last_index}")
        self.invariants.node_started(self, self.core)
        self.network.node_started(self.name)
        self.begin()

    def make_core(self) -> LogCore:
        """Does what `node._make_core` does."""
        plan = self.env.plan
        core = LogCore(
            node=self.name,
            members=Members.of({name: f"{name}:1" for name in self.settings}),
            store=self.store,
            timing=plan.timing,
            uniform=self.env.rng.uniform,
            now=self.now,
            batcher=Batcher(
                BatcherLimits(
                    entries_in_flight_max=plan.entries_in_flight_max,
                    pipelined_bytes_min=plan.pipelined_bytes_min,
                    quorum_wait_per_entry_s=plan.quorum_wait_per_entry_s,
                    quorum_waits_kept=2,  # few simulated leaders last for many commits
                    deadline_s=DEADLINE_S * plan.timing.election_timeout_s,
                )
            ),
            cache_bytes_max=plan.cache_bytes_max,
            catch_up_bytes_s=plan.catch_up_bytes_s,
            checkpoint_entries=plan.checkpoint_entries,
            newcomer=not self.store.joined(),
            hooks=self.hooks,
            listed={name: f"{name}:1" for name in self.listed},
            has_existed=self.has_existed,
        )
        core.replica.engine.fast_paths = plan.seed % 3 > 0 or self.env.rng.random() < 0.5
        return core

    @property
    def identity(self) -> LogIdentity:
        """What it says of its log in a handshake."""
        return self.core.identity

    def _identities(self) -> dict[str, LogIdentity]:
        nodes = self.network.nodes
        return {name: nodes[name].identity for name in nodes if name != self.name and self.version_of(name)}

    def version_of(self, peer: str) -> int:
        """As `PeerNetwork.version_of`."""
        is_up = self.network.links[self.name, peer].up
        return min(self.level, self.network.nodes[peer].level) if is_up else 0

    def begin(self) -> None:
        """Makes the loop's first step."""
        self.wake()
        self.begin_scrub()
        self._index_later(has_work=False)

    def _index_later(self, *, has_work: bool) -> None:
        mean_s = poll_s(self.env.plan) / (8 if has_work else 1)
        self.post(self.env.rng.uniform(0, 2 * mean_s), self._step_index)

    def _step_index(self) -> None:
        """Does a step of `keep_indexed`. It leaves damaged entries to the scrub."""
        has_work = False
        if not self.installing and not self.core.storage_full:
            applier, cleaning = self.core.applier, self.index.cleaning
            if cleaning.goal is None and applier.cleaner.cleaned.requested_at > cleaning.requested_at:
                cleaning.goal = cleaning_goal(applier, self.store)
                self.index.wants_cut |= cleaning.goal is not None
            with suppress(OSError):
                has_work = self.index.step(self.core.applier.tail.runs_after(self.index.last_index))
            if not has_work:
                self.index.unreadable.clear()
                self.index.damaged_block = None
        self._index_later(has_work=has_work)

    def begin_scrub(self) -> None:
        """Reads a part of the log now and then, as `LogAdmin.scrub` does."""
        scrub = Scrub(self.store)

        def step() -> None:
            if not self.installing:
                damage, _ = scrub.step()
                if damage is not None and self.core.want_repair(damage):
                    self.wake()
            self.post(SCRUB_EVERY * self.env.plan.timing.election_timeout_s, step)

        self.post(self.env.rng.random() * self.env.plan.timing.election_timeout_s, step)

    def _refuse_to_start(self, error: Exception) -> None:
        if not self.disk.damaged:
            raise Violation(
                "a node starts", f"{self.name} can't start on an undamaged disk: {error}", ("node", self.name)
            )
        self.unrecoverable = True
        self.disk.process_died(power=False)
        self.env.record("lost", ("node", self.name), str(error))

    def die(self, why: str, *, power: bool = False) -> None:
        """Ends the process at once."""
        if not self.alive:
            return
        self.env.record("stop", ("node", self.name), why)
        self.incarnation += 1
        self.alive = self.paused = False
        self._deferred.clear()
        self.disk.process_died(power=power)
        self.sessions.break_all()
        self.network.node_died(self.name, power=power)

    def pause(self) -> None:
        """SIGSTOP."""
        if self.alive:
            self.paused = True

    def resume(self) -> None:
        """SIGCONT. The process gets everything that arrived meanwhile at once."""
        if not self.paused:
            return
        self.paused = False
        held, self._deferred = self._deferred, []
        for action, arguments in held:
            self.post(0.0, action, *arguments)

    # ----------------------------------------------------------------------------------------------------- events
    def post(self, delay_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedules ``action`` for this incarnation. It is deferred while the process is paused."""
        self.env.scheduler.after(delay_s, self._run, self.incarnation, action, arguments)

    def _run(self, incarnation: int, action: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if incarnation != self.incarnation:
            return
        if self.paused:
            self._deferred.append((action, arguments))
            return
        self.run(action, *arguments)

    def run(self, action: Callable[..., None], *arguments: Any) -> None:
        """Makes one step of the process, and checks the invariants after it."""
        FeatureLevel.KNOWN = self.level
        try:
            action(*arguments)
        except ProcessDied:
            self.die("killed between two steps")
        except CorruptEntry as error:
            if not self.disk.damaged:
                raise Violation(
                    "no false corruption", f"{self.name}: {error} on an undamaged disk", ("node", self.name)
                ) from error
            if self.disk.has_intact(int(error.hint or 0)):
                # An entry may be needed to go on. A record is derived, and can wait for its repair.
                detail = f"{self.name} dies because of a damaged record: {error}"
                raise Violation("a corrupt record is not fatal", detail, ("node", self.name)) from error
            self.die(f"corrupt entry: {error}")
        except Diverged as error:
            raise Violation("state-machine safety", f"{self.name} halts: {error}", ("node", self.name)) from error
        except UnsupportedVersion as error:
            raise Violation("feature levels", f"{self.name} has to stop: {error}", ("node", self.name)) from error
        except BUG_ERRORS as error:
            message = str(error) or traceback.extract_tb(error.__traceback__)[-1].line  # a bare assertion has none
            detail = f"{self.name} crashes: {type(error).__name__}: {message}"
            raise Violation("no crash", detail, ("node", self.name)) from error
        if self.alive and not self.installing:
            self.invariants.check(self)
            self.sessions.check_tickets()

    def _crash_point(self) -> None:
        if self.crash_countdown is not None:
            self.crash_countdown -= 1
            if self.crash_countdown <= 0:
                raise ProcessDied

    # ------------------------------------------------------------------------------------------------------- loop
    def deliver(self, sender: str, message: PeerMessage) -> None:
        """Delivers a peer's message."""
        if self.alive:
            self._run(self.incarnation, self._receive, (sender, message))

    def _receive(self, sender: str, message: PeerMessage) -> None:
        self.env.record("receive", ("node", self.name), f"from {sender}", message)
        self.invariants.before_receive(self, sender, message)
        self.take(sender, message)
        self.invariants.after_receive(self, sender, message)
        self._crash_point()
        if self.env.plan.steps_per_message:
            self.heard()
        elif not self._heard_pending:
            self._heard_pending = True
            self.post(self._scheduling_delay_s(), self._end_read)

    def _end_read(self) -> None:
        self._heard_pending = False
        self.heard()

    def take(self, sender: str, message: PeerMessage) -> None:
        """Gives a message to the loop."""
        self.loop.receive(sender, message, self.now)

    def heard(self) -> None:
        """Tells the loop that all messages of one read were received."""
        if not self.stopping:
            writes = self.loop.heard()
            if writes is not None:
                self._write(writes)
            if self.alive:  # a write on a broken disk ends the process
                self.step()

    def submitted(self) -> None:
        """Tells the loop that a session has submitted a batch."""
        if not self.env.plan.steps_per_message:
            self.wake()
        elif self.core.may_propose or self.core.gate.is_due:
            self.step()

    def link_changed(self, peer: str, up: bool) -> None:
        """Reports that the link to ``peer`` is up or down."""
        if self.alive:
            self._run(self.incarnation, self.take_link_change, (peer, up))

    def take_link_change(self, peer: str, up: bool) -> None:
        """Tells the loop about a link."""
        self.loop.link_changed(peer, up, self.now)
        self.wake()

    def wake(self) -> None:
        """Schedules a full step."""
        if not self._woken:
            self._woken = True
            self.post(self._scheduling_delay_s(), self._due)

    def _scheduling_delay_s(self) -> float:
        return self.env.rng.uniform(0, self.env.plan.loop_s) + self.slow_s

    def _due(self) -> None:
        self._woken = False
        self._deadline = math.inf
        self.step(due=True)

    def step(self, *, due: bool = False) -> None:
        """Makes one step, and further ones after writes that end at once."""
        for _ in range(WRITES_A_TURN_MAX):
            if self.stopping or not self._carry_out(self._ready(due)):
                return
            due = False
        self.wake()

    def _ready(self, due: bool) -> Ready:
        checks = self.invariants
        if self.installing:
            return self.loop.step(self.now, self._wall_ns())
        if not due and self.env.plan.seed % 4 == 3 and not self.core.wants_turn:
            checks.check_idle(self)
        last, caught_up = checks.caught_up(self)
        ready = self.loop.step(self.now, self._wall_ns(), due=due)
        if caught_up:
            checks.check_sent(self, last, caught_up)
        batcher = self.core.batcher
        if batcher.pacer.window > 1 and last in batcher._in_flight and last + 1 in batcher._in_flight:
            self.env.count("paced entry")
        return ready

    def _wall_ns(self) -> int:
        return self.clock.wall_ns(self.env.scheduler.now)

    def _carry_out(self, ready: Ready) -> bool:
        """Carries out the effects in their order. True if the write has already ended."""
        self._crash_point()
        for outgoing in ready.appends:
            self.send_to_peer(outgoing.to, outgoing.message)
        notify(ready.settled)
        self._crash_point()
        for outgoing in ready.messages:
            self.send_to_peer(outgoing.to, outgoing.message)
        if ready.moved:
            self.sessions.moved()
        writes = self.loop.next_write(self.now)
        self._arm(self.loop.deadline)
        return writes is not None and self._write(writes)

    def send_to_peer(self, to: str, message: PeerMessage) -> None:
        """Sends ``message`` to ``to``."""
        self.env.record("send", ("node", self.name), f"to {to}", message)
        self.invariants.before_send(self, to, message)
        self.network.send(self.name, to, message)
        if self.on_append is not None and isinstance(message, Append) and message.entries:
            self.on_append(self)
        self._crash_point()

    def _arm(self, deadline: float) -> None:
        if deadline < self._deadline:
            self._deadline = deadline
            self.env.scheduler.at(
                self.clock.when(deadline), self._run, self.incarnation, self._deadline_came, (deadline,)
            )

    def _deadline_came(self, deadline: float) -> None:
        if deadline == self._deadline:
            self.wake()

    # ---------------------------------------------------------------------------------------------------- the disk
    def _write(self, writes: Writes) -> bool:
        """Begins a write. True if it has already ended."""
        parts = self.parts(writes)
        self.env.record("write", ("node", self.name), *parts)
        self.invariants.check_write(self, is_empty=not parts and not self.core.storage_full)
        self._crash_point()
        self.disk.begin(writes)
        inline_share = 0.0 if self.disk.hangs or self.disk.extra_s else self._inline_write_share
        if inline_share and self.env.rng.random() < inline_share and is_small(writes):
            return self._finish(writes, at_once=True)
        self._writes = True
        delay = self.env.rng.uniform(*self.env.plan.disk_s) * self.disk.slow + self.disk.extra_s
        self.env.scheduler.after(delay, self._disk_done, self.incarnation, writes)
        return False

    def _disk_done(self, incarnation: int, writes: Writes) -> None:
        """The disk may finish a write while the process is stopped, or may not: then the system call is still open."""
        if self.disk.hangs:
            self.env.scheduler.after(self.env.plan.timing.heartbeat_s, self._disk_done, incarnation, writes)
        elif incarnation == self.incarnation and self.paused and self.env.rng.random() < 0.5:
            self._deferred.append((self._finish, (writes,)))
        elif incarnation == self.incarnation:
            self.run(self._finish, writes)

    def _finish(self, writes: Writes, at_once: bool = False) -> bool:
        """Ends a write. The loop is notified at once, or later, as if by another thread."""
        self._crash_point()
        ended: Callable[[Writes], None] = self._written
        try:
            self.disk.finish()
        except StorageFull:
            ended = self._refused
        except OSError as error:
            self.env.count("disk_error")
            self.die(f"the disk failed: {error}")
            return False
        self._crash_point()
        if at_once:
            ended(writes)
            return ended == self._written
        self.post(self.env.rng.uniform(0, self.env.plan.loop_s), self._thread_ended, ended, writes)
        return False

    def _thread_ended(self, ended: Callable[[Writes], None], writes: Writes) -> None:
        self._writes = False
        ended(writes)
        if self.stopping:
            self._last_writes()
        else:
            self.step()

    def _refused(self, writes: Writes) -> None:
        self.loop.refused(writes, self.now)
        self.wake()

    def _written(self, writes: Writes) -> None:
        self.env.record("written", ("node", self.name), *self.parts(writes))
        for outgoing in self.loop.answers(writes):
            self.send_to_peer(outgoing.to, outgoing.message)
            self._crash_point()
        self.loop.written(writes, self.now, has_space=self.disk.has_capacity())
        if writes.stage is not None and self.env.rng.random() < self.env.plan.install_kills:
            raise ProcessDied
        if self.installing:
            self.env.count("installation")
            self.env.record("install", ("node", self.name), ("entry", self.disk.first))
            self._install_later(self.env.plan.disk_s)

    # --------------------------------------------------------------------------------------------------- snapshots
    def _install_later(self, delay_s: tuple[float, float]) -> None:
        self.post(self.env.rng.uniform(*delay_s) * self.disk.slow, self._step_install)

    def _step_install(self) -> None:
        self._crash_point()
        if self.env.rng.random() < self.env.plan.install_kills:
            raise ProcessDied
        try:
            more = self.disk.install_step()
        except StorageFull:
            retry = loop.STORAGE_RETRY_S
            self._install_later((retry, retry))
            return
        except OSError as error:
            self.env.count("disk_error")
            self.die(f"the disk failed: {error}")
            return
        if more:
            self._install_later(self.env.plan.disk_s)
            return
        self.loop.installed(self.renewed(), self.now, self._wall_ns())
        self._crash_point()
        self.sessions.moved()
        self.wake()

    def renewed(self) -> LogCore:
        """A new core for the store's present content, after a snapshot has replaced the log."""
        core = self.make_core()
        self.env.record("renewed", ("node", self.name), f"first={self.disk.first}")
        self.invariants.node_renewed(self, core)
        return core

    # --------------------------------------------------------------------------------------------------- shutdown
    def stop_cleanly(self) -> None:
        """Ends the process after SIGTERM: it writes what is left, with the derived state."""
        if self.runs and not self.stopping:
            self.stopping = True
            if not self._writes:
                self.post(0.0, self._last_writes)

    def _last_writes(self) -> None:
        for checkpoint in (False, True):
            writes = self.loop.last_write(checkpoint=checkpoint)
            if writes is None:
                continue
            self.disk.begin(writes)
            try:
                self.disk.finish()
            except StorageFull:
                self.die("stopped while its disk was full")
                return
            except OSError as error:
                self.die(f"the disk failed: {error}")
                return
            self.loop.written(writes, self.now, has_space=True)
        self.die("stopped before an installation" if self.installing else "stopped cleanly")

    @staticmethod
    def parts(writes: Writes) -> list[Any]:
        """The parts of a transaction, as values of an event."""
        values: list[Any] = []
        if writes.truncate_from is not None:
            values.append(f"truncate from {writes.truncate_from}")
        values += [("entry", entry.index) for entry in writes.entries]
        if writes.hard_state is not None:
            state = writes.hard_state
            values.append(f"term={state.term} vote={state.vote} commit={state.commit}")
        if writes.checkpoint is not None:
            values.append(f"checkpoint={writes.checkpoint.applied}")
        if writes.trim is not None:
            values.append(f"trim={writes.trim.first}")
        if writes.splice is not None:
            values.append(f"splice={writes.splice.after + 1} to {writes.splice.last_seq}")
        if writes.cleaned is not None:
            values.append("cleaned")
        if writes.joined:
            values.append("joined")
        if writes.rejoins:
            values.append("rejoins")
        values += [("mend", repair.entry.index) for repair in writes.repairs]
        if writes.stage is not None:
            values.append(f"stage={len(writes.stage.rows)} of {writes.stage.head}")
        if writes.install is not None:
            values.append(f"install={writes.install[0].index}")
        return values
