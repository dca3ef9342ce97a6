"""Planted defects in the state machine, checkpoints, disk handling, tickets, subscribers and producers."""

from __future__ import annotations

import copy
import dataclasses
import itertools
from collections.abc import Sequence
from typing import Any

from msgspec import structs

from lanyinglog.client.consumer.cursor import Cursor
from lanyinglog.client.producer.accumulator import Accumulator
from lanyinglog.client.producer.flight import FlightState, InflightBatch
from lanyinglog.client.producer.sequencer import Sequencer
from lanyinglog.errors import LanyingError, NotLeader, StorageFull
from lanyinglog.format.results import Stored
from lanyinglog.log import core as core_module
from lanyinglog.log import stored_reads
from lanyinglog.log.batcher import Batcher, Proposal
from lanyinglog.log.core import LogCore
from lanyinglog.log.tail import Tail
from lanyinglog.log.topic_index.search import Search
from lanyinglog.machine import state_machine as machine_module
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.producers import Producers
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.store import layout
from lanyinglog.store.types import Checkpoint, Entry
from lanyinglog.wire.requests import Origin, Start
from simulator.defects import Change, Crash, defect
from simulator.patch_crashes import PlantedError
from simulator.virtual_io.disk import Disk


# -------------------------------------------------------------------------------------------------- the state machine
@defect("a batch with an error raises instead of giving a result", audit="12", caught_by=[Crash("PlantedError")])
def apply_raises() -> Sequence[Change]:
    original = Producers.verdict

    def verdict(self: Producers, producer: bytes, number: int) -> Any:
        result = original(self, producer, number)
        if isinstance(result, LanyingError):
            raise PlantedError(result.message)
        return result

    return [(Producers, "verdict", verdict)]


@defect("a repeated batch is stored again", caught_by=["P4 once"])
def no_deduplication() -> Sequence[Change]:
    original = Producers.verdict

    def verdict(self: Producers, producer: bytes, number: int) -> Any:
        result = original(self, producer, number)
        return None if isinstance(result, Stored) else result

    return [(Producers, "verdict", verdict)]


@defect("the table of producers is missing from the checkpoint", caught_by=["state-machine safety"])
def producers_not_in_checkpoint() -> Sequence[Change]:
    return [(Producers, "take_changes", lambda self: {})]


@defect("apply reads a clock", caught_by=["state-machine safety"])
def clock_in_apply() -> Sequence[Change]:
    init, apply, parse = StateMachine.__init__, StateMachine.apply, machine_module.parse_entry
    clocks = itertools.count()
    skew = [0]

    def with_clock(self: Any, **named: Any) -> None:
        init(self, **named)
        self.simulated_clock = next(clocks) % 7

    def apply_by_clock(self: Any, index: int, command: bytes) -> Any:
        skew[0] = self.simulated_clock
        return apply(self, index, command)

    def parse_by_clock(command: bytes) -> Any:
        entry = parse(command)
        return structs.replace(entry, timestamp=entry.timestamp + skew[0])

    return [
        (StateMachine, "__init__", with_clock),
        (StateMachine, "apply", apply_by_clock),
        (machine_module, "parse_entry", parse_by_clock),
    ]


@defect(
    "a node applies every command that it knows, whatever the log's feature level", caught_by=["state-machine safety"]
)
def levels_are_ignored() -> Sequence[Change]:
    return [(StateMachine, "level", property(lambda self: FeatureLevel.KNOWN))]


@defect("a leader raises the feature level without asking what the other members know", caught_by=["feature levels"])
def level_raised_alone() -> Sequence[Change]:
    return [(LogCore, "_levels", lambda self: {self.replica.node: FeatureLevel.KNOWN})]


@defect("a leader proposes other commands before it raises an old log", caught_by=["the floor comes first"])
def level_comes_second() -> Sequence[Change]:
    return [(LogCore, "_put_level_first", lambda self, now: None)]


@defect("timestamps are the leader's wall clock, even if that goes back", caught_by=["P2 timestamps"])
def wall_clock_alone() -> Sequence[Change]:
    first = lambda a, b: a  # noqa: E731  # stands for the builtin `max` in these two modules
    return [(machine_module, "max", first), (core_module, "max", first)]


