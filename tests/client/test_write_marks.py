"""A subscription at ``new`` gets what its own client publishes after the call, whenever its block is entered."""

from __future__ import annotations

import anyio
import pytest
from client.loopback import PATIENT
from support.client.handler_server import name as name
from support.client.handler_server import server as server
from support.client.scenarios import connect, go

import lanyinglog.sync
from lanyinglog.client.network.failures import ConnectionLost
from lanyinglog.client.producer.sender import Sender


@pytest.mark.parametrize("way", ["publish", "publish_once", "transaction"])
def test_what_is_published_before_the_block_is_received(server, name, way):
    topic = f"{name}-results"
    with lanyinglog.sync.connect(server, timing=PATIENT) as client, client.work(name) as jobs:
        client.publish_once(topic, [(topic, "earlier")])
        subscription = client.subscribe(topic, start="new", until="last")
        assert client.publish_once(topic, [(topic, "earlier")]).duplicate
        if way == "publish":
            client.publish(topic, "later")
        elif way == "publish_once":
            client.publish_once(f"{topic}-2", [(topic, "later")])
        else:
            with jobs.transaction(next(jobs)) as result:
                result.publish(topic, "later")
        with subscription:
            assert [message.text for message in subscription] == ["later"]
        assert not client._wrapped._servers.write_marks._marks


def test_each_subscription_starts_at_its_own_call(cluster):
    with lanyinglog.sync.connect(cluster.servers, timing=PATIENT) as client:
        subscriptions = []
        for text in "abc":
            subscriptions.append(client.subscribe("t", start="new", until="last"))
            client.publish("t", text)
        for subscription, expected in zip(subscriptions, ("abc", "bc", "c"), strict=True):
            with subscription:
                assert "".join(message.text for message in subscription) == expected


def test_a_publish_that_is_stored_but_whose_answer_is_lost_is_waited_for(cluster, backend, monkeypatch):
    async def main():
        is_stored, on_reply = anyio.Event(), Sender._on_reply

        def lose_first_reply(sender, conn, received):
            if not is_stored.is_set() and received.request in sender._flights:
                is_stored.set()
                raise ConnectionLost("cut")
            on_reply(sender, conn, received)

        monkeypatch.setattr(Sender, "_on_reply", lose_first_reply)
        async with connect(cluster) as client, client.publisher() as publisher:
            subscription = client.subscribe("t", start="new", until="last")
            await publisher.send("t", "later")
            await is_stored.wait()
            async with subscription:
                assert [message.text async for message in subscription] == ["later"]

    go(backend, main)
