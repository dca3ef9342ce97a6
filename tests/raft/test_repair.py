"""An entry that can't be read any more is fetched from a node that has it. If no node has it, none is made up (P1)."""

from __future__ import annotations

import pytest
from raft.cluster import batch
from raft.snapshot_cluster import SnapshotCluster, SnapshotNode
from simulator.memory_store import MemoryStore

from lanyinglog.errors import CorruptEntry
from lanyinglog.log.scrub import ENTRY_BYTES, Scrub
from lanyinglog.raft import repair as repair_module
from lanyinglog.raft.messages import Copy, Wanted, from_parts, to_parts
from lanyinglog.raft.repair import ASK_AGAIN_S, ASKED_MAX, LOST_ASK_AGAIN_S, Repair
from lanyinglog.store.layout import RECORDS
from lanyinglog.store.types import Checkpoint, Entry, EntryRecord, HardState, Writes, entry_crc


def filled(count: int = 9, *, applied: int | None = None, term: int = 1) -> MemoryStore:
    """A store of ``count`` entries, the first ``applied`` of them with a record."""
    store = MemoryStore()
    made = [Entry(i, term, b"entry %d" % i, entry_crc(i, term, b"entry %d" % i)) for i in range(1, count + 1)]
    done = count if applied is None else applied
    records = [EntryRecord(index, index, 1, 1_000 + index, (), index * 200) for index in range(1, done + 1)]
    store.write(Writes(entries=made, hard_state=HardState(term, None, done), checkpoint=Checkpoint(done, records)))
    return store


def damaged(index: int = 5, **kinds: int) -> tuple[MemoryStore, Repair]:
    store = filled(**kinds)
    store.disk.flip(index, 30)
    with pytest.raises(CorruptEntry):
        store.entry(index)
    repair = Repair(store)
    assert repair.want(index)
    return store, repair


def write(store: MemoryStore, repair: Repair) -> None:
    assert repair.wants_write
    store.write(Writes(repairs=repair.begin_write()))
    repair.end_write()


def test_a_damaged_entry_is_asked_for_and_put_back_as_it_was() -> None:
    store, repair = damaged()
    ((peer, wanted),) = repair.questions(["n2", "n3"], 4, 0.0)
    assert (peer, wanted) == ("n2", Wanted(4, 5))
    copy = Repair(filled()).answer(wanted)
    kind, header, body = to_parts(copy)
    assert from_parts(kind, header, b"".join(body)) == copy
    repair.arrived("n2", copy, 0.0)
    write(store, repair)
    assert store.entry(5) == filled().entry(5)
    assert not repair.damaged
    assert [event for event, *_ in repair.take_events()] == ["damaged", "mended"]


def test_the_others_are_asked_one_after_the_other_and_then_again_later() -> None:
    _, repair = damaged()
    asked, now = [], 0.0
    for _ in range(6):
        for peer, wanted in repair.questions(["n2", "n3"], 1, now):
            asked.append(peer)
            repair.arrived(peer, Copy(1, wanted.index), now)
        now += ASK_AGAIN_S
    assert asked[:3] == ["n2", "n3", "n2"]
    assert [event for event, *_ in repair.take_events()] == ["damaged", "lost"]
    assert repair.questions(["n2", "n3"], 1, now + LOST_ASK_AGAIN_S), "one may have come back with it"


def test_a_silent_node_is_not_waited_for() -> None:
    _, repair = damaged()
    assert [peer for peer, _ in repair.questions(["n2", "n3"], 1, 0.0)] == ["n2"]
    assert repair.questions(["n2", "n3"], 1, ASK_AGAIN_S / 2) == []
    assert [peer for peer, _ in repair.questions(["n2", "n3"], 1, ASK_AGAIN_S)] == ["n3"]


WHOLE = Repair(filled()).answer(Wanted(1, 5))


