"""Updates of MQTT sessions reach the log once and in order, from any node, through elections, cuts and full disks."""

from __future__ import annotations

import pytest
import trio
from support.log_cluster import LogNode, log_cluster
from support.mqtt_machine import batch

from lanyinglog.errors import BadRequest, Busy, LanyingError, Lost, NoLeader, OutcomeUnknown, StorageFull
from lanyinglog.format.batch import encode_batch, encode_in_parts
from lanyinglog.format.mqtt_sessions import (
    NO_PRODUCER,
    ClosedBy,
    CloseSession,
    NewSubscription,
    OpenSession,
    SessionResult,
    SessionUpdate,
    SessionWill,
)
from lanyinglog.log.mqtt import link as mqtt_link
from lanyinglog.log.mqtt.admin import MqttAdmin
from lanyinglog.machine.commands import KIND_MQTT_UPDATE, parse_entry
from lanyinglog.mqtt.protocol.names import log_patterns
from lanyinglog.raft.messages import Append, Appended, Forward

pytestmark = pytest.mark.trio


def retained(key: str, payload: bytes, **headers: str) -> bytes:
    run = encode_in_parts("$table.mqtt.retained", [payload], [key.encode()], [headers])
    return encode_batch(NO_PRODUCER, 1, [run])


class Serving:
    """Plays the serving side of one process."""

    def __init__(self, node: LogNode) -> None:
        self.node, self.mqtt = node, node.service.mqtt
        self.closed: list[tuple[int, ClosedBy]] = []
        self.resets = 0
        self.mqtt.listen(lambda *what: self.closed.append(what), self._reset)

    def _reset(self) -> None:
        self.resets += 1

    def begin(self, update) -> list[SessionResult | LanyingError]:
        results: list[SessionResult | LanyingError] = []
        self.mqtt.submit(update, results.append)
        return results

    async def do(self, update) -> SessionResult:
        results = self.begin(update)
        await self.node.cluster.until(lambda: results)
        if isinstance(results[0], LanyingError):
            raise results[0]
        return results[0]

    async def open(self, client_id: str = "c", *, expiry_s: int = 3600, will_delay_s: int | None = None) -> int:
        will = None if will_delay_s is None else SessionWill(batch(client_id.encode(), "will"), will_delay_s)
        return (await self.do(OpenSession("anna", client_id, False, expiry_s, will))).session.epoch


async def payloads(node: LogNode, topic: str = "t") -> list[bytes]:
    return [message.payload for message in await node.messages(topic)]


def updates_logged(node: LogNode) -> int:
    journal = node.core.replica.journal
    entries = (parse_entry(journal.entry(index).command) for index in range(1, journal.last_index + 1))
    return sum(kind == KIND_MQTT_UPDATE for entry in entries for kind, _, _ in entry.commands)


async def test_a_cluster_without_mqtt_clients_sends_and_writes_nothing_for_it(autojump_clock) -> None:
    async with log_cluster() as cluster:
        sent, last = [], cluster.leader.core.replica.journal.last_index
        cluster.drops = lambda sender, receiver, message: sent.append(type(message))
        await trio.sleep(35)
        assert Forward not in sent and cluster.leader.core.replica.journal.last_index == last


@pytest.mark.parametrize(("at_leader", "hops"), [(True, 2), (False, 4)])
async def test_a_publish_waits_for_nothing_but_the_network(autojump_clock, at_leader: bool, hops: int) -> None:
    async with log_cluster() as cluster:
        serving = Serving(cluster.leader if at_leader else cluster.followers[0])
        epoch = await serving.open()
        for _ in range(20):
            answered, began = trio.Event(), trio.current_time()
            serving.mqtt.submit(SessionUpdate(epoch, batch(b"x")), lambda result, answered=answered: answered.set())
            await answered.wait()
            assert trio.current_time() - began == pytest.approx(hops * 0.001)


