"""Whatever a writer has got stored, each kind of reader gets it, and the plain message that follows."""

import json
import os
import unicodedata

import pytest
import trio
import trio.testing
from gateway.push_port import bearer, push_port
from gateway.web_port import asked, request, streamed
from hypothesis import example, given, settings
from hypothesis import strategies as st
from mqtt.server.mqtt_node import running_node
from session.harness import fill
from support.encoded_runs import INVALID_HEADERS, encode_columns, run_with_headers

from lanyinglog.format import codec
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.compression import CODECS
from lanyinglog.groups.group_reader import GroupReader
from lanyinglog.groups.work_budget import WorkBudget
from lanyinglog.mqtt.protocol.packets import V5, V311, Property

TEXTS = st.text("a~0A.\0\n\r\x7f\x85\u2028\ufeff\ufdd0\uffff\U0001fffe", max_size=4) | st.sampled_from(
    ["a.~0A", '[["a","\\n"]]', '[["\\ud800",""]]', "x" * 70_000]
)
NAMES = TEXTS | st.sampled_from(["content-type", "response-topic", "correlation-data", "mqtt-user", "mqtt-text"])
HEADERS = st.one_of(
    st.dictionaries(NAMES, TEXTS, max_size=3).map(codec.pack), st.sampled_from(INVALID_HEADERS), st.binary(max_size=3)
)
# The frames of the native protocol can store all that HTTP and MQTT can.
RUNS = st.builds(
    run_with_headers,
    st.sampled_from(["room.a", "room.~0A", "room.~00", "room.\uffff", "room.~C2~85", "room.+"]),
    st.lists(HEADERS, min_size=1, max_size=6),
    key=st.sampled_from([None, b"\xff"]) | TEXTS.map(str.encode),
    compression=st.sampled_from(list(CODECS.values())),
).filter(lambda run: len(run) < 900_000)


def for_any_run(test):
    test = example(run=run_with_headers("room.a", INVALID_HEADERS))(test)
    test = example(run=run_with_headers("room.~0A", [codec.pack({"content-type": "a\nb"})], key=b"a\nb"))(test)
    return settings(max_examples=25, deadline=None)(given(run=RUNS)(test))


def then_plain(run):
    """A batch with ``run`` and a plain message, and its payloads."""
    parsed = parse_batch(encode_batch(os.urandom(16), 1, [run, encode_columns("room.b", [b"plain"])]))
    return parsed, ["odd"] * (parsed.count - 1) + ["plain"]


@for_any_run
def test_over_http_and_with_the_client(run):
    async def read():
        (stored, payloads), token = then_plain(run), bearer("anna", "wide")
        async with push_port() as port:
            fill(port.service, [stored.encoded])
            for where in ("from=first", "before=new"):
                _, page = await asked(port.address, request(f"GET /v1/messages?filter=room.*&{where}", b"", token))
                assert [one["payload"] for one in page["messages"]] == payloads
            async with streamed(port.address, "?filter=room.*&from=first", token) as (_, stream):
                text = await stream.until(lambda text: '"plain"}' in text)
            events = [json.loads(line[5:]) for line in text.splitlines() if line.startswith("data:")]
            assert [one["payload"] for one in events if "payload" in one] == payloads
            assert [one.text for one in (await port.client.history("room.*")).messages] == payloads
            async with port.client.subscribe("room.*") as messages:
                assert [(await anext(messages)).text for _ in payloads] == payloads

    trio.run(read)


def is_refused_by_mosquitto(text):
    return any(unicodedata.category(one) in ("Cc", "Cn") for one in text)


@for_any_run
def test_over_mqtt_and_in_a_group(run):
    async def read():
        stored, payloads = then_plain(run)
        async with running_node() as node:
            clients = [await node.connect(str(version), version) for version in (V311, V5)]
            for client in clients:
                await client.subscribe("room/#")
            await node.service.proposer.submit(stored, received=trio.current_time()).wait()
            for client in clients:
                packets = await client.messages(len(payloads))
                assert [one.payload.decode() for one in packets] == payloads
                for one in packets:
                    texts = [one.topic, *map("".join, one.properties.get(Property.USER_PROPERTY, ()))]
                    texts += [value for value in one.properties.values() if isinstance(value, str)]
                    assert not any(map(is_refused_by_mosquitto, texts))
            loaded, *_ = await GroupReader(node.service.reader, WorkBudget()).page("g", 0, ["room.*"], 100)
            assert sum(len(one.seqs) for one in loaded) == len(payloads)

    trio.run(read, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.trio
async def test_an_mqtt_client_whose_filter_has_a_control_character_gets_the_exact_topic(autojump_clock):
    async with running_node() as node:
        client = await node.connect()
        await client.subscribe("a\tb/#")
        await (await node.connect("p")).publish("a\tb/c")
        assert (await client.messages(1))[0].topic == "a\tb/c"
