"""Thirteen schedules of failures that MQTT sessions must survive, packet by packet on three nodes."""

from __future__ import annotations

import pytest
import pytest_trio
import trio
import trio.testing
from mqtt.server.mqtt_cluster import CLUSTER, mqtt_cluster
from support.encoded_runs import encode_columns
from support.mqtt_client import properties

from lanyinglog.access.tokens import new_key, sign
from lanyinglog.errors import BadRequest
from lanyinglog.format.batch import encode_in_parts
from lanyinglog.log import trimmer
from lanyinglog.log.mqtt.admin import MqttAdmin
from lanyinglog.log.tables import limits as table_limits
from lanyinglog.machine.commands import KIND_MQTT_DUTY, parse_entry
from lanyinglog.machine.mqtt.commands import decode_duty
from lanyinglog.mqtt.protocol.names import log_patterns
from lanyinglog.mqtt.protocol.packets import (
    V5,
    V311,
    AckPacket,
    ConnackPacket,
    ConnectPacket,
    FilterRequest,
    PacketType,
    Property,
    PublishPacket,
    ReasonCode,
    SubackPacket,
    SubscribePacket,
    UnsubscribePacket,
)
from lanyinglog.mqtt.protocol.send_window import SEQ_IDS
from lanyinglog.raft.messages import Append, Appended, Committed, Forward

pytestmark = pytest.mark.trio
PUBACK, PUBREC, PUBREL, PUBCOMP = PacketType.PUBACK, PacketType.PUBREC, PacketType.PUBREL, PacketType.PUBCOMP
COMMIT_S = 0.05
"""Virtual time in which an update is committed."""
WEEK_S = 7 * 24 * 3600


@pytest_trio.trio_fixture
async def cluster():
    async with mqtt_cluster() as running:
        yield running


def run(*payloads: bytes, topic: str = "t") -> bytes:
    return encode_columns(topic, payloads)


def rows(values: dict[str, bytes]):
    return encode_in_parts("$table.mqtt.retained", list(values.values()), [key.encode() for key in values])


def will(name: str, **more) -> PublishPacket:
    return PublishPacket("t", f"will of {name}".encode(), 1, properties=properties(**more))


async def subscriber(cluster, node, *, qos=1, name="c", filter="t", **options):
    client = await cluster.connect(node, name, keep=True, **options)
    await client.subscribe(filter, qos=qos)
    await trio.sleep(COMMIT_S)  # for the update that ends its retained messages
    return client


async def trim(cluster) -> None:
    """Removes all messages but the last, from the disks too."""
    await cluster.leader.service.admin.log_set(messages=1)
    for _ in range(3):
        await cluster.publish(run(b"filler", topic="other"))
    last_seq = cluster.leader.service.reader.last_seq
    await cluster.logs.until(lambda: all(node.store.base().last_seq >= last_seq - 3 for node in cluster.logs.alive))


# ------------------------------------------------------------------------------------------------------------------- 1
@pytest.mark.parametrize("lost", [Forward, Appended, Committed], ids=["unsent", "uncommitted", "committed"])
async def test_1_the_leader_dies_around_the_commit_of_a_publish(cluster, autojump_clock, lost):
    client = await cluster.connect(cluster.first)
    reader = cluster.leader.service.reader
    cluster.logs.drops = lambda sender, receiver, message: reader.last_seq or isinstance(message, lost)
    await client.send(*(PublishPacket("t", b"%d" % n, 1, n) for n in (1, 2, 3)))
    await client.expect_nothing(COMMIT_S)
    assert reader.last_seq == (3 if lost is Committed else 0)
    cluster.kill(cluster.leader)
    await client.send(PublishPacket("t", b"4", 1, 4))
    assert [await client.receive() for _ in range(4)] == [AckPacket(PUBACK, n) for n in (1, 2, 3, 4)]
    assert await cluster.stored() == [b"1", b"2", b"3", b"4"]


