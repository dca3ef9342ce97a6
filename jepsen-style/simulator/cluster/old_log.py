"""Gives the nodes a stored log whose feature level is below the floor, as they find it after a stop-all upgrade.

The first leader whose entries survive must raise the level, before anything else that it proposes. The old entries keep
the rules of their level whenever they are applied again: at a start, for a trim, and on a new member.
"""

from __future__ import annotations

import random

from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.machine.commands import (
    KIND_BATCH,
    KIND_ERA,
    KIND_LEVEL,
    KIND_PURGE,
    KIND_SETTINGS,
    NO_OP,
    encode_entry,
)
from lanyinglog.machine.eras import encode_era
from lanyinglog.machine.feature_level import encode_level
from lanyinglog.machine.purge import Purge
from lanyinglog.machine.retention import encode_settings
from lanyinglog.store.types import Entry, HardState, Writes, entry_crc
from simulator.checkers.committed_log import CommittedLog, SentBatch
from simulator.cluster.cluster import Cluster
from simulator.memory_store import MemoryDisk, MemoryStore

LEVELS = (8, 8, 9, 13, 15)
"""Levels of releases. The rise from 8 changes the state most, because the table of topics goes."""
TOPICS = ("orders.eu", "orders.us", "audit")
PRODUCER = "old"
TERM = 1
_NS_PER_ENTRY = 1_000


def store_old_log(cluster: Cluster) -> None:
    """Writes the same old log to the disk of each initial member. Each knows a different part to be committed."""
    env = cluster.env
    entries = [Entry(1, 0, NO_OP, entry_crc(1, 0, NO_OP))]
    began_ns = env.wall_ns() - 10**9
    for index, command in enumerate(_commands(cluster), 2):
        encoded = encode_entry(began_ns + index * _NS_PER_ENTRY, [command])
        entries.append(Entry(index, TERM, encoded, entry_crc(index, TERM, encoded)))
    synced = {entry.index: (entry.term, entry.crc) for entry in entries}
    written = {index: entry for index, entry in synced.items() if index > 1}
    cluster.invariants.restored(cluster.committed_log.prefix(1), [0], written)
    for name in env.initial_members:
        content = MemoryDisk()
        hard_state = HardState(TERM, None, env.rng.randint(1, len(entries)))
        MemoryStore(content).write(Writes(entries=entries, hard_state=hard_state))
        cluster.nodes[name].disk.replace(content, dict(synced))


def _commands(cluster: Cluster) -> list[tuple[int, bytes]]:
    """The kinds and bodies of the old commands. As in the logs of releases up to 0.6.0, none stores the members."""
    plan, rng = cluster.env.plan, cluster.env.rng
    commands = [(KIND_LEVEL, encode_level(rng.choice(LEVELS), "0.1.0")), (KIND_ERA, encode_era(rng.getrandbits(32)))]
    if plan.keep_messages is not None:  # so that a trim is due when the first leader begins
        commands.append((KIND_SETTINGS, encode_settings({"messages": plan.keep_messages})))
    for ordinal in range(rng.randint(1, 12)):
        commands.append((KIND_BATCH, _batch(cluster.committed_log, ordinal, rng)))
        if plan.purges and rng.random() < 0.3:
            commands.append((KIND_PURGE, Purge(rng.choice(TOPICS), 10**9 + ordinal).encode()))
    return commands


def _batch(committed_log: CommittedLog, ordinal: int, rng: random.Random) -> bytes:
    """Encodes a batch of one message, and tells ``committed_log`` to expect it."""
    topic, payload = rng.choice(TOPICS), f"{PRODUCER}:{ordinal}".encode()
    run = b"".join(encode_in_parts(topic, [payload], None))
    committed_log.sent(SentBatch(PRODUCER, ordinal, (run,), ((topic, payload),)))
    return encode_batch(PRODUCER.encode().ljust(16), ordinal + 1, [run])
