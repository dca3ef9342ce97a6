"""Defects of the product that the simulator has found, each as the smallest schedule that shows it."""

from __future__ import annotations

import random

from simulator.memory_store import MemoryStore
from simulator.virtual_io.disk import Disk
from store.logs import entry
from support.encoded_runs import OutgoingMessage, encode_run

from lanyinglog.format.batch import BatchView, encode_batch, parse_batch
from lanyinglog.format.results import Stored
from lanyinglog.log.core import LogCore
from lanyinglog.log.hooks import CoreHooks
from lanyinglog.machine.members import Members
from lanyinglog.raft.election import ElectionTiming
from lanyinglog.store.types import HardState, Writes


def batch(number: int) -> BatchView:
    run = encode_run("a.b", [OutgoingMessage(b"payload %d" % number)])
    return parse_batch(encode_batch(b"p" * 16, number, [run]))


class Alone:
    """A cluster of one, whose steps the test makes by hand. ``sync`` is a whole write."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.now = 1.0
        uniform = random.Random(1).uniform
        self.core = LogCore(
            node="n1",
            members=Members.of({"n1": "n1:1"}),
            store=self.store,
            timing=ElectionTiming(),
            uniform=uniform,
            now=self.now,
            hooks=CoreHooks(),
        )

    def turn(self) -> None:
        self.now += 0.001
        self.core.advance(self.now, int(self.now * 1e9))

    def sync(self) -> None:
        writes = self.core.begin_write()
        self.store.write(writes)
        self.core.end_write(writes, self.now)

    def elect(self) -> None:
        self.now += 2.0
        while not self.core.replica.leads or self.core.wants_write or self.core.wants_turn:
            self.turn()
            if self.core.wants_write:
                self.sync()


def test_a_batch_refused_as_not_led_is_not_stored_later() -> None:
    """Seed 303: in a cluster of one, the engine must not run while the disk is behind. A batch proposed then was
    refused for certain (P7), but waited in the engine, and was stored a turn later."""
    node = Alone()
    node.elect()
    first = node.core.submit(batch(1), node.now)
    node.turn()  # proposes it: the journal is ahead of the disk, and no write has begun
    second = node.core.submit(batch(2), node.now)
    node.turn()
    assert second.result is None
    for _ in range(4):
        if node.core.wants_write:
            node.sync()
        node.turn()
    assert isinstance(first.result, Stored)
    assert isinstance(second.result, Stored)
    assert node.core.applier.tail.last_seq == 2


def test_alone_a_write_that_ends_is_followed_by_a_turn_that_commits_it() -> None:
    """Seed 31: in a cluster of one, no other node's answer announces a commit. So it waited for the next heartbeat."""
    node = Alone()
    node.elect()
    node.turn()
    assert not node.core.wants_turn, "at rest"
    ticket = node.core.submit(batch(1), node.now)
    assert node.core.wants_turn
    node.turn()
    assert not node.core.wants_turn, "its disk is behind"
    node.sync()
    assert node.core.wants_turn
    node.turn()
    assert isinstance(ticket.result, Stored)


def test_the_disk_knows_of_a_torn_record_that_the_next_torn_write_completes() -> None:
    """Seed 2366324716: the record of a longer write has another head, but the same bytes after it."""
    entries, completed = [entry(1, 1, b"x" * 20), entry(2, 1)], 0
    for seed in range(800):
        disk, lasts = Disk("n1", random.Random(seed)), []
        store = disk.open()
        for count in (1, 2):
            disk.begin(Writes(entries=entries[disk.last : count], hard_state=HardState(1, "n2")))
            disk.process_died(power=True)
            store = disk.open()
            assert (store.entries(1, 9, bytes_max=1 << 20), store.hard_state()) == (entries[: disk.last], disk.hard)
            lasts.append(disk.last)
        completed += lasts == [0, 1]
    assert completed