async def test_1_a_leader_without_a_majority_acknowledges_nothing(cluster, autojump_clock):
    client = await cluster.connect(cluster.leader)
    cluster.logs.isolate(cluster.leader)
    await client.send(PublishPacket("t", b"x", 1, 1))
    assert await client.closed_with() == ReasonCode.USE_ANOTHER_SERVER


# ------------------------------------------------------------------------------------------------------------------- 2
@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("before", [PUBREC, PUBCOMP], ids=lambda kind: kind.name)
async def test_2_the_node_dies_while_it_receives_at_qos_2(cluster, autojump_clock, before, is_committed):
    client, packet = await cluster.connect(cluster.first, keep=True), PublishPacket("t", b"first", 2, 1)
    if before is PUBCOMP:
        await client.send(packet)
        await client.expect(PUBREC)
        packet = AckPacket(PUBREL, 1)
    (cluster.deafen if is_committed else cluster.logs.isolate)(cluster.first)
    await client.send(packet)
    await client.expect_nothing(COMMIT_S)
    cluster.kill(cluster.first)
    client = await cluster.connect(cluster.second, keep=True)
    if before is PUBREC:
        await client.send(PublishPacket("t", b"first", 2, 1, dup=True))
        await client.expect(PUBREC)
    await client.send(AckPacket(PUBREL, 1))
    await client.expect(PUBCOMP)
    assert await client.publish("t", b"second", qos=2) == 0
    assert await cluster.stored() == [b"first", b"second"]


# ------------------------------------------------------------------------------------------------------------------- 3
@pytest.mark.parametrize(
    ("steps", "is_committed", "resumed_with"),
    [
        (0, False, PublishPacket),
        (0, True, PublishPacket),
        (1, False, PublishPacket),
        (1, True, PUBREL),
        (2, False, PUBREL),
        (2, True, None),
    ],
    ids=["unnoted", "before PUBLISH", "PUBREC is lost", "before PUBREL", "PUBCOMP is lost", "complete"],
)
async def test_3_the_node_dies_while_it_sends_at_qos_2(cluster, autojump_clock, steps, is_committed, resumed_with):
    client, ids = await subscriber(cluster, cluster.first, qos=2), set()
    if not steps:  # the node gets the message, and then nothing more
        reader = cluster.first.service.reader
        cluster.logs.drops = lambda sender, receiver, message: (
            reader.last_seq and cluster.first in ((receiver,) if is_committed else (sender, receiver))
        )
    await cluster.publish(run(b"x"))
    if steps:
        ids.add(packet_id := (await client.expect(PublishPacket)).packet_id)
        if steps == 2:
            await client.send(AckPacket(PUBREC, packet_id))
            await client.expect(PUBREL)
        (cluster.deafen if is_committed else cluster.logs.isolate)(cluster.first)
        await client.send(AckPacket(PUBREC if steps == 1 else PUBCOMP, packet_id))
    await client.expect_nothing(COMMIT_S)
    cluster.kill(cluster.first)
    client = await cluster.connect(cluster.second, keep=True)
    if resumed_with is PublishPacket:
        packet = await client.expect(PublishPacket)
        assert (packet.payload, packet.dup) == (b"x", bool(steps or is_committed))
        ids.add(packet.packet_id)
        await client.send(AckPacket(PUBREC, packet.packet_id))
    if resumed_with is not None:
        ids.add(packet_id := (await client.expect(PUBREL)).packet_id)
        await client.send(AckPacket(PUBCOMP, packet_id))
    await client.expect_nothing(1)
    assert len(ids) == 1 and not cluster.leader.service.mqtt.session("", "c").outbound


@pytest.mark.parametrize("how", ["trimmed", "purged"])
async def test_3_pubrel_frees_the_id_of_a_message_that_is_gone(cluster, autojump_clock, how):
    client = await subscriber(cluster, cluster.first, qos=2)
    await cluster.publish(run(b"x"))
    packet_id = (await client.expect(PublishPacket)).packet_id
    cluster.kill(cluster.first)
    await (trim(cluster) if how == "trimmed" else cluster.leader.service.admin.topic_purge("t", 1))
    client = await cluster.connect(cluster.second, keep=True)
    assert await client.receive() == AckPacket(PUBREL, packet_id)