async def test_the_updates_of_many_connections_share_messages_and_entries(autojump_clock) -> None:
    async with log_cluster() as cluster:
        serving = Serving(cluster.followers[0])
        epoch, last = await serving.open(), cluster.leader.core.replica.journal.last_index
        results = [serving.begin(SessionUpdate(epoch, batch(b"%d" % n))) for n in range(500)]
        await cluster.until(lambda: all(results))
        assert await payloads(serving.node) == [b"%d" % n for n in range(500)]
        assert cluster.leader.core.replica.journal.last_index - last <= 4


async def test_an_update_passes_a_leader_whose_disk_hangs_and_that_node_sends_its_clients_away(autojump_clock) -> None:
    async with log_cluster() as cluster:
        serving, hung = Serving(cluster.followers[0]), cluster.leader
        epoch = await serving.open()
        hung.writer.stalls = True
        results = serving.begin(SessionUpdate(epoch, batch(b"x")))
        await trio.sleep(5)
        reader = hung.service.reader
        is_left = reader.cut_off, hung.service.mqtt.cut_off, reader.why_behind is not None
        hung.writer.resume()
        assert results and all(is_left)
        await cluster.settled()
        assert await payloads(hung) == [b"x"]


async def test_a_slow_disk_is_not_given_repeated_updates(autojump_clock) -> None:
    async with log_cluster() as cluster:
        serving = Serving(cluster.followers[0])
        epoch = await serving.open()
        cluster.leader.writer.stalls = cluster.followers[1].writer.stalls = True  # or the leader would hand over
        results = serving.begin(SessionUpdate(epoch, batch(b"x")))
        await trio.sleep(3)
        assert not results
        cluster.leader.writer.resume()
        cluster.followers[1].writer.resume()
        await cluster.until(lambda: results)
        await cluster.settled()
        assert updates_logged(cluster.leader) == 2


@pytest.mark.parametrize("lost", [Forward, Append, Appended], ids=lambda kind: kind.__name__)
async def test_an_update_is_stored_once_if_the_leader_dies_before_it_answers(autojump_clock, lost: type) -> None:
    async with log_cluster() as cluster:
        serving = Serving(cluster.followers[0])
        epoch = await serving.open()
        cluster.drops = lambda sender, receiver, message: isinstance(message, lost)
        results = [serving.begin(SessionUpdate(epoch, batch(b"%d" % n))) for n in range(5)]
        await trio.sleep(0.1)
        assert not any(results)
        cluster.leader.kill()
        cluster.isolate(None)
        await cluster.until(lambda: all(results))
        await cluster.settled()
        assert [one.stored.first_seq for (one,) in results] == [1, 2, 3, 4, 5]
        assert await payloads(serving.node) == [b"0", b"1", b"2", b"3", b"4"] and not serving.resets


async def test_a_node_that_was_cut_off_has_all_its_updates_refused_and_begins_again(autojump_clock) -> None:
    async with log_cluster() as cluster:
        old, new = map(Serving, cluster.followers)
        epoch = await old.open(will_delay_s=0)
        cluster.isolate(old.node)
        stale = old.begin(SessionUpdate(epoch, retained("lamp", b"old")))
        await trio.sleep(4.1)
        assert old.mqtt.cut_off and not await payloads(new.node, "will")
        with pytest.raises(NoLeader):
            await old.open("other")
        await trio.sleep(2)
        assert await payloads(new.node, "will") == [b"c"]
        await new.do(SessionUpdate(await new.open(), retained("lamp", b"new")))
        cluster.isolate(None)
        await cluster.until(lambda: stale)
        assert isinstance(stale[0], OutcomeUnknown) and old.resets == 1
        await old.open("other")
        assert old.node.service.reader.tables.get_now("mqtt.retained", [b"lamp"]).rows[0].value == b"new"
        with pytest.raises(Lost):
            await old.do(SessionUpdate(epoch, batch(b"x")))


