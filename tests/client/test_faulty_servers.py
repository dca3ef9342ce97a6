"""Servers that lie, babble or say nothing: a good one beside them is enough, and alone they end as a clear error."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import anyio
import pytest
import trio
from client.loopback import QUICK, Loopback
from msgspec import structs
from support.client.scenarios import ending, go, read_all
from support.client.scripted_nodes import (
    FORBIDDEN,
    FORBIDDEN_TRANSACTIONS,
    LEADS,
    TOO_OLD_WELCOME,
    WELCOME,
    Handler,
    error,
    forbids_transaction,
    item,
    lost_then,
    node,
    push,
    says,
    subscription,
)
from support.encoded_runs import encode_columns
from support.ports import free_port

import lanyinglog
from lanyinglog.errors import (
    BadBatch,
    ContinuityError,
    Forbidden,
    LanyingError,
    NotSent,
    Outcome,
    OutcomeUnknown,
    Unavailable,
    UnsupportedVersion,
)
from lanyinglog.format.batch import BatchView, decode_run, parse_batch, parse_published
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import (
    Acked,
    ConnectionLimits,
    Error,
    OperationReply,
    Pong,
    StatusReply,
    Subscribed,
    Unsubscribed,
)
from lanyinglog.wire.requests import Delay, Hello, OperationRequest, Ping, Publish, Status, Subscribe


async def closes(stream: trio.SocketStream) -> None:
    pass


def flipped(frame: Callable[[int], bytes], at: int) -> Callable[[int], bytes]:
    def broken(request: int) -> bytes:
        encoded = bytearray(frame(request))
        encoded[at] ^= 1
        return bytes(encoded)

    return broken


NO_NODES: dict[str, Handler] = {
    "closes at once": closes,
    "silent": says(b""),
    "another protocol": says(b"HTTP/1.1 400 Bad Request\r\n\r\n"),
    "a hostile length": says(b"\xff\xff\xff\xff" * 10),
    "half a welcome": says(to_frame(WELCOME, 0)[:20]),
    "half a welcome, then the end": says(to_frame(WELCOME, 0)[:20], then_close=True),
    "a welcome with a flipped bit": says(flipped(lambda request: to_frame(WELCOME, 0), 30)(0)),
    "another version": says(to_frame(structs.replace(WELCOME, version=9), 0)),
    "too old": says(to_frame(TOO_OLD_WELCOME, 0)),
    "an unsupported version": says(error("unsupported_version"), then_close=True),
    "shutting down": says(error("shutting_down"), then_close=True),
    "no welcome but an answer": says(to_frame(Pong(), 1)),
    "welcome twice": says(to_frame(WELCOME, 0) * 2),
    "a version that changes later": node({Status: lambda request, message: [error("unsupported_version")]}),
    "a status of nothing": node({Status: lambda request, message: [to_frame(Pong(), request)]}),
    "a status of an unknown kind": node({Status: lambda request, message: [b"\x10\0\0\0\xff" + bytes(15)]}),
}


@pytest.mark.parametrize("handler", NO_NODES.values(), ids=NO_NODES)
def test_a_server_that_is_no_node_costs_nothing_but_itself(cluster: Loopback, backend: str, handler: Handler) -> None:
    async def main() -> None:
        evil = cluster.serve(handler)
        async with lanyinglog.connect([evil, cluster.servers[0]], timing=QUICK, timeout=5) as client:
            assert (await client.publish("t", b"1")).seq == 1
            async with client.publisher() as publisher:
                await publisher.send("t", b"2")
            assert [message.seq for message in await read_all(client)] == [1, 2]
            assert [one.topic for one in await client.topics()] == ["t"]
            assert "leader" in [row["role"] for row in await client.status()]

    go(backend, main)


@pytest.mark.parametrize("handler", NO_NODES.values(), ids=NO_NODES)
def test_alone_it_ends_as_a_clear_error(cluster: Loopback, handler: Handler) -> None:
    async def main() -> None:
        evil = cluster.serve(handler)
        async with lanyinglog.connect(evil, timing=QUICK, timeout=0.1) as client:
            with pytest.raises(NotSent) as caught:
                await client.publish("t", b"1")
            assert caught.value.outcome is Outcome.DEFINITE
            with pytest.raises(lanyinglog.LanyingError):
                await read_all(client)

    go("asyncio", main)


def test_a_server_that_is_too_old_is_refused_with_advice(cluster: Loopback) -> None:
    async def main() -> None:
        async with lanyinglog.connect(cluster.serve(says(to_frame(TOO_OLD_WELCOME, 0))), timeout=5) as client:
            with pytest.raises(NotSent, match="upgrade the nodes and edges first"):
                await client.publish("t", b"1")
            with pytest.raises(UnsupportedVersion, match="upgrade the nodes and edges first"):
                await read_all(client)
            with pytest.raises(UnsupportedVersion, match="upgrade the nodes and edges first"):
                await client.table("t").get("k")
            with pytest.raises(UnsupportedVersion, match="upgrade the nodes and edges first"):
                await client.status()

    go("asyncio", main)


BAD_PUSHES: dict[str, tuple[Handler, type[Exception], str]] = {
    "a gap in prev": (
        subscription(push(0, 2, item(1, 2)), push(5, 6, item(6, 1))), ContinuityError, "continues after seq 5"),
    "a step back": (subscription(push(0, 2, item(1, 2)), push(1, 2, item(2, 1))), ContinuityError, "after seq 1"),
    "a gap inside": (subscription(push(0, 9, item(1, 2), item(8, 2))), ContinuityError, "3 to 7 are missing"),
    "a gap at the end": (subscription(push(0, 9, item(1, 2))), ContinuityError, "its messages at 2"),
    "a start before the one asked for": (subscription(next_seq=1), ContinuityError, "begins at 1"),
    "a run that is damaged": (
        subscription(push(0, 2, item(1, 2, encode_columns("t", [b"1", b"2"])[:-1] + b"X"))), BadBatch, "CRC32C"),
    "a run of nonsense": (
        subscription(push(0, 1, item(1, 1, encode_columns("t", [b"\0" * 40])[:20] + bytes(50)))), BadBatch, "to 1:"),
    "heads that fail their CRC32C": (
        subscription(flipped(push(0, 2, item(1, 2)), -70)), Unavailable, "violated the protocol"),
    "a push before it began": (
        node({Subscribe: lambda request, message: [push(0, 2, item(1, 2))(request)]}), Unavailable, "with push"),
    "an acknowledgement": (
        node({Subscribe: lambda request, message: [to_frame(Acked(1, 1, 1), request)]}), Unavailable, "acked"),
    "an end at once": (subscription(lambda request: to_frame(Unsubscribed(), request)), Unavailable, "unsubscribed"),
    "a push for another request": (
        subscription(lambda request: push(0, 2, item(1, 2))(request + 1)), Unavailable, "unexpected push"),
    "an error that it can't read": (
        subscription(lambda request: to_frame(Error("corrupt_entry", Outcome.DEFINITE, "ouch"), request)),
        Unavailable, "ouch"),
    "silence": (node({Ping: lambda request, message: []}), Unavailable, "was silent"),
}  # fmt: skip


@pytest.mark.parametrize(("handler", "expected", "wording"), BAD_PUSHES.values(), ids=BAD_PUSHES)
def test_a_subscription_is_never_led_astray(
    cluster: Loopback, backend: str, handler: Handler, expected: type[Exception], wording: str
) -> None:
    async def main() -> None:
        evil = cluster.serve(handler)
        start = 2 if "begins" in wording else 1
        seen: list[int] = []
        async with lanyinglog.connect(evil, timing=QUICK, timeout=1.0) as client:
            with pytest.raises(expected, match=wording):
                async with client.subscribe(">", start=start) as messages:
                    async for message in messages:
                        seen.append(message.seq)
        assert seen in ([], [1, 2])

    go(backend, main)


def test_a_subscription_waits_for_a_slow_start_while_the_node_answers_pings(cluster: Loopback, backend: str) -> None:
    requests: list[int] = []
    pings = itertools.count(1)

    def pong(request: int, _: WireMessage) -> list[bytes]:
        opened = [to_frame(Subscribed(4, 3), requests[0])] if next(pings) == 3 else []  # later than `silence_s`
        return [to_frame(Pong(), request), *opened]

    async def main() -> None:
        slow = cluster.serve(node({Subscribe: lambda request, _: requests.append(request) or [], Ping: pong}))
        async with (
            lanyinglog.connect(slow, timing=replace(QUICK, stall_s=60)) as client,
            client.subscribe("t", start=-50) as messages,
        ):
            assert (messages.next_seq, len(requests)) == (4, 1)

    go(backend, main)


def test_a_node_that_only_answers_pings_does_not_hold_a_subscription_for_ever(cluster: Loopback) -> None:
    async def main() -> None:
        async with lanyinglog.connect(cluster.serve(node({})), timing=replace(QUICK, stall_s=0.1), timeout=1) as client:
            with pytest.raises(Unavailable, match="did not open"):
                await client.subscribe("t").__aenter__()

    go("trio", main)


def test_a_damaged_copy_is_read_from_another_node(cluster: Loopback, backend: str) -> None:
    damaged = encode_columns("t", [b"1", b"2"])[:-1] + b"X"

    async def main() -> None:
        evil = cluster.serve(subscription(push(0, 2, item(1, 2, damaged))))
        async with lanyinglog.connect(cluster.servers, timing=QUICK) as client:
            await client.publish_many("t", [b"1", b"2", b"3"])
        async with lanyinglog.connect(evil, timing=QUICK, timeout=5) as client:
            client._servers.nodes.learn(cluster.servers[0])
            assert [message.seq for message in await read_all(client, until=3)] == [1, 2, 3]

    go(backend, main)


BAD_LEADERS: dict[str, tuple[Handler, type[Exception]]] = {
    "never acknowledges": (node({}), OutcomeUnknown),
    "acknowledges too much": (
        node({Publish: lambda request, message: [to_frame(Acked(1, 9, 1), request)]}), ContinuityError),
    "answers with something else": (
        node({Publish: lambda request, message: [to_frame(OperationReply({}), request)]}), OutcomeUnknown),
    "closes": (node({Publish: lambda request, message: [error("internal", Outcome.UNKNOWN)]}), OutcomeUnknown),
    "is busy for ever": (
        node({Publish: lambda request, message: [to_frame(Error("busy", Outcome.DEFINITE, "no"), request)]}), NotSent),
    "says not me for ever": (
        node({Publish: lambda request, message: [to_frame(Error("not_leader", Outcome.DEFINITE, "no"), request)]}),
        NotSent),
}  # fmt: skip


@pytest.mark.parametrize(("handler", "expected"), BAD_LEADERS.values(), ids=BAD_LEADERS)
def test_whatever_a_leader_answers_the_outcome_is_honest(
    cluster: Loopback, backend: str, handler: Handler, expected: type[Exception]
) -> None:
    async def main() -> None:
        async with lanyinglog.connect(cluster.serve(handler), timing=QUICK, timeout=0.7) as client:
            with pytest.raises(lanyinglog.LanyingError) as one:
                await client.publish("t", b"1")
            # What time ran out on may have been on its way to a node for one more attempt.
            with pytest.raises((NotSent, OutcomeUnknown) if expected is NotSent else expected):
                async with client.publisher() as publisher:
                    await publisher.send("t", b"1")
        assert one.type in (expected, OutcomeUnknown)

    go(backend, main)


def test_an_acknowledgement_counts_though_nonsense_follows_it_at_once(cluster: Loopback, backend: str) -> None:
    unanswered: list[int] = []

    def answer(request: int, message: WireMessage) -> list[bytes]:
        unanswered.append(request)
        if len(unanswered) < 2:
            return []
        first, second = unanswered
        return [to_frame(Acked(1, 1, 1), first) + to_frame(OperationReply({}), second)]

    def status(request: int, message: WireMessage) -> list[bytes]:
        """From then on nobody leads."""
        return [to_frame(StatusReply(LEADS if len(unanswered) < 2 else {}), request)]

    leader = cluster.serve(node({Publish: answer, Status: status}))

    async def main() -> None:
        async with lanyinglog.connect(leader, timing=replace(QUICK, stall_s=60)) as client:
            publisher = await client.publisher(batch_messages=1).__aenter__()
            first = await publisher.send("t", b"1")
            await publisher.send("t", b"2")
            assert (await first).seq == 1

    go(backend, main)


def test_a_list_of_topics_without_end_is_not_believed(cluster: Loopback) -> None:
    row = lanyinglog.TopicStat("t", 1, 1, 1, 1)
    page = OperationReply({"rows": [row.as_dict()], "more": True})
    endless = node({OperationRequest: lambda request, message: [to_frame(page, request)]})

    async def main() -> None:
        async with lanyinglog.connect(cluster.serve(endless), timing=QUICK, timeout=1.0) as client:
            with pytest.raises(Unavailable, match="does not end"):
                await client.topics()

    go("trio", main)


def test_a_node_can_not_make_a_client_remember_any_number_of_servers(cluster: Loopback) -> None:
    port = free_port(nodes=1)  # no other test listens there
    peers = {f"n{index}": {"client": f"127.0.{index // 250}.{1 + index % 250}:{port}"} for index in range(1_000)}
    boaster = node(
        {
            Status: lambda request, message: [to_frame(StatusReply(LEADS | {"peers": peers}), request)],
            Publish: lambda request, message: [to_frame(Acked(1, 1, 1), request)],
        }
    )

    async def main() -> None:
        async with lanyinglog.connect(cluster.serve(boaster), timing=QUICK) as client:
            await client.publish("t", b"1")
            assert len(client._servers.nodes.addresses) == 64

    go("trio", main)


# ------------------------------------------------------------------------------------------------ limits of the welcome
SMALL = ConnectionLimits(frame_bytes_max=5_400, messages_max=40, producer_window=3)


class SmallNode:
    """A leader that takes little at a time. It answers when its window is full, or when nothing more comes."""

    def __init__(self) -> None:
        self.batches: list[BatchView] = []
        self.payloads: list[bytes] = []
        self.unanswered_max = 0

    async def serve(self, stream: trio.SocketStream) -> None:
        wire = Connection(ConnectionRole.NODE)
        welcome = structs.replace(WELCOME, limits=SMALL)
        unanswered: list[bytes] = []
        while True:
            chunk = b""
            with trio.move_on_after(0.02 if unanswered else math.inf):
                chunk = await stream.receive_some(65_536)
                if not chunk:
                    return
            for request, message in wire.receive(chunk) if chunk else ():
                if isinstance(message, Hello):
                    await stream.send_all(wire.send(welcome, 0))
                elif isinstance(message, Publish):
                    unanswered.append(to_frame(self._store(parse_batch(bytes(message.batch))), request))
                else:
                    await stream.send_all(to_frame(StatusReply(LEADS), request))
            self.unanswered_max = max(self.unanswered_max, len(unanswered))
            if not chunk or len(unanswered) >= SMALL.producer_window:
                await stream.send_all(b"".join(unanswered))
                unanswered.clear()

    def _store(self, batch: BatchView) -> Acked:
        first_seq = len(self.payloads) + 1
        for run in batch.runs:
            messages = decode_run(batch.encoded[run.start : run.stop], first_seq=1, timestamp=1)
            self.payloads += [message.payload for message in messages]
        self.batches.append(batch)
        return Acked(first_seq, batch.count, first_seq)


def test_a_client_keeps_to_the_limits_that_a_node_tells(cluster: Loopback, backend: str) -> None:
    node = SmallNode()
    payloads = [b"%04d" % index * (1 + index % 50) for index in range(1_000)]

    async def main() -> None:
        async with lanyinglog.connect(cluster.serve(node.serve), timing=QUICK, timeout=10) as client:
            acks = await client.publish_many("t", payloads[:400])
            assert [ack.seq for ack in acks] == list(range(1, 401))
            async with client.publisher() as publisher:
                await publisher.send_many("t", payloads[400:800])
                for at in range(800, 1_000, 5):
                    await publisher.send_batch([("u", payload) for payload in payloads[at : at + 5]])
            for call in (client.publish("t", bytes(5_000)), client.publish_batch([("t", b"x")] * 41)):
                with pytest.raises(BadBatch, match="at most 40 messages and 5000 bytes"):
                    await call
            assert (await client.publish("t", b"last")).seq == 1_001

    go(backend, main)
    assert node.payloads == [*payloads, b"last"]
    assert all(len(batch.encoded) <= 5_000 and batch.count <= 40 for batch in node.batches)
    assert node.unanswered_max == 3


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_forbidden_message_fails_alone(cluster: Loopback, backend: str) -> None:
    """It took others of the same moment along, which their sender was allowed to publish."""

    def take(request: int, message: WireMessage) -> list[bytes]:
        assert isinstance(message, Publish)
        parsed = parse_published(message.batch)
        if any(run.topic == "yours" for run in parsed.runs):
            return [to_frame(Error("forbidden", Outcome.DEFINITE, "that is not yours"), request)]
        return [to_frame(Acked(parsed.number, parsed.count, 0), request)]

    async def main() -> None:
        server, ends = cluster.serve(node({Publish: take})), {}
        async with lanyinglog.connect([server], timing=QUICK, timeout=5) as client:

            async def publish(number: int, topic: str) -> None:
                ends[number] = await ending(client.publish(topic, b"x"))

            async with anyio.create_task_group() as tasks:
                for number, topic in enumerate(("mine", "mine", "yours", "mine")):
                    tasks.start_soon(publish, number, topic)
        assert ends == {0: None, 1: None, 2: Forbidden, 3: None}

    go(backend, main)


WRITES = {
    "publish": lambda client: client.publish("t", b"x"),
    "publish_once": lambda client: client.publish_once("order-1", [("t", b"x")]),
    "publish_later": lambda client: client.publish_later("t", b"x", delay=60),
    "operation": lambda client: client.ask("key_remove", key="cert:ops"),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_reply_counts_although_the_closing_error_arrives_with_it(cluster, backend, write):
    """A node ends the connection right after its reply if the request has taken away the client's own rights."""
    asked = []

    def reply_and_close(request, message):
        asked.append(message)
        if len(asked) > 1:
            return [to_frame(FORBIDDEN, request)]
        reply = OperationReply({"key": "cert:ops"}) if isinstance(message, OperationRequest) else Acked(1, 1, 1)
        return [to_frame(reply, request) + error("forbidden")]

    async def main():
        server = cluster.serve(node(dict.fromkeys((Publish, Delay, OperationRequest), reply_and_close)))
        async with lanyinglog.connect([server], timing=QUICK, timeout=5) as client:
            await write(client)
            assert len(asked) == 1
            with pytest.raises(Forbidden) as raised:
                await write(client)
            assert raised.value.outcome is Outcome.DEFINITE

    go(backend, main)