# ------------------------------------------------------------------------------------------------------------------- 4
async def test_4_the_node_dies_with_a_full_window_that_is_acknowledged_out_of_order(cluster, autojump_clock):
    client = await subscriber(cluster, cluster.first, receive_maximum=4)
    await cluster.publish(run(b"1", b"2", b"3", b"4", b"5", b"6"))
    sent = await client.messages(4, ack=False)
    await client.send(AckPacket(PUBACK, sent[2].packet_id), AckPacket(PUBACK, sent[0].packet_id))
    sent += await client.messages(2, ack=False)
    await trio.sleep(2)
    cluster.kill(cluster.first)
    client = await cluster.connect(cluster.second, keep=True)
    again = await client.messages(4)
    assert [(one.payload, one.packet_id, one.dup) for one in again] == [
        (one.payload, one.packet_id, True) for one in (sent[1], *sent[3:])
    ]
    await client.expect_nothing()


async def test_4_two_seqs_share_a_packet_id_when_the_node_dies(cluster, autojump_clock):
    client = await subscriber(cluster, cluster.first)
    await cluster.publish(run(b"first"), run(*[b""] * (SEQ_IDS - 1), topic="other"), run(b"second"))
    for node in (cluster.first, cluster.second):
        if node is cluster.second:
            cluster.kill(cluster.first)
            client = await cluster.connect(node, keep=True)
        first = await client.expect(PublishPacket)
        await client.expect_nothing(1)
    await client.send(AckPacket(PUBACK, first.packet_id))
    second = await client.expect(PublishPacket)
    assert (first.payload, second.payload, second.packet_id) == (b"first", b"second", first.packet_id)


# ------------------------------------------------------------------------------------------------------------------- 5
@pytest.mark.parametrize("away_s", [1, 7], ids=["briefly", "until its incarnation has ended"])
async def test_5_a_node_comes_back_with_updates_of_a_client_that_has_moved(cluster, autojump_clock, away_s):
    old = await subscriber(cluster, cluster.first)
    await cluster.publish(run(b"x"))
    delivery = await old.expect(PublishPacket)
    cluster.logs.isolate(cluster.first)
    await old.send(AckPacket(PUBACK, delivery.packet_id), PublishPacket("lamp", b"old", 1, 1, retain=True))
    new = await cluster.connect(cluster.second, keep=True)
    await new.expect(PublishPacket)
    await new.publish("lamp", b"new", retain=True)
    await trio.sleep(away_s)
    cluster.heal()
    assert await old.closed_with() in (ReasonCode.SESSION_TAKEN_OVER, ReasonCode.USE_ANOTHER_SERVER)
    await trio.sleep(3)
    assert await cluster.stored("lamp") == await cluster.stored("$table.mqtt.retained") == [b"new"]
    assert cluster.leader.service.mqtt.session("", "c").position == 0


# ------------------------------------------------------------------------------------------------------------------- 6
async def test_6_a_connect_that_is_repeated_to_a_new_leader_takes_nothing_back(cluster, autojump_clock):
    await cluster.connect(cluster.first, "other")
    cluster.logs.drops = lambda sender, receiver, message: receiver is cluster.first and getattr(message, "entries", ())
    first = cluster.dial(cluster.first)
    await first.send(ConnectPacket("c"))
    await trio.sleep(COMMIT_S)
    second = await subscriber(cluster, cluster.second)
    cluster.leader.kill()
    await cluster.logs.until(lambda: cluster.second.leads)
    await trio.sleep(0.3)
    cluster.heal()
    while await first.receive() is not None:
        pass
    await cluster.publish(run(b"x"))
    assert await second.payloads(1) == [b"x"]


