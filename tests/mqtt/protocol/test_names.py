"""Topic names, filters and properties between MQTT and the log."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest
from support.mqtt_packets import random_packet, random_text
from support.samples import sample_size

from lanyinglog.format.topics import check_filter, check_topic, matcher, topic_token
from lanyinglog.mqtt.protocol.codec import PacketDecoder, encode_packet
from lanyinglog.mqtt.protocol.fields import DISALLOWED
from lanyinglog.mqtt.protocol.headers import expiry_s_of, key_and_headers, properties_of, qos_of
from lanyinglog.mqtt.protocol.names import LogFilter, group_name, is_hidden, log_filter, log_topic, mqtt_topic, name_for
from lanyinglog.mqtt.protocol.packets import V5, PacketError, PacketType, Property, PublishPacket, ReasonCode


@pytest.mark.parametrize(
    ("name", "topic"),
    [
        ("a/b", "a.b"),
        ("温度/aa:bb", "温度.aa:bb"),
        ("v1.2/a b", "v1~2E2.a~20b"),
        ("a/*", "a.~2A"),
        ("/a", "~00.a"),
        ("a//b", "a.~00.b"),
        ("/", "~00.~00"),
        ("a~2Fb", "a/b"),
        ("c~2B", "c+"),
        ("a~b~41", "a~b~41"),
        ("a~EF~BF~BF", "a~EF~BF~BF"),
        ("a\u2028\x85", "a~E2~80~A8~C2~85"),
        ("$dead/billing", "$dead.billing"),
        (f"user/{topic_token('anna.b')}", "user.anna%2Eb"),
        ("x" * 255, "x" * 255),
    ],
)
def test_a_name_translates_both_ways(name, topic):
    assert (log_topic(name), mqtt_topic(topic)) == (topic, name)


@pytest.mark.parametrize("name", ["", "a/+", "a#", "a~2Eb", "~00", "x" * 256, "." * 86, "x" * 60_000])
def test_a_topic_without_its_own_name_in_the_log_is_refused(name):
    with pytest.raises(PacketError) as refused:
        log_topic(name)
    assert refused.value.reason is ReasonCode.TOPIC_NAME_INVALID


@pytest.mark.parametrize("topic", ["a~2Fb", "~00"])
def test_some_topics_of_the_log_have_no_mqtt_name(topic):
    assert mqtt_topic(topic) is None


@pytest.mark.parametrize("name", ["devices/sn2\r", "a.b\n/\x85 ", "a~2F\t", "~\x7f"])
def test_a_topic_can_be_published_to_as_it_was_delivered(name):
    assert name_for(name, ["#"]) != name
    assert log_topic(name_for(name, ["#"])) == log_topic(name)


def test_every_character_that_the_log_forbids_is_escaped():
    for start in range(1, 0x3100, 16):
        name = "".join(chr(one) for one in range(start, start + 16) if chr(one) not in "+#")
        assert mqtt_topic(check_topic(log_topic(name))) == name


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("+", LogFilter("*")),
        ("#", LogFilter(">")),
        ("a/#", LogFilter("a.>", "a")),
        ("/+/#", LogFilter("~00.*.>", "~00.*")),
        ("*/>", LogFilter("~2A.~3E")),
        ("$share/v1.2/a/+", LogFilter("a.*", None, "v1~2E2")),
    ],
)
def test_a_filter_translates(name, expected):
    assert log_filter(name) == expected


@pytest.mark.parametrize("name", ["", "#/a", "a+", "a/b#", "$share/a", "$share//a", "$share/+/a", "x" * 254 + "/#"])
def test_an_invalid_filter_is_refused(name):
    with pytest.raises(PacketError) as refused:
        log_filter(name)
    assert refused.value.reason is ReasonCode.TOPIC_FILTER_INVALID


def matches_by_the_specification(levels, pattern):
    if not pattern or not levels:
        return pattern == ["#"] or pattern == levels
    return pattern == ["#"] or (
        pattern[0] in ("+", levels[0]) and matches_by_the_specification(levels[1:], pattern[1:])
    )


def test_translated_filters_match_what_mqtt_filters_match():
    rng, matched = random.Random(1), 0
    for _ in range(sample_size(1_500)):
        levels = rng.choices(["a", "", "b.c", "*", "$dead", "$x"], k=rng.randint(1, 3))
        pattern = [rng.choice([one, one, "+", "a"]) for one in levels[: rng.randint(0, 3)]] + ["#"] * rng.randrange(2)
        if levels != [""] and pattern not in ([], [""]):
            topic, patterns = log_topic("/".join(levels)), log_filter("/".join(pattern)).patterns
            is_dollar = levels[0].startswith("$") and pattern[0] in ("+", "#")
            found = any(matcher([check_filter(one)])(topic) and not is_hidden(topic, one) for one in patterns)
            assert found == (matches_by_the_specification(levels, pattern) and not is_dollar), (levels, pattern)
            matched += found
    assert matched > 200


def test_no_two_names_share_a_topic():
    rng, names = random.Random(2), {}
    for _ in range(sample_size(3_000)):
        name = random_text(rng) + rng.choice(["", "~2E", "~2F", "~00", "~C2~85", "~C2"]) + random_text(rng)
        with suppress(PacketError):
            topic = check_topic(log_topic(name))
            exact = name.replace("~C2~85", "\x85")  # as a subscriber gets it, which is a second spelling
            assert names.setdefault(topic, exact) == exact == mqtt_topic(topic)
    assert len(names) > 500


def test_a_shared_name_with_another_filter_is_another_group():
    assert group_name("g", ("a",)) != group_name("g", ("b",))
    with pytest.raises(PacketError, match="does not begin with"):
        group_name("$g", ("a",))


@pytest.mark.parametrize(
    ("properties", "key", "headers"),
    [
        ({Property.USER_PROPERTY: [("b", "1"), ("a", "2")]}, None, {"b": "1", "a": "2"}),
        ({Property.USER_PROPERTY: [("a", "1"), ("a", "2")]}, None, {"mqtt-user": '[["a","1"],["a","2"]]'}),
        ({Property.USER_PROPERTY: [("mqtt-from", "7")]}, None, {"mqtt-user": '[["mqtt-from","7"]]'}),
        ({Property.USER_PROPERTY: [("mqtt-key", "k"), ("a", "1")]}, b"k", {"a": "1"}),
        ({Property.USER_PROPERTY: [("a", ""), ("mqtt-key", "k")]}, b"k", {"mqtt-user": '[["a",""],["mqtt-key","k"]]'}),
        ({Property.CONTENT_TYPE: "text/plain"}, None, {"content-type": "text/plain"}),
        ({Property.RESPONSE_TOPIC: "re/v1.2"}, None, {"response-topic": "re.v1~2E2"}),
        ({Property.CORRELATION_DATA: b"\xff"}, None, {"correlation-data": "/w=="}),
        ({Property.PAYLOAD_FORMAT: 1}, None, {"mqtt-text": "1"}),
    ],
)
def test_properties_become_headers_and_come_back(properties, key, headers):
    assert key_and_headers(PublishPacket("a", b"x", 2, 1, properties=properties), None) == (key, headers)
    assert properties_of(key, headers, b"x") == properties


def test_random_properties_reach_subscribers_unchanged_unless_they_have_control_characters():
    checked = 0
    for seed in range(sample_size(500)):
        packet = random_packet(random.Random(seed), V5, PacketType.PUBLISH)
        with suppress(PacketError):
            key, headers = key_and_headers(packet, 7)
            sent = dict(packet.properties)
            assert (qos_of(headers), expiry_s_of(headers)) == (packet.qos, sent.pop(Property.MESSAGE_EXPIRY, None))
            own = (Property.TOPIC_ALIAS, Property.SUBSCRIPTION_IDENTIFIER)
            sent = {name: value for name, value in sent.items() if name not in own and value != 0}
            pairs = list(sent.pop(Property.USER_PROPERTY, ()))
            if DISALLOWED.search(content_type := sent.get(Property.CONTENT_TYPE, "")):
                pairs.append(("content-type", content_type))
            pairs = [tuple(text.replace("\x01", "~01") for text in pair) for pair in pairs]
            sent = {name: one for name, one in sent.items() if not (isinstance(one, str) and DISALLOWED.search(one))}
            if Property.RESPONSE_TOPIC in packet.properties.keys() - sent.keys():
                continue  # it becomes a user property, with the escapes of the log
            sent |= {Property.USER_PROPERTY: pairs} if pairs else {}
            assert properties_of(key, headers, packet.payload) == sent, seed
            checked += 1
    assert checked > 200


@pytest.mark.parametrize(
    "headers",
    [
        {"mqtt-user": "[" * 100_000},
        {"mqtt-user": '[["a", 1]]'},
        {"mqtt-user": '[["a", "\\ud800"]]'},
        {"mqtt-user": '[["a", "\\u0000"]]'},
        {"mqtt-text": "1", "mqtt-qos": "9", "mqtt-expiry": "²"},
        {"content-type": "x" * 70_000, "a\0": "b"},
        {"response-topic": "a.*", "correlation-data": "é"},
        {str(number): "" for number in range(4_000)},
    ],
    ids=range(8),
)
def test_no_header_of_another_client_makes_a_packet_malformed(headers):
    properties = properties_of(b"\xff", headers, b"\xff")
    assert Property.PAYLOAD_FORMAT not in properties and Property.RESPONSE_TOPIC not in properties
    assert (qos_of(headers), expiry_s_of(headers)) == (2, None)
    decoder = PacketDecoder(V5)
    decoder.feed(encode_packet(PublishPacket("a", properties=properties), V5))
    assert decoder.next_packet().properties == properties


def test_a_user_property_arrives_with_its_control_characters_escaped():
    properties = properties_of(b"a\nb", {"sub\tject": "one\r\ntwo\uffff"}, b"")
    assert properties[Property.USER_PROPERTY] == [("mqtt-key", "a~0Ab"), ("sub~09ject", "one~0D~0Atwo~EF~BF~BF")]
