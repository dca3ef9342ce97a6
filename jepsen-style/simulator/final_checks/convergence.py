"""Convergence: all nodes end with the same state, byte for byte, and the log agrees with what producers were told."""

from __future__ import annotations

import pickle

from lanyinglog.errors import LanyingError, Outcome
from lanyinglog.format.results import Stored
from lanyinglog.machine.audit import AuditTrail
from lanyinglog.machine.delayed import DelayedBatches
from lanyinglog.machine.deletions import Deletions
from lanyinglog.machine.feature_level import FeatureLevel
from lanyinglog.machine.groups import Groups, _key
from lanyinglog.machine.legacy_topic_table import TopicTable
from lanyinglog.machine.mqtt.sessions import MqttSessions
from lanyinglog.machine.purge import Purges
from lanyinglog.machine.receipts import Receipts
from lanyinglog.machine.state_machine import StateMachine
from lanyinglog.machine.state_part import OneRow
from lanyinglog.machine.tokens.access import Access, admission_key, row_key
from simulator.checkers.committed_log import CommittedLog
from simulator.cluster.node import NEWEST_LEVEL, Node
from simulator.history import Violation
from simulator.workloads.producer import SimulatedProducer


def check_state(nodes: list[Node]) -> None:
    """Checks that all nodes have the same derived state, as a checkpoint of everything."""
    first: tuple[str, bytes] | None = None
    for node in nodes:
        state = fingerprint(node.core.applier.machine)
        if first is None:
            first = (node.name, state)
        elif state != first[1]:
            detail = f"{node.name} and {first[0]} have applied the same entries, but their tables differ"
            raise Violation("state-machine safety", detail, ("node", node.name))


def check_bases(nodes: list[Node], committed_log: CommittedLog) -> None:
    """Checks the base of each node, from which snapshots are made. It must be what replaying the log gives. Its
    rows must be the same everywhere, because a snapshot may come from several nodes, one after the other."""
    FeatureLevel.KNOWN = NEWEST_LEVEL
    bases: dict[int, list[tuple[str, StateMachine]]] = {}
    rows: dict[int, list[tuple[bytes, bytes]]] = {}
    for node in nodes:
        first, _ = node.store.bounds()
        stored = StateMachine()
        stored.load(first - 1, node.store.base_rows(first))
        if rows.setdefault(first, node.store.base_rows(first)) != node.store.base_rows(first):
            detail = f"the base of {node.name} has other rows than that of another node, as of entry {first - 1}"
            raise Violation("snapshots", detail, ("node", node.name))
        for base in (stored, node.core.applier.trimmer.base):  # the one in memory may be newer by one write
            bases.setdefault(base.applied, []).append((node.name, base))
    machine = StateMachine()
    for committed in committed_log.entries:
        machine.parts[AuditTrail].erase_personal(machine.applied + 1)  # retention has removed all entries of a base
        current_host = bases.get(machine.applied, ())
        state = fingerprint(machine) if current_host else b""
        for name, base in current_host:
            if fingerprint(base) != state:
                detail = f"the base of {name} is not the state as of entry {machine.applied}"
                raise Violation("snapshots", detail, ("node", name))
        machine.apply(machine.applied + 1, committed.command)


def check_batches(producers: list[SimulatedProducer], committed_log: CommittedLog) -> None:
    """Checks that every batch has a reply, that acknowledged batches are stored, and that rejected ones are not."""
    for producer in producers:
        if producer.settled != producer.made:
            raise Violation("P7 replies", f"{producer.name} never heard of a batch", ("client", producer.name))
    for batch in committed_log.batches():
        about = ("client", batch.client)
        if isinstance(batch.result, Stored) and not batch.first_seq and not batch.lost_by_restore:
            raise Violation(
                "P1 durable", f"batch {batch.ordinal} of {batch.client} is acknowledged but not stored", about
            )
        refused = isinstance(batch.result, LanyingError) and batch.result.outcome is Outcome.DEFINITE
        if refused and batch.first_seq:
            raise Violation("P7 true outcomes", f"batch {batch.ordinal} of {batch.client} is refused but stored", about)


def fingerprint(machine: StateMachine) -> bytes:
    """All derived state, as a first checkpoint would have it. It uses a copy, because taking a checkpoint changes
    state."""
    numbers = (machine.applied, machine.last_seq, machine.last_timestamp, machine.end_bytes)
    parts = pickle.loads(pickle.dumps(machine.parts))  # quicker than `copy.deepcopy`
    mqtt = _mqtt_state(parts.pop(MqttSessions))
    for part in parts.values():
        if isinstance(part, OneRow):
            part.changed = True
        elif isinstance(part, DelayedBatches):
            part._fresh = {key: b"%d" % size for key, size in part.sizes.items()}
            part._fresh |= {key + b"d": b"%d" % delay for key, delay in part.delays.items()}
        elif isinstance(part, Groups):
            part._changed = {name.encode() for name in part.table}
            part._changed |= {_key(name, seq) for name, group in part.table.items() for seq in group.failed}
        elif isinstance(part, Access):
            part._changed = {name.encode() for name in part.keys} | {row_key(*one) for one in part.revocations}
            part._changed |= set(map(admission_key, part.admissions))
        elif isinstance(part, Purges):
            part._changes = {one.encode(): b"%d" % seq for one, seq in part.purged.filters.items()}
            part._changes = {b"": repr(part.numbers).encode(), **(part._changes if not machine.topics else {})}
        elif isinstance(part, Deletions):
            part._stored = part.seqs
            positions = part.last_seq, part.swept_seq, part.swept_at, part.last_purge
            part._changes = {b"": repr((list(part.seqs), positions, part.unswept_purges)).encode()}
        elif isinstance(part, Receipts):
            part._changed = {b"", *part._receipts}
        elif isinstance(part, TopicTable):
            part._changed = set(part._table)  # without those that are gone
        else:
            part._changed.update(part)
    return repr((numbers, mqtt, [sorted(part.take_changes().items()) for part in parts.values()])).encode()


def _mqtt_state(part: MqttSessions) -> object:
    """The sessions with their indexes, which a restart must rebuild as they were."""
    table, wills = part.table, part.wills
    maps = (part.nodes, part.alive, part._retained_seqs, table.by_epoch, table.of_owner, table.of_group, wills.terms)
    maps += (wills.births.newest, wills.births.heard, wills.births._wills)
    indexes = sorted((id, sorted(epochs)) for id, epochs in table.connected.items()), sorted(table.untimed)
    numbers = part.last_epoch, part.clock_ms, table.subscriptions, wills.bytes, wills.births.last_seq
    of_sessions = (table.subscriptions_of(one) for _, one in sorted(table.by_epoch.items()))
    subscriptions = [(one.plain, list(one) if one.is_inline else sorted(map(repr, one))) for one in of_sessions]
    state = [sorted(one.items()) for one in (*maps, table.held_subscriptions)], subscriptions
    return numbers, state, indexes, list(table.timers), sorted(wills.due)
