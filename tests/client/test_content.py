"""Text and JSON as payloads, and request and reply."""

from __future__ import annotations

import datetime

import anyio
import pytest

import lanyinglog
from lanyinglog.client.request_reply import SINGLE_USE, SINGLE_USE_TOPICS, ReplySubscription
from lanyinglog.format.content import JSON, TEXT


@pytest.fixture
def client(cluster):
    with lanyinglog.sync.connect(cluster.servers) as opened:
        yield opened


def stored(client, topic=">"):
    with client.subscribe(topic, until="last") as messages:
        return list(messages)


@pytest.mark.parametrize(
    ("value", "headers", "payload", "content_type"),
    [
        (b"\xff", None, b"\xff", None),
        ("Grüße", None, "Grüße".encode(), TEXT),
        ("", None, b"", TEXT),
        ({"名": [1, None]}, {"a": "b"}, '{"名":[1,null]}'.encode(), JSON),
        ([], None, b"[]", JSON),
        ("<p>", {"content-type": "text/html"}, b"<p>", "text/html"),
        ("<p>", {"Content-Type": "text/html"}, b"<p>", None),
    ],
)
def test_every_way_to_publish_encodes_alike(client, value, headers, payload, content_type):
    client.publish("t", value, key="ü", headers=headers)
    client.publish_batch([("t", value, "ü", headers)])
    client.publish_once("once", [("t", value, "ü", headers)])
    with client.batch() as batch:
        batch.add("t", value, key="ü", headers=headers)
    with client.publisher() as publisher:
        publisher.send("t", value, key="ü", headers=headers)
    found = [(one.payload, one.key, one.headers.get("content-type")) for one in stored(client)]
    assert found == [(payload, "ü".encode(), content_type)] * 5


def test_a_long_list_keeps_each_content_type_across_batches(client):
    values = [(b"x" * 30, "y" * 30, {"n": number})[number % 3] for number in range(40_000)]
    with client.publisher(batch_bytes=200_000) as publisher:
        publisher.send_many("t", values)
    client.publish_many("t", values)
    decoders = {None: lambda one: one.payload, TEXT: lambda one: one.text, JSON: lambda one: one.json()}
    assert [decoders[one.headers.get("content-type")](one) for one in stored(client)] == values * 2


@pytest.mark.parametrize(
    "value", [5, None, {"for": datetime.timedelta(1)}, [float("nan")], "\ud800", {1, 2}], ids=ascii
)
def test_what_is_neither_text_nor_json_is_refused(client, value):
    with pytest.raises(TypeError, match=r"^payload (must be|can't be encoded)"):
        client.publish("t", value)


def test_reading_other_content_names_the_message(client):
    client.publish("t", b"\xff")
    (message,) = stored(client)
    with pytest.raises(ValueError, match="message 1 is not UTF-8"):
        _ = message.text
    with pytest.raises(ValueError, match="message 1 is not JSON"):
        message.json()


def test_concurrent_requests_get_their_own_first_reply(cluster, backend):
    async def main():
        answers = {}
        async with lanyinglog.connect(cluster.servers) as client, anyio.create_task_group() as tasks:

            async def respond():
                async with client.subscribe("ask") as requests:
                    asked = [await anext(requests) for _ in range(20)]
                for request in reversed(asked):
                    await client.reply(request, [2 * request.json()[0]])
                    await client.reply(request, "once more")

            async def ask(number):
                answers[number] = (await client.request("ask", [number])).json()

            tasks.start_soon(respond)
            for number in range(20):
                tasks.start_soon(ask, number)
        return answers

    assert anyio.run(main, backend=backend) == {number: [2 * number] for number in range(20)}


def test_single_use_topics_share_a_subscription_until_their_last_request_has_ended(cluster, backend, monkeypatch):
    count = 2 * SINGLE_USE_TOPICS + 1
    subscribed, closed = [], []
    subscribe, close = lanyinglog.Client._subscribe_to_replies, ReplySubscription.close
    monkeypatch.setattr(lanyinglog.Client, "_subscribe_to_replies", lambda *of: subscribed.append(1) or subscribe(*of))
    monkeypatch.setattr(ReplySubscription, "close", lambda replies: closed.append(1) or close(replies))

    async def main():
        async def ask(number):
            assert (await client.request("ask", [number], reply_topic=SINGLE_USE)).json() == [number]

        async with lanyinglog.connect(cluster.servers) as client, client.subscribe("ask") as requests:
            async with anyio.create_task_group() as slow:
                slow.start_soon(ask, 0)
                first = await anext(requests)
                for number in range(1, count):
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(ask, number)
                        await client.reply(await anext(requests), [number])
                assert (len(subscribed), len(closed)) == (3, 1)
                await client.reply(first, [0])
            assert len(closed) == 2
            assert len(await client.topics("_reply.>")) == count

    anyio.run(main, backend=backend)


def test_a_request_without_a_reply_times_out_and_stays_stored(blocking_in_virtual_time, client):
    with pytest.raises(TimeoutError):
        client.request("ask", "anybody?", reply_topic="user.anna.replies", timeout=0.2)
    assert stored(client, "ask")[0].headers["response-topic"] == "user.anna.replies"


@pytest.mark.parametrize(
    ("headers", "allow", "reason"),
    [
        ({}, {}, "is no request"),
        ({"response-topic": "$push.notify"}, {"allow": ">"}, "does not match '>'"),
        ({"response-topic": "orders.eu"}, {}, "does not match '_reply.>'"),
    ],
)
def test_a_requester_cant_make_the_responder_publish_anywhere(client, headers, allow, reason):
    client.publish("ask", "?", headers=headers)
    with pytest.raises(lanyinglog.BadRequest, match=reason):
        client.reply(stored(client)[0], "!", **allow)