@pytest.mark.parametrize(
    "copy",
    [
        Copy(1, 5),
        Copy(1, 4, WHOLE.rows, WHOLE.entries),
        Copy(1, 5, WHOLE.rows),
        Copy(1, 5, (), WHOLE.entries),
        Copy(1, 5, ((b"record", b"no record at all"),), WHOLE.entries),
        Copy(1, 5, Repair(filled()).answer(Wanted(1, 4)).rows, WHOLE.entries),
        Copy(1, 5, WHOLE.rows, Repair(filled()).answer(Wanted(1, 4)).entries),
    ],
    ids=["nothing", "not wanted", "no record", "no entry", "a broken record", "another's record", "another entry"],
)
def test_what_is_not_the_entry_is_not_taken(copy: Copy) -> None:
    _, repair = damaged()
    repair.questions(["n2"], 1, 0.0)
    repair.arrived("n2", copy, 0.0)
    assert not repair.wants_write
    assert repair.damaged == [5]


def test_only_what_was_applied_is_asked_for_and_given() -> None:
    store = filled(9, applied=6)
    assert not Repair(store).want(7)
    assert not Repair(store).want(10)
    assert Repair(store).answer(Wanted(1, 7)) == Copy(1, 7)
    assert Repair(store).answer(Wanted(1, 70)) == Copy(1, 70)
    assert Repair(store).answer(Wanted(1, 6)).entries == (store.entry(6),)


def test_a_node_that_is_asked_for_an_entry_it_can_not_read_wants_it_too() -> None:
    store = filled()
    store.disk.flip(5, 30)
    other = Repair(store)
    assert other.answer(Wanted(1, 5)) == Copy(1, 5)
    assert other.damaged == [5]


def test_what_is_asked_for_at_a_time_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    repair = Repair(filled(100))
    assert all(repair.want(index) for index in range(2, 90))
    assert len(repair.questions(["n2"], 1, 0.0)) == ASKED_MAX
    monkeypatch.setattr(repair_module, "WANTED_MAX", 88)
    assert not repair.want(95)
    monkeypatch.setattr(repair_module, "READY_BYTES_MAX", 1)
    repair.arrived("n2", Repair(filled(100)).answer(Wanted(1, 2)), 0.0)
    assert repair.questions(["n2"], 1, 9.0) == [], "what came must be written first"


# -------------------------------------------------------------------------------------------------------------- scrub
def test_the_scrub_reads_all_of_the_log_again_and_again() -> None:
    store = filled(9)
    scrub = Scrub(store)
    found: list[str | None] = []
    passes = 0
    store.disk.flip(3, 30)
    store.disk.flip(7, 30)
    while passes < 2:
        damage, size = scrub.step()
        passes += size == 0
        found += [damage.hint] if damage is not None else []
    assert found == ["3", "7", "3", "7"]


def test_the_scrub_is_paced_by_the_number_of_small_entries() -> None:
    assert Scrub(filled(9)).step()[1] > 9 * ENTRY_BYTES


# ----------------------------------------------------------------------------------------------------------- a cluster
@pytest.mark.parametrize("name", ["n1", "n3"], ids=["the leader", "a follower"])
def test_a_node_repairs_a_corrupt_entry_from_its_peers(name: str) -> None:
    cluster = SnapshotCluster(3)
    cluster.begin()
    for number in range(1, 12):
        cluster.submit("n1", batch(1, number))
        cluster.tick(0.1)
    cluster.tick(5)
    node = cluster.nodes[name]
    before = node.store.entry(5)
    node.store.disk.flip(5, 30)
    with pytest.raises(CorruptEntry) as caught:
        node.store.entry(5)
    assert node.core.want_repair(caught.value)
    cluster.tick(2)
    assert node.store.entry(5) == before


