"""MQTT packets to bytes and back: the specification's layouts, seeded random packets, and damaged ones."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from mqtt_fuzz import fuzz_once
from support.mqtt_packets import random_packet
from support.samples import sample_size

from lanyinglog.mqtt.protocol.codec import PacketDecoder, encode_ack, encode_packet
from lanyinglog.mqtt.protocol.fields import read_varint, varint
from lanyinglog.mqtt.protocol.packets import (
    V5,
    V31,
    V311,
    AckPacket,
    ConnackPacket,
    ConnectPacket,
    DisconnectPacket,
    FilterRequest,
    PacketError,
    PacketType,
    PingPacket,
    Property,
    PublishPacket,
    ReasonCode,
    SubackPacket,
    SubscribePacket,
    UnsubscribePacket,
)

MALFORMED, PROTOCOL = ReasonCode.MALFORMED_PACKET, ReasonCode.PROTOCOL_ERROR


def decoder_for(packet, version):
    return PacketDecoder(None if isinstance(packet, ConnectPacket) else version)


def read(decoder, *pieces):
    packets = []
    for piece in pieces:
        decoder.feed(piece)
        packets += iter(decoder.next_packet, None)
    return packets


def check_every_way_of_feeding(packet, version, encoded):
    assert read(decoder_for(packet, version), encoded) == [packet]
    decoder = decoder_for(packet, version)
    assert read(decoder, *(encoded[at : at + 1] for at in range(len(encoded) - 1))) == []
    assert read(decoder, encoded[-1:]) == [packet] and decoder.buffered_bytes == 0
    decoder = decoder_for(packet, version)
    decoder.feed(encoded + b"\0junk")
    assert decoder.next_packet() == packet and decoder.buffered_bytes == 5
    with pytest.raises(PacketError):
        decoder.next_packet()


@pytest.mark.parametrize(
    ("version", "packet", "encoded"),
    [
        (V311, ConnectPacket("c", V311, True, 10), "10 0d 0004 4d515454 04 02 000a 0001 63"),
        (
            V5,
            ConnectPacket("", V5, False, 10, "u", b"p", PublishPacket("w", b"x", 1), {Property.SESSION_EXPIRY: 10}),
            "10 1f 0004 4d515454 05 cc 000a 05 11 0000000a 0000 00 0001 77 0001 78 0001 75 0001 70",
        ),
        (V311, ConnackPacket(ReasonCode.SERVER_UNAVAILABLE), "20 02 00 03"),
        (V5, ConnackPacket(0, True, {Property.RECEIVE_MAXIMUM: 256}), "20 06 01 00 03 21 0100"),
        (V311, PublishPacket("a/b", b"!", 1, 10), "32 08 0003 612f62 000a 21"),
        (V5, PublishPacket("a/b", b"", 2, 10, True, True), "3d 08 0003 612f62 000a 00"),
        (V5, PublishPacket("A\U0002a6d4"), "30 08 0005 41f0aa9b94 00"),
        (V5, PublishPacket("\ufeff"), "30 06 0003 efbbbf 00"),
        (V5, AckPacket(PacketType.PUBREL, 258), "62 02 0102"),
        (V5, AckPacket(PacketType.PUBACK, 1, 0x87), "40 03 0001 87"),
        (V5, SubscribePacket(10, (FilterRequest("a/b", 1, True, True, 2),)), "82 09 000a 00 0003 612f62 2d"),
        (V311, SubackPacket(PacketType.SUBACK, 10, (2, 0x80)), "90 04 000a 02 80"),
        (V311, UnsubscribePacket(10, ("a", "b")), "a2 08 000a 0001 61 0001 62"),
        (V5, SubackPacket(PacketType.UNSUBACK, 10, (0x11,)), "b0 04 000a 00 11"),
        (V311, PingPacket(), "c0 00"),
        (V31, ConnectPacket("c", V31, True, 10, try_private=True), "10 0f 0006 4d5149736470 83 02 000a 0001 63"),
        (V5, DisconnectPacket(), "e0 00"),
        (V5, DisconnectPacket(0x8E, {Property.REASON_STRING: "x"}), "e0 06 8e 04 1f 0001 78"),
    ],
)
def test_a_packet_has_the_layout_of_the_specification(version, packet, encoded):
    assert encode_packet(packet, version) == bytes.fromhex(encoded)
    check_every_way_of_feeding(packet, version, bytes.fromhex(encoded))


@pytest.mark.parametrize("version", [V311, V5])
def test_random_packets_survive_every_way_of_feeding(version):
    for seed in range(sample_size(300)):
        packet = random_packet(random.Random(seed), version)
        check_every_way_of_feeding(packet, version, encode_packet(packet, version))


@pytest.mark.parametrize("version", [V311, V5])
def test_a_stream_gives_the_same_packets_wherever_it_is_cut(version):
    for seed in range(sample_size(30)):
        rng = random.Random(seed)
        packets = [one for _ in range(20) if not isinstance(one := random_packet(rng, version), ConnectPacket)]
        stream = b"".join(encode_packet(one, version) for one in packets)
        cuts = [0, *sorted(rng.sample(range(len(stream)), 12)), len(stream)]
        assert read(PacketDecoder(version), *map(stream.__getitem__, map(slice, cuts, cuts[1:]))) == packets, seed


@pytest.mark.parametrize("version", [V311, V5])
def test_damaged_bytes_are_refused_or_are_packets_that_can_be_encoded_again(version):
    outcomes = Counter(fuzz_once(seed, version) for seed in range(sample_size(2_000)))
    assert outcomes["refused"] > 200 and outcomes["accepted"] > 200


@pytest.mark.parametrize(
    ("version", "encoded", "reason", "words"),
    [
        (None, "c0 00", PROTOCOL, "first packet"),
        (None, "10 06 0002 686a 04 02", MALFORMED, "name"),
        (None, "10 07 0004 4d515454 06", ReasonCode.UNSUPPORTED_PROTOCOL_VERSION, "3.1.1 and 5"),
        (None, "10 09 0006 4d5149736470 04", ReasonCode.UNSUPPORTED_PROTOCOL_VERSION, "3.1.1 and 5"),
        (None, "10 0c 0004 4d515454 04 03 0000 0000", MALFORMED, "flags"),
        (None, "10 0c 0004 4d515454 04 22 0000 0000", MALFORMED, "flags"),
        (None, "10 0e 0004 4d515454 04 42 0000 0000 0000", MALFORMED, "user name"),
        (None, "10 10 0004 4d515454 05 02 0000 03 21 0000 0000", PROTOCOL, "RECEIVE_MAXIMUM can't be 0"),
        (V5, "10 00", PROTOCOL, "only one CONNECT"),
        (V5, "00 00", MALFORMED, "reserved"),
        (V311, "f0 00", MALFORMED, "reserved"),
        (V5, "60 02 0001", MALFORMED, "wrong flags"),
        (V5, "30 ffffffff", MALFORMED, "more than 4 bytes"),
        (V5, "c0 8000", MALFORMED, "shortest"),
        (V5, "c0 01 00", MALFORMED, "after its last field"),
        (V311, "40 03 0001 00", MALFORMED, "after its last field"),
        (V5, "36 00", MALFORMED, "QoS 3"),
        (V5, "38 04 0001 61 00", MALFORMED, "DUP"),
        (V5, "30 03 0005 61", MALFORMED, "middle of a field"),
        (V5, "30 06 0003 eda080 00", MALFORMED, "UTF-8"),
        (V5, "30 04 0001 00 00", MALFORMED, "U+0000"),
        (V5, "32 06 0001 61 0000 00", PROTOCOL, "identifier is 0"),
        (V5, "30 09 0001 61 05 11 00000001", MALFORMED, "0x11 is not allowed"),
        (V5, "30 08 0001 61 04 0101 0101", PROTOCOL, "repeated"),
        (V5, "30 06 0001 61 02 0102", PROTOCOL, "can't be 2"),
        (V5, "82 03 0001 00", PROTOCOL, "no filter"),
        (V5, "82 07 0001 00 0001 61 40", MALFORMED, "reserved bits"),
        (V311, "82 06 0001 0001 61 04", MALFORMED, "reserved bits"),
        (V5, "82 07 0001 00 0001 61 30", PROTOCOL, "retain handling"),
        (V5, "82 0b 0001 04 0b01 0b02 0001 61 00", PROTOCOL, "several"),
    ],
)
def test_an_invalid_packet_gets_its_reason_code(version, encoded, reason, words):
    with pytest.raises(PacketError) as refused:
        read(PacketDecoder(version), bytes.fromhex(encoded))
    assert refused.value.reason is reason and words in refused.value.message


def test_an_oversized_packet_is_refused_by_its_header():
    encoded = encode_packet(PublishPacket("a", bytes(200)), V5)
    assert len(read(PacketDecoder(V5, bytes_max=len(encoded)), encoded)) == 1
    with pytest.raises(PacketError) as refused:
        read(PacketDecoder(V5, bytes_max=len(encoded) - 1), encoded[:3])
    assert refused.value.reason is ReasonCode.PACKET_TOO_LARGE


@pytest.mark.parametrize(
    "packet",
    [
        PublishPacket("a", properties={Property.USER_PROPERTY: [("", "")] * 1_025}),
        UnsubscribePacket(1, ("a",) * 10_001),
    ],
    ids=["properties", "filters"],
)
def test_the_number_of_fields_is_limited(packet):
    with pytest.raises(PacketError, match=r"at most (1024|10000)"):
        read(PacketDecoder(V5), encode_packet(packet, V5))


@pytest.mark.parametrize(("value", "size"), [(0, 1), (127, 1), (128, 2), (16_383, 2), (16_384, 3), (268_435_455, 4)])
def test_variable_byte_integers_at_their_bounds(value, size):
    assert read_varint(varint(value), 0) == (value, size)


def test_version_311_gets_only_the_codes_that_it_has():
    def last_byte(packet):
        return encode_packet(packet, V311)[-1]

    assert last_byte(ConnackPacket(ReasonCode.QUOTA_EXCEEDED)) == 3
    assert last_byte(ConnackPacket(ReasonCode.TOPIC_NAME_INVALID)) == 5
    assert last_byte(SubackPacket(PacketType.SUBACK, 1, (ReasonCode.NOT_AUTHORIZED,))) == 0x80
    assert encode_packet(AckPacket(PacketType.PUBCOMP, 7, 0x92), V311) == encode_ack(PacketType.PUBCOMP, 7)