@pytest.mark.parametrize("name", WRITES)
def test_a_write_that_is_forbidden_after_a_lost_reply_may_have_happened(cluster, name):
    async def main():
        server = cluster.serve(node(dict.fromkeys((Publish, Delay, OperationRequest), lost_then(FORBIDDEN))))
        async with lanyinglog.connect([server], timing=QUICK, timeout=5) as client:
            with pytest.raises(LanyingError, match="an earlier attempt") as raised:
                await WRITES[name](client)
        assert FORBIDDEN.message in raised.value.message
        assert raised.value.outcome is Outcome.UNKNOWN
        assert type(raised.value) is (Forbidden if name == "operation" else OutcomeUnknown)

    go("trio", main)


@pytest.mark.parametrize(("how", "outcome"), FORBIDDEN_TRANSACTIONS.values(), ids=FORBIDDEN_TRANSACTIONS)
def test_a_forbidden_transaction_may_be_stored_only_after_a_lost_reply(cluster, how, outcome):
    async def main():
        async with lanyinglog.connect([cluster.serve(forbids_transaction(**how))], timing=QUICK, timeout=5) as client:
            with suppress(LanyingError):  # the scripted node lets no worker leave
                async with client.work("g", "t") as jobs:
                    job = await anext(jobs)
                    with pytest.raises(Forbidden) as raised:
                        async with jobs.transaction(job) as result:
                            result.publish("out", b"x")
        assert raised.value.outcome is outcome

    go("trio", main)


def test_a_node_that_closes_right_after_its_welcome_is_asked_with_pauses(cluster):
    greetings = []

    def welcome_and_close(request, message):
        greetings.append(message)
        assert len(greetings) < 500
        return [to_frame(WELCOME, 0) + error("shutting_down")]

    async def main():
        async with lanyinglog.connect([cluster.serve(node({Hello: welcome_and_close}))], timeout=1) as client:
            with pytest.raises(Unavailable, match="because I say so"):
                await client.topics()
        assert len(greetings) < 30

    go("trio", main)