# --------------------------------------------------------------------------------------------- what trimming comes upon
def filled_cluster() -> SnapshotCluster:
    """Three nodes with 30 messages, all in checkpoints; n1 leads and has nothing in memory."""
    cluster = SnapshotCluster(3)
    cluster.begin()
    cluster.publish("n1", 30)
    cluster.tick(6)
    cluster.kill("n1")
    cluster.restart("n1")
    cluster.elect("n1")
    return cluster


def waiting_for_a_follower(monkeypatch: pytest.MonkeyPatch) -> SnapshotCluster:
    """A trim is committed, and the leader removes nothing as long as a follower needs it."""
    cluster = filled_cluster()
    replica = cluster["n1"].replica
    monkeypatch.setattr(replica, "held_index", lambda now: replica.journal.first_index)
    cluster.limit("n1", 10)
    cluster.tick(2)
    assert cluster["n1"].first_index == 1 < cluster["n1"].core.applier.machine.log_start.first_index
    return cluster


def test_a_leader_repairs_a_corrupt_trim_boundary_and_then_trims() -> None:
    cluster = filled_cluster()
    node = cluster["n1"]
    for index in range(2, 25):
        node.store.disk.flip(index, 9, table=RECORDS)
    cluster.limit("n1", 10)
    cluster.tick(20)
    assert node.leads, "a damaged record ends nobody"
    assert node.first_index > 15
    assert node.core.applier.trimmer.stuck is None


def test_a_leader_that_can_not_read_the_backlog_of_a_follower_keeps_waiting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = waiting_for_a_follower(monkeypatch)
    node = cluster["n1"]
    node.store.disk.flip(node.core.applier.machine.log_start.first_index - 1, 9, table=RECORDS)
    cluster.tick(2)
    assert node.leads
    assert node.first_index == 1
    assert "has a record that is damaged" in (node.core.applier.trimmer.stuck or "")
    monkeypatch.undo()
    cluster.tick(2)
    assert node.first_index == node.core.applier.machine.log_start.first_index, "nobody waits: it need not be known"
    assert node.core.applier.trimmer.stuck is None


def damaged_where_the_log_is_to_begin(monkeypatch: pytest.MonkeyPatch) -> tuple[SnapshotCluster, SnapshotNode, int]:
    cluster = waiting_for_a_follower(monkeypatch)
    node = cluster["n1"]
    index = node.core.applier.machine.log_start.first_index
    monkeypatch.undo()
    node.store.disk.flip(index, 0)
    return cluster, node, index


def test_a_node_repairs_a_corrupt_new_log_start_and_then_trims(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, node, index = damaged_where_the_log_is_to_begin(monkeypatch)
    writes = node.core.begin_write()
    assert writes.trim is None
    assert node.replica.repair.damaged == [index]
    node.store.write(writes)
    node.core.end_write(writes, cluster.now)
    node.store.disk.flip(index, 0)  # otherwise the cluster could not check its logs in each step
    cluster.tick(2)
    assert node.first_index == index


def test_what_stops_trimming_is_asked_for_again_if_too_much_was_damaged_at_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, node, index = damaged_where_the_log_is_to_begin(monkeypatch)
    for wanted_max, damaged in ((0, []), (1, [index])):
        monkeypatch.setattr(repair_module, "WANTED_MAX", wanted_max)
        writes = node.core.begin_write()
        assert node.replica.repair.damaged == damaged
        node.store.write(writes)
        node.core.end_write(writes, cluster.now)


def test_an_unrepairable_entry_is_reported_and_later_trimmed() -> None:
    cluster = filled_cluster()
    for name in cluster.names:
        for index in range(8, 25):
            cluster[name].store.disk.flip(index, 9, table=RECORDS)
    cluster.limit("n1", 10)
    cluster.tick(6)
    node = cluster["n1"]
    assert node.leads
    assert "has a record that is damaged" in (node.core.applier.trimmer.stuck or "")
    cluster.publish("n1", 60, producer=2)
    cluster.tick(6)
    assert node.leads
    assert node.first_index > 30
    assert node.core.applier.trimmer.stuck is None