async def test_a_connect_that_could_not_reach_the_leader_never_takes_over_a_later_one(autojump_clock) -> None:
    async with log_cluster() as cluster:
        old, new = map(Serving, cluster.followers)
        cluster.isolate(old.node)
        stale = old.begin(OpenSession("anna", "c", True, 0))
        await trio.sleep(5)
        epoch = await new.open()
        cluster.isolate(None)
        await trio.sleep(3)
        assert isinstance(stale[0], OutcomeUnknown) and new.mqtt.session("anna", "c").epoch == epoch


async def test_a_takeover_closes_the_old_connection_and_waits_for_its_will(autojump_clock) -> None:
    async with log_cluster() as cluster:
        old, new = map(Serving, cluster.followers)
        epoch, seqs = await old.open(will_delay_s=0), []
        new.mqtt.submit(OpenSession("anna", "c", False, 60), lambda _: seqs.append(new.node.service.reader.last_seq))
        await cluster.until(lambda: seqs, within_s=0.05)
        assert seqs == [1] and await payloads(new.node, "will") == [b"c"]
        assert old.closed == [(epoch, ClosedBy.TAKEOVER)]


async def test_a_restarted_node_ends_its_last_incarnation_with_its_first_client(autojump_clock) -> None:
    async with log_cluster() as cluster:
        node = cluster.followers[0]
        await Serving(node).open("a", will_delay_s=0)
        node.kill()
        node.start()
        await cluster.until(lambda: node.service.mqtt.is_ready)
        await Serving(node).open("b", will_delay_s=0)
        await trio.sleep(1)
        assert await payloads(node, "will") == [b"a"]