@defect("a leader assigns seqs when it proposes", caught_by=["P2 ack"])
def seq_at_proposal() -> Sequence[Change]:
    propose, proposed, applied = LogCore._propose, Batcher.proposed, Batcher.applied
    next_seq = [0]

    def note_seq(self: LogCore, now: float, wall_ns: int) -> None:
        next_seq[0] = self.applier.machine.last_seq + 1
        propose(self, now, wall_ns)

    def remember(self: Any, index: int, term: int, proposal: Proposal) -> None:
        self.simulated_seqs = {**getattr(self, "simulated_seqs", {}), index: next_seq[0]}
        proposed(self, index, term, proposal)

    def as_proposed(self: Any, index: int, term: int, results: Sequence[Any]) -> None:
        seq = getattr(self, "simulated_seqs", {}).get(index)
        given = []
        for result in results:
            if seq is not None and isinstance(result, Stored) and not result.duplicate:
                given.append(structs.replace(result, first_seq=seq))
                seq += result.count
            else:
                given.append(result)
        applied(self, index, term, given)

    return [(LogCore, "_propose", note_seq), (Batcher, "proposed", remember), (Batcher, "applied", as_proposed)]


# ------------------------------------------------------------------------------------------------ checkpoint and disk
@defect("a checkpoint's index is written before its tables", caught_by=["state-machine safety"])
def checkpoint_before_its_tables() -> Sequence[Change]:
    original = StateMachine.take_checkpoint

    def take(self: Any) -> Checkpoint:
        checkpoint = original(self)
        held, self.simulated_rows = getattr(self, "simulated_rows", {}), checkpoint.rows
        return dataclasses.replace(checkpoint, rows=held)

    return [(StateMachine, "take_checkpoint", take)]


@defect(
    "the checkpoint of a clean stop includes entries that are not committed",
    caught_by=[Crash("AssertionError: assert checkpoint is None or checkpoint.applied <=")],
)
def checkpoint_of_proposals() -> Sequence[Change]:
    original = LogCore.begin_write

    def begin_write(self: LogCore, *, checkpoint: bool = False) -> Any:
        journal = self.replica.journal
        for index in range(self.applier.machine.applied + 1, journal.last_index + 1 if checkpoint else 0):
            StateMachine.apply(self.applier.machine, index, journal.entry(index).command)
        return original(self, checkpoint=checkpoint)

    return [(LogCore, "begin_write", begin_write)]


@defect("checksums of stored entries are not checked", caught_by=["snapshots", "state-machine safety", "P2 content"])
def stored_crc_ignored() -> Sequence[Change]:
    def decode_entry(index: int, value: bytes) -> Entry:
        term, _, crc = layout._ENTRY.unpack(bytes(value[: layout._ENTRY.size]))
        return Entry(index, term, bytes(value[layout.ENTRY_HEADER_BYTES :]), crc)

    def decode_term(index: int, value: bytes) -> int:
        return decode_entry(index, value).term

    return [(layout, "decode_entry", decode_entry), (layout, "decode_term", decode_term)]


@defect(
    "a write returns before its sync, and a power cut undoes it", caught_by=["sync before send", "durable is on disk"]
)
def no_sync() -> Sequence[Change]:
    return [(Disk, "skips_sync", True)]