async def test_6_a_node_that_lags_answers_connect_when_it_has_caught_up(cluster, autojump_clock):
    await cluster.publish(rows({"lamp": b"old"}))
    await cluster.logs.settled()
    cluster.deafen(cluster.first)
    await (await subscriber(cluster, cluster.second)).disconnect()
    await cluster.publish(rows({"lamp": b"new"}), run(b"x"))
    client = cluster.dial(cluster.first)
    await client.send(ConnectPacket("c", clean_start=False, properties=properties(session_expiry=60)))
    await client.expect_nothing(0.5)
    cluster.heal()
    assert (await client.expect(ConnackPacket)).session_present and await client.payloads(1) == [b"x"]
    await client.subscribe("lamp")
    assert await client.payloads(1) == [b"new"]


async def test_6_two_users_with_one_client_id_have_two_sessions(cluster, autojump_clock):
    private, public = new_key()
    await cluster.keys.key_set("app", public=public, subscribe=["user.{sub}"])
    await cluster.logs.settled()
    clients = {}
    for user, node in (("anna", cluster.first), ("bert", cluster.second)):
        token = sign(private, key="app", cluster=CLUSTER, user=user, life_s=3_600)
        clients[user] = await subscriber(cluster, node, filter=f"user/{user}", token=token)
        assert not clients[user].connack.session_present
    await cluster.publish(run(b"anna", topic="user.anna"), run(b"bert", topic="user.bert"))
    assert [await client.payloads(1) for client in clients.values()] == [[b"anna"], [b"bert"]]


# ------------------------------------------------------------------------------------------------------------------- 7
async def test_7_a_client_that_resumes_and_subscribes_again_keeps_its_backlog(cluster, autojump_clock):
    await subscriber(cluster, cluster.first)
    cluster.kill(cluster.first)
    await cluster.publish(run(b"1", b"2", b"3"))
    client = await cluster.connect(cluster.second, keep=True, receive_maximum=1)
    first = await client.expect(PublishPacket)
    await client.subscribe("t")
    await client.send(AckPacket(PUBACK, first.packet_id))
    assert [first.payload, *await client.payloads(2)] == [b"1", b"2", b"3"]


async def test_7_the_node_dies_just_after_subscribe_and_unsubscribe_are_committed(cluster, autojump_clock):
    client = await subscriber(cluster, cluster.first, filter="old")
    await cluster.publish(run(b"begun", topic="old"), run(b"before SUBSCRIBE"))
    await client.expect(PublishPacket)
    await client.send(UnsubscribePacket(1, ("old",)))
    await client.expect(SubackPacket)
    cluster.deafen(cluster.first)
    await client.send(SubscribePacket(2, (FilterRequest("t", 1),)))
    await client.expect_nothing(COMMIT_S)
    cluster.kill(cluster.first)
    await cluster.publish(run(b"after UNSUBSCRIBE", topic="old"), run(b"new"))
    client = await cluster.connect(cluster.second, keep=True)
    assert await client.payloads(2) == [b"begun", b"new"]
    await client.expect_nothing(1)


