"""Deleted messages over MQTT, in virtual time: what a slow client gets, and the copies of those of another log."""

from unittest import mock

import pytest
import trio
from support.mqtt.several_logs import logs as logs

from lanyinglog.format.deletions import MessageRef
from lanyinglog.format.mqtt_sessions import RETAINED_TABLE
from lanyinglog.groups.copies.mqtt_copies import MqttCopies, originals_among
from lanyinglog.groups.copies.writer import DeletionWriter
from lanyinglog.log.conditions.reads import read_for_conditions
from lanyinglog.mqtt.protocol.packets import AckPacket, PacketType, PublishPacket

pytestmark = pytest.mark.trio


async def delete_copies(logs, service, topic, seq):
    """Does what the sweeper of ``service`` does, and returns the number of messages that it asks ``main`` about."""
    main = logs.node.service
    with mock.patch.object(service.reader, "name", main.reader.routes.log_of(topic)):  # a stand-in is called main
        originals = await originals_among(service.reader, [MessageRef(topic, seq)])
    async with trio.open_nursery() as tasks:
        tasks.start_soon(read_for_conditions, logs.node.log.driver, main.reader)
        for original in originals:
            await MqttCopies(main, DeletionWriter(main.proposer)).delete_copies_of(original)
        tasks.cancel_scope.cancel()
    return len(originals)


async def one_by_one(client, first, count):
    """Acknowledges ``first``, and returns the payloads of the next ``count`` messages."""
    await client.send(AckPacket(PacketType.PUBACK, first.packet_id))
    payloads = [(await client.messages(1))[0].payload for _ in range(count)]
    await client.expect_nothing()
    return payloads


@pytest.mark.parametrize("is_live", [False, True], ids=["catching up", "live"])
@pytest.mark.parametrize("topic", ["m.x", "a.x"], ids=["main", "another log"])
async def test_a_slow_client_gets_no_message_that_was_deleted_while_it_waited(logs, autojump_clock, topic, is_live):
    log, service = (logs, logs.logs["a"].service) if topic == "a.x" else (logs.node, logs.node.service)
    client = await logs.node.connect(keep=True, receive_maximum=1)
    await client.subscribe(topic.replace(".", "/"))
    if not is_live:
        await client.disconnect()
    await log.publish(topic, b"1", b"2", b"3", b"4")
    if not is_live:
        client = await logs.node.connect(keep=True, receive_maximum=1)
    (first,) = await client.messages(1, ack=False)
    await DeletionWriter(service.proposer).delete([MessageRef(topic, service.reader.last_seq - 1)])
    assert await one_by_one(client, first, 2) == [b"2", b"4"]


async def test_a_slow_client_gets_no_retained_message_that_was_deleted_while_it_waited(logs, autojump_clock):
    writer, service = await logs.node.connect("w"), logs.node.service
    for name in "123":
        await writer.publish(f"m/{name}", name.encode(), retain=True)
    client = await logs.node.connect(receive_maximum=1)
    await client.subscribe("m/+")
    (first,) = await client.messages(1, ack=False)
    await delete_copies(logs, service, "m.2", service.reader.last_seq - 3)
    assert await one_by_one(client, first, 1) == [b"3"]


@pytest.mark.parametrize("together", [False, True])
async def test_equal_messages_of_another_log_each_take_their_own_copies(logs, autojump_clock, together):
    writer, main, other = await logs.node.connect("w"), logs.node.service.reader, logs.logs["a"].service
    packets = [PublishPacket("a/x", b"online", 1, number, True) for number in (1, 2)]
    for some in [packets] if together else [packets[:1], packets[1:]]:
        await writer.send(*some)
        for _ in some:
            await writer.receive()
    await trio.sleep(1)

    await delete_copies(logs, other, "a.x", 1)
    assert len(main.purged.deleted) == 2
    assert len((await main.tables.get(RETAINED_TABLE, [b"a.x"])).rows) == 1
    await delete_copies(logs, other, "a.x", 2)
    assert list(main.purged.deleted) == [1, 2, 3, 4]
    assert not (await main.tables.get(RETAINED_TABLE, [b"a.x"])).rows


async def test_main_is_asked_only_about_messages_that_have_passed_through_its_outbox(logs, autojump_clock):
    writer, other = await logs.node.connect("w"), logs.logs["a"].service
    await writer.publish("a/x", b"direct")
    await writer.send(PublishPacket("a/x", b"through the outbox", 2, 7))
    await trio.sleep(1)
    assert await delete_copies(logs, other, "a.x", 1) == 0
    assert await delete_copies(logs, other, "a.x", 2) == 1
    assert list(logs.node.service.reader.purged.deleted) == [1]