@defect("the disk has a part of a transaction that was cut off", caught_by=["state-machine safety"])
def torn_write_accepted() -> Sequence[Change]:
    original = Disk.process_died

    def died(self: Disk, *, power: bool) -> None:
        writes = self._pending_write
        if writes is not None and writes.checkpoint is not None:
            rows = list(writes.checkpoint.rows.items())
            torn = dataclasses.replace(writes.checkpoint, rows=dict(rows[: len(rows) // 2]))
            self._pending_write = structs.replace(writes, checkpoint=torn)
        original(self, power=power)

    return [(Disk, "process_died", died)]


@defect(
    "a node continues after an I/O error as if its write had succeeded",
    caught_by=["sync before send", "durable is on disk"],
)
def disk_error_ignored() -> Sequence[Change]:
    return _write_errors_ignored(OSError)


@defect("a write counts as done although the disk was full", caught_by=["sync before send", "durable is on disk"])
def full_disk_ignored() -> Sequence[Change]:
    return _write_errors_ignored(StorageFull)


def _write_errors_ignored(kind: type[Exception]) -> Sequence[Change]:
    original = Disk.finish

    def finish(self: Disk) -> None:
        try:
            original(self)
        except kind:
            self._pending_write = None

    return [(Disk, "finish", finish)]


# ------------------------------------------------------------------------------------------------------------ tickets
@defect("a batch is acknowledged once it is appended", caught_by=["P1 durable"])
def acknowledges_appended() -> Sequence[Change]:
    propose, proposed = LogCore._propose, Batcher.proposed
    place = [0, 0]

    def note_place(self: LogCore, now: float, wall_ns: int) -> None:
        place[:] = self.applier.machine.last_seq + 1, max(wall_ns, self._clock_ns + 1)
        propose(self, now, wall_ns)

    def settle(self: Batcher, index: int, term: int, proposal: Proposal) -> None:
        proposed(self, index, term, proposal)
        for ticket in proposal.tickets:
            ticket.settle(Stored(place[0], 1, place[1]))

    return [(LogCore, "_propose", note_place), (Batcher, "proposed", settle)]


@defect("batches in flight get no answer when leadership is lost", audit="19", caught_by=["P7 replies"])
def tickets_are_forgotten() -> Sequence[Change]:
    original = Batcher.lose_leadership

    def lose(self: Batcher, *, hint: str | None) -> None:
        self._in_flight.clear()
        original(self, hint=hint)

    return [(Batcher, "lose_leadership", lose)]


@defect("batches in flight are definitely rejected when leadership is lost", caught_by=["P7 true outcomes"])
def certain_too_soon() -> Sequence[Change]:
    original = Batcher.lose_leadership

    def lose(self: Batcher, *, hint: str | None) -> None:
        for _, proposal in self._in_flight.values():
            for ticket in proposal.tickets:
                ticket.settle(NotLeader("leadership was lost", hint=hint))
        original(self, hint=hint)

    return [(Batcher, "lose_leadership", lose)]


@defect(
    "a ticket is settled by any entry at its index",
    caught_by=["P1 durable", "P2 ack", "P7 true outcomes", Crash("ValueError: zip() argument 2")],
)
def settled_by_index_alone() -> Sequence[Change]:
    """The batcher itself notices if the other entry has not exactly one result for each ticket."""
    applied = Batcher.applied

    def settle(self: Any, index: int, term: int, results: Sequence[Any]) -> None:
        found = self._in_flight.get(index)
        if found is not None:
            self._in_flight[index] = (term, found[1])
        applied(self, index, term, results)

    def keep(self: Batcher, *, hint: str | None) -> None:
        """Leadership is lost, but the tickets go on waiting."""
        for *_, ticket in self.queue:
            ticket.settle(NotLeader("leadership was lost", hint=hint))
        self.queue.clear()
        self._waiting_bytes = 0

    return [(Batcher, "applied", settle), (Batcher, "lose_leadership", keep)]


# ------------------------------------------------------------------------------------------------------------ readers
@defect("readers at a leader see messages that are not committed yet", caught_by=["P2 one order"])
def readers_see_proposals() -> Sequence[Change]:
    propose, apply = LogCore._propose, LogCore._apply

    def show_early(self: Any, now: float, wall_ns: int) -> None:
        journal = self.replica.journal
        last = journal.last_index
        propose(self, now, wall_ns)
        if journal.last_index == last + 1 and self.applier.machine.applied == last:
            entry = journal.entry(last + 1)
            shadow = copy.deepcopy(self.applier.machine.__dict__ | {"apply": None})
            machine = StateMachine()
            machine.__dict__.update({name: value for name, value in shadow.items() if name != "apply"})
            self.applier.tail.append(machine.apply(entry.index, entry.command))
            self.simulated_shown = last + 1

    def apply_once(self: Any, entry: Entry) -> None:
        if entry.index != getattr(self, "simulated_shown", 0):
            apply(self, entry)
            return
        applied = self.applier.machine.apply(entry.index, entry.command)
        self.batcher.applied(entry.index, entry.term, applied.results)

    return [(LogCore, "_propose", show_early), (LogCore, "_apply", apply_once)]


@defect("memory drops entries whose records are not on disk yet", caught_by=["P2 continuity"])
def tail_drops_unstored() -> Sequence[Change]:
    original = Tail.append

    def append(self: Tail, applied: Any) -> None:
        original(self, applied)
        self.stored(applied.record.index)

    return [(Tail, "append", append)]


@defect("a search of the topic index begins one message too late", caught_by=["index equals scan", "P2 one order"])
def index_skips_too_far() -> Sequence[Change]:
    def late(filters: Any, *, start: int, **others: Any) -> Search:
        return Search(filters, start=start if "high" in others else start + 1, **others)

    return [(stored_reads, "Search", late)]


@defect("a subscriber resumes one message too early", caught_by=["P2 one order"])
def resumes_one_early() -> Sequence[Change]:
    def start(self: Cursor) -> Start:
        return self._start if not self.through else Start(Origin.SEQ, self.through)

    def subscribed(self: Any, reply: Any) -> None:
        self._pushes.clear()
        self._items.clear()
        self.through = self._pushed_through = reply.next_seq - 1

    return [(Cursor, "start", property(start)), (Cursor, "subscribed", subscribed)]


@defect("a subscriber resumes one message too late", caught_by=["P2 continuity"])
def resumes_one_late() -> Sequence[Change]:
    def start(self: Cursor) -> Start:
        return self._start if not self.through else Start(Origin.SEQ, self.through + 2)

    def subscribed(self: Any, reply: Any) -> None:
        self._pushes.clear()
        self._items.clear()
        self.through = self._pushed_through = reply.next_seq - 1

    return [(Cursor, "start", property(start)), (Cursor, "subscribed", subscribed)]


# ------------------------------------------------------------------------------------------------------------ clients
@defect("a producer forgets that an earlier attempt got no reply", caught_by=["P7 true outcomes"])
def client_forgets_doubt() -> Sequence[Change]:
    original = Sequencer.connection_lost

    def connection_lost(self: Sequencer[Any]) -> None:
        doubts = [flight for flight in self._window if flight.tainted]
        original(self)
        for flight in self._window:
            flight.tainted = flight in doubts

    return [(Sequencer, "connection_lost", connection_lost)]


@defect("a producer uses the number of a rejected batch again", caught_by=["a producer continues"])
def client_reuses_numbers() -> Sequence[Change]:
    end_id, start_over = Sequencer._end_id, Sequencer._start_over
    number = [0]

    def note(self: Sequencer[Any], refused: InflightBatch[Any]) -> None:
        number[0] = refused.number
        end_id(self, refused)
        number[0] = 0

    def keep_id(self: Sequencer[Any]) -> None:
        same = self._id
        start_over(self)
        if number[0]:
            self._id, self._last_number = same, number[0] - 1

    return [(Sequencer, "_end_id", note), (Sequencer, "_start_over", keep_id)]


@defect("a producer reuses the numbers of batches that may be stored", caught_by=["P7 true outcomes"])
def client_renumbers_sent() -> Sequence[Change]:
    def renumber(self: Sequencer[Any]) -> None:
        while self._window and self._window[-1].state is FlightState.READY:
            self._waiting.appendleft(self._window.pop().batch)
            self._last_number -= 1

    return [(Sequencer, "_renumber", renumber)]


@defect("a producer takes a new id when it reconnects", caught_by=["P4 once"])
def client_changes_id() -> Sequence[Change]:
    original = Sequencer.connection_lost

    def connection_lost(self: Sequencer[Any]) -> None:
        original(self)
        for flight in self._window:
            if flight.state is not FlightState.DONE:
                self._waiting.append(flight.batch)
        self._start_over()

    return [(Sequencer, "connection_lost", connection_lost)]


@defect("a client sends the newest of its waiting batches first", caught_by=["P5 FIFO"])
def newest_call_first() -> Sequence[Change]:
    original = Accumulator.take

    def take(self: Accumulator) -> Any:
        if self._closed:
            self._closed.move_to_end(next(reversed(self._closed)), last=False)
        return original(self)

    return [(Accumulator, "take", take)]


@defect("a producer has more batches in flight than the log remembers acknowledgements", caught_by=["P7 true outcomes"])
def client_window_too_large() -> Sequence[Change]:
    original = Sequencer.__init__

    def init(self: Sequencer[Any], **named: Any) -> None:
        original(self, **{**named, "window": 64})

    return [(Sequencer, "__init__", init)]