# ------------------------------------------------------------------------------------------------------------------- 8
async def test_8_the_node_dies_halfway_through_the_retained_messages_while_they_change(cluster, autojump_clock):
    wanted = {f"lamp/{n:05}": b"old" for n in range(10_000)}
    await cluster.publish(rows({topic.replace("/", "."): value for topic, value in wanted.items()}))
    client, got = await subscriber(cluster, cluster.first, filter="lamp/#"), {}

    async def receive(count):
        for _ in range(count // 50):
            some = await client.messages(50, ack=False)
            got.update((one.topic, one.payload) for one in some)
            await client.send(*(AckPacket(PUBACK, one.packet_id) for one in some))

    await receive(5_000)
    writer = await cluster.connect(cluster.second, "writer")
    changes = {"lamp/00001": b"new", "lamp/09000": b"new", "lamp/09001": b""}
    for topic, value in changes.items():
        await writer.publish(topic, value, retain=True)
    cluster.kill(cluster.first)
    client = await cluster.connect(cluster.second, keep=True)
    await receive(4_950)
    while got.get("lamp/09001") != b"":
        got.update((one.topic, one.payload) for one in await client.messages(1))
    await client.expect_nothing(1)
    assert got == wanted | changes


async def test_8_retained_messages_and_sessions_survive_a_trim_and_a_snapshot(cluster, autojump_clock, monkeypatch):
    monkeypatch.setattr(trimmer, "UNLIMITED_EXCESS_BYTES_MAX", 0)
    cluster.kill(cluster.first)
    client = await cluster.connect(cluster.second, keep=True)
    for topic, value in (("lamp/a", b"on"), ("lamp/b", b"on"), ("lamp/b", b"")):
        await client.publish(topic, value, retain=True)
    await trim(cluster)
    await cluster.restart(cluster.first)
    client = await subscriber(cluster, cluster.first, filter="lamp/#")
    assert cluster.first.store.bounds()[0] > 1 and client.connack.session_present
    assert [(one.topic, one.payload) for one in await client.messages(1)] == [("lamp/a", b"on")]
    await client.expect_nothing(1)


# ------------------------------------------------------------------------------------------------------------------- 9
@pytest.mark.parametrize("fault", ["dies", "restarts at once", "is cut off"])
async def test_9_a_will_comes_once_after_the_last_message_of_its_client(cluster, autojump_clock, fault):
    client = await cluster.connect(cluster.first, "a", will=will("a"))
    living = await cluster.connect(cluster.second, "b", will=will("b"))
    cluster.deafen(cluster.first)
    await client.send(PublishPacket("t", b"last", 1, 1))
    await trio.sleep(COMMIT_S)
    if fault == "is cut off":
        cluster.logs.isolate(cluster.first)
    else:
        cluster.kill(cluster.first)
    if fault == "restarts at once":
        await cluster.restart(cluster.first)
    await trio.sleep(7)
    cluster.heal()
    await trio.sleep(3)
    assert await cluster.stored() == [b"last", b"will of a"] and await living.publish("t") == 0


@pytest.mark.parametrize("lost", [Append, Appended], ids=["unsent", "uncommitted"])
async def test_9_the_leader_dies_while_it_publishes_wills(cluster, autojump_clock, lost):
    def has_wills(entry):
        commands = parse_entry(entry.command).commands
        return any(kind == KIND_MQTT_DUTY and decode_duty(header)[0] == "will" for kind, header, _ in commands)

    def drops(sender, receiver, message):
        proposed.extend(filter(has_wills, getattr(message, "entries", ())))
        return proposed and isinstance(message, lost)

    clients, proposed = [await cluster.connect(cluster.first, name, will=will(name)) for name in "abc"], []
    await cluster.connect(cluster.second, "living", will=will("living"))
    cluster.logs.drops = drops
    for client in clients:
        await client.stream.aclose()
    await cluster.logs.until(lambda: proposed)
    await trio.sleep(COMMIT_S)
    cluster.kill(cluster.leader)
    await trio.sleep(8)
    assert sorted(await cluster.stored()) == [b"will of a", b"will of b", b"will of c"]


async def test_9_all_nodes_lose_power(cluster, autojump_clock):
    nodes = cluster.logs.alive
    for node in nodes:
        await (await cluster.connect(node, node.name, will=will(node.name))).publish("t", b"last")
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    await trio.sleep(8)
    stored = await cluster.stored()
    assert stored[:3] == [b"last"] * 3 and sorted(stored[3:]) == [b"will of n1", b"will of n2", b"will of n3"]


# ------------------------------------------------------------------------------------------------------------------ 10
async def test_10_a_client_returns_just_as_its_will_delay_and_its_session_end(cluster, autojump_clock):
    async def leave_and_return(name, away_s):
        client = await cluster.connect(cluster.first, name, keep=True, session_expiry=2, will=will(name, will_delay=2))
        await client.stream.aclose()
        await trio.sleep(away_s)
        is_present[name] = (await cluster.connect(cluster.second, name, keep=True)).connack.session_present

    is_present = {}
    async with trio.open_nursery() as nursery:
        for number in range(16):
            nursery.start_soon(leave_and_return, str(number), 1.95 + number * 0.025)
    await trio.sleep(3)
    expired = sorted(f"will of {name}".encode() for name, was in is_present.items() if not was)
    assert sorted(await cluster.stored()) == expired and is_present["0"] and not is_present["15"]
    first, *others = (node.service.mqtt.sessions.table.by_epoch for node in cluster.logs.alive)
    assert others == [first, first]


async def test_10_disconnect_comes_during_an_election(cluster, autojump_clock):
    client = await cluster.connect(cluster.first, will=will("c"))
    cluster.kill(cluster.leader)
    await client.disconnect()
    await trio.sleep(8)
    assert await cluster.stored() == [] and not len(cluster.leader.service.mqtt.sessions)


# ------------------------------------------------------------------------------------------------------------------ 11
async def test_11_clocks_jump_by_weeks_and_retention_passes_an_offline_session(cluster, autojump_clock):
    await (await subscriber(cluster, cluster.first)).disconnect()
    await trio.sleep(1)
    cluster.logs.wall_offset_s += 6 * WEEK_S
    await cluster.publish(run(b"1", b"2"))
    await trim(cluster)
    await cluster.leader.service.admin.log_set(messages=None)
    await cluster.publish(run(b"3"))
    (row,) = (await MqttAdmin(cluster.leader.service, log_patterns).mqtt_sessions())["rows"]
    client = await cluster.connect(cluster.second, keep=True)
    gone = f"1-{cluster.second.service.reader.first_seq - 1}"
    assert row["behind_retention"] and client.connack.session_present
    assert client.connack.properties[Property.USER_PROPERTY] == [("mqtt-gap", gone)]
    assert await client.payloads(1) == [b"3"]


# ------------------------------------------------------------------------------------------------------------------ 12
@pytest.mark.parametrize("dies", ["member", "node", "leader"])
async def test_12_every_message_of_a_shared_subscription_reaches_some_member(cluster, autojump_clock, dies):
    slow = await subscriber(cluster, cluster.first, name="slow", filter="$share/g/t")
    wanted = {b"%d" % n for n in range(10)}
    await cluster.publish(run(*sorted(wanted)))
    await slow.messages(10, ack=False)
    other = await subscriber(cluster, cluster.second, name="other", filter="$share/g/t")
    if dies != "member":
        cluster.kill(cluster.first if dies == "node" else cluster.leader)
    if dies != "node":
        await slow.stream.aclose()
    await cluster.logs.settled()
    await cluster.publish(run(b"later"))
    wanted.add(b"later")
    while wanted:
        wanted.difference_update(await other.payloads(1))


@pytest.mark.parametrize("window", [1, 20])
@pytest.mark.parametrize("node", ["first", "second"])
async def test_12_a_member_that_hangs_loses_its_messages_to_another(cluster, autojump_clock, node, window):
    hung = await subscriber(cluster, cluster.first, name="hung", filter="$share/g/t", receive_maximum=window)
    (group,) = cluster.leader.service.reader.group_table
    await cluster.ask("group_set", group=group, ack_timeout_s=3, backoff_ms=[0])  # backoff runs on the wall clock
    await cluster.publish(run(b"1", b"2", b"3"))
    held = await hung.messages(min(3, window), ack=False)
    other = await subscriber(cluster, getattr(cluster, node), name="other", filter="$share/g/t")
    assert sorted([(await other.payloads(1))[0] for _ in range(3)]) == [b"1", b"2", b"3"]
    await other.disconnect()
    await hung.send(*[AckPacket(PUBACK, one.packet_id) for one in held])
    await cluster.publish(run(b"4"))
    assert await hung.payloads(1) == [b"4"]


@pytest.mark.parametrize("count", [4, 600])
async def test_12_no_message_waits_at_a_node_while_a_member_at_another_has_room(cluster, autojump_clock, count):
    busy = await subscriber(cluster, cluster.first, name="busy", filter="$share/g/t", receive_maximum=1)
    other = await subscriber(cluster, cluster.second, name="other", filter="$share/g/t", receive_maximum=count)
    await trio.sleep(4)  # the new group waits for the claims of earlier members
    await cluster.publish(run(*[b"%d" % number for number in range(count)]))
    await busy.messages(1, ack=False)
    with trio.fail_after(0.5):
        assert len(await other.messages(count - 1)) == count - 1


async def test_12_the_messages_at_a_frozen_node_move_when_the_log_ends_its_connections(cluster, autojump_clock):
    frozen = await subscriber(cluster, cluster.first, name="frozen", filter="$share/g/t")
    await cluster.publish(run(b"1", b"2", b"3"))
    await frozen.messages(3, ack=False)
    await trio.sleep(1)  # its worker reports that it has begun them
    cluster.freeze(cluster.first)
    other = await subscriber(cluster, cluster.second, name="other", filter="$share/g/t")
    await other.expect_nothing(4)
    await cluster.logs.until(lambda: cluster.leader.service.mqtt.sessions.online == 1)
    with trio.fail_after(0.5):
        assert await other.payloads(3) == [b"1", b"2", b"3"]


async def test_12_the_group_of_a_shared_subscription_can_not_be_removed_under_it(cluster, autojump_clock):
    client = await subscriber(cluster, cluster.first, filter="$share/g/t")
    with pytest.raises(BadRequest, match="MQTT shared subscription"):
        await cluster.ask("group_remove", group=next(iter(cluster.leader.service.reader.group_table)))
    await cluster.publish(run(b"x"))
    assert await client.payloads(1) == [b"x"]


# ------------------------------------------------------------------------------------------------------------------ 13
async def test_13_rights_end_while_the_client_is_offline(cluster, autojump_clock):
    private, public = new_key()
    await cluster.keys.key_set("app", public=public, subscribe=["t", "secret"])
    await cluster.logs.settled()
    token = sign(private, key="app", cluster=CLUSTER, user="anna", life_s=3_600)
    client = await cluster.connect(cluster.first, keep=True, token=token)
    await client.subscribe("t", "secret")
    cluster.kill(cluster.first)
    await cluster.publish(run(b"forbidden", topic="secret"), run(b"allowed"))
    await cluster.keys.key_set("app", subscribe=["t"])
    await cluster.logs.settled()
    client = await cluster.connect(cluster.second, keep=True, token=token)
    assert await client.payloads(1) == [b"allowed"]
    await client.disconnect()
    await cluster.keys.key_revoke("app", user="anna")
    await cluster.logs.settled()
    client = await cluster.connect(cluster.second, keep=True, token=token)
    assert client.connack.reason == ReasonCode.BAD_USER_NAME_OR_PASSWORD and await client.receive() is None


@pytest.mark.parametrize("version", [V311, V5])
@pytest.mark.parametrize("full", ["disk", "tables"])
async def test_13_a_full_log_sends_no_false_puback(cluster, autojump_clock, monkeypatch, full, version):
    client = await cluster.connect(cluster.first, version=version)
    cluster.leader.has_space = full != "disk"
    await cluster.publish(run(b"the write that notices"))
    if full == "tables":
        monkeypatch.setattr(table_limits, "TABLES_BYTES_MAX", 0)
    await client.send(PublishPacket("t", b"x", 1, 1, retain=True))
    answer = await client.receive()
    assert answer is None if version == V311 else answer.reason == ReasonCode.QUOTA_EXCEEDED
    assert await cluster.stored() == [b"the write that notices"]


async def test_13_a_client_that_never_reads_holds_little_and_loses_nothing(cluster, autojump_clock):
    stuck = await cluster.dial(cluster.first, pair=trio.testing.lockstep_stream_pair).connect(keep=True)
    await stuck.subscribe("t")
    for number in range(40):
        await cluster.publish(run(bytes([number]) * 100_000))
    await trio.sleep(1)
    (served,) = cluster.servers[cluster.first].clients
    assert served.connection.outbound.main.scanned < 10
    client = await cluster.connect(cluster.second, keep=True)
    assert [one[0] for one in await client.payloads(40)] == list(range(40))