async def test_a_snapshot_ends_the_connections_of_the_node_that_installs_it(autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr("lanyinglog.log.trimmer.UNLIMITED_EXCESS_BYTES_MAX", 0)
    async with log_cluster() as cluster:
        behind, other = map(Serving, cluster.followers)
        await cluster.leader.service.admin.log_set(messages=1)
        epoch, busy = await behind.open(), await other.open("other", will_delay_s=0)
        await other.do(SessionUpdate(busy, subscribe=[NewSubscription("a/#", 1)]))
        cluster.drops = lambda sender, receiver, message: receiver is behind.node
        await other.do(SessionUpdate(busy, retained("large", bytes(1_000_000))))
        results = behind.begin(SessionUpdate(epoch, batch(b"x")))
        for _ in range(100):
            await other.do(SessionUpdate(busy, batch(b"y")))
            await trio.sleep(0.03)
        cluster.isolate(None)
        await cluster.until(lambda: results)
        assert isinstance(results[0], OutcomeUnknown) and behind.resets == 1
        await cluster.settled()
        assert behind.mqtt.session("anna", "other") == other.mqtt.session("anna", "other")
        assert behind.mqtt.will_batch(busy) == batch(b"other", "will")
        (row,) = (await behind.node.service.reader.tables.get("mqtt.retained", [b"large"])).rows
        assert row.value == bytes(1_000_000)
        await behind.open()


async def test_a_full_disk_refuses_publishes_without_entries_and_lets_connections_end(autojump_clock) -> None:
    async with log_cluster() as cluster:
        serving = Serving(cluster.followers[0])
        epoch = await serving.open()
        cluster.leader.has_space = False
        await serving.do(SessionUpdate(epoch, batch(b"the write that notices")))
        for _ in range(30):
            with pytest.raises(StorageFull):
                await serving.do(SessionUpdate(epoch, batch(b"x" * 10_000)))
            await trio.sleep(0.1)
        assert updates_logged(cluster.leader) == 3 and cluster.leader.core.applier.machine.end_bytes < 10_000
        await serving.do(CloseSession(epoch, with_will=False))
        cluster.leader.has_space = True
        await trio.sleep(2)
        await serving.do(SessionUpdate(await serving.open(), batch(b"y")))


async def test_positions_share_one_update_a_second(autojump_clock) -> None:
    async with log_cluster() as cluster:
        serving = Serving(cluster.followers[0])
        epochs = [await serving.open(f"c{n}") for n in range(5)]
        await serving.do(SessionUpdate(epochs[0], batch(b"x")))
        for epoch in epochs:
            serving.mqtt.note_position(epoch, 1)
        await trio.sleep(2)
        assert [serving.mqtt.session("anna", f"c{n}").position for n in range(5)] == [1] * 5
        assert updates_logged(cluster.leader) == 7


async def test_the_link_has_a_bound_that_only_the_ends_of_connections_may_exceed(autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr(mqtt_link, "PENDING_MAX", 3)
    async with log_cluster() as cluster:
        serving = Serving(cluster.followers[0])
        epoch = await serving.open()
        for count in range(6):
            assert serving.mqtt.has_capacity == (count < 3)
            serving.begin(SessionUpdate(epoch, batch(b"x")))
        with pytest.raises(Busy):
            serving.begin(SessionUpdate(epoch, batch(b"x")))
        await serving.do(CloseSession(epoch, with_will=False))
        assert len(await payloads(serving.node)) == 6


async def test_timers_survive_elections_and_ignore_the_wall_clock(autojump_clock) -> None:
    async with log_cluster() as cluster:
        serving = Serving(cluster.followers[0])
        await serving.do(CloseSession(await serving.open(expiry_s=20, will_delay_s=10), with_will=True))
        closed = trio.current_time()
        cluster.wall_offset_s += 40 * 24 * 3600
        await trio.sleep(8)
        cluster.leader.kill()
        await cluster.until(lambda: serving.node.service.reader.last_seq)
        assert 10 <= trio.current_time() - closed < 15
        await cluster.until(lambda: serving.mqtt.session("anna", "c") is None)
        assert 20 <= trio.current_time() - closed < 25 and await payloads(serving.node, "will") == [b"c"]


async def test_expired_retained_messages_are_deleted(autojump_clock) -> None:
    async with log_cluster(1) as cluster:
        serving = Serving(cluster.leader)
        epoch = await serving.open()
        for key, expiry_s in (("a", "5"), ("b", "500"), ("c", "soon")):
            await serving.do(SessionUpdate(epoch, retained(key, b"x", **{"mqtt-expiry": expiry_s})))
        await trio.sleep(31)
        page = serving.node.service.reader.tables.get_now("mqtt.retained", [b"a", b"b", b"c"])
        assert [row.key for row in page.rows] == ["b", "c"]


async def test_an_administrator_lists_and_removes_sessions(autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr("lanyinglog.log.mqtt.admin.SESSIONS_PAGE", 2)
    async with log_cluster() as cluster:
        serving, admin = Serving(cluster.followers[0]), MqttAdmin(cluster.leader.service, log_patterns)
        epoch = await serving.open("phone", will_delay_s=60)
        await serving.do(SessionUpdate(epoch, subscribe=[NewSubscription("a/#", 1)]))
        await serving.do(OpenSession("bert", "phone", False, 60))
        await serving.do(CloseSession(await serving.open("lamp"), with_will=False))
        first = await admin.mqtt_sessions()
        second = await admin.mqtt_sessions(first["rows"][-1]["name"])
        assert (first["more"], second["more"]) == (True, False)
        assert [
            (row["client_id"], row["owner"], row["node"], row["filters"]) for row in first["rows"] + second["rows"]
        ] == [
            ("lamp", "anna", None, []),
            ("phone", "anna", serving.node.name, ["a/#"]),
            ("phone", "bert", serving.node.name, []),
        ]
        with pytest.raises(BadRequest, match="several owners"):
            await admin.mqtt_remove("phone")
        with pytest.raises(BadRequest, match="no MQTT session"):
            await admin.mqtt_remove("pho")
        await admin.mqtt_remove("phone", "anna")
        await trio.sleep(0.1)
        assert serving.closed == [(epoch, ClosedBy.ADMIN)] and await payloads(serving.node, "will") == [b"phone"]
        assert await admin.mqtt_remove("phone") == {"client_id": "phone", "owner": "bert"}
