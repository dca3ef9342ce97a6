"""The JavaScript client at nodes that are slow or damaged, or have no room for old messages."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, count, repeat
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from client.loopback import loopback
from msgspec import structs
from support.certificates import Authority
from support.client.scripted_nodes import (
    FORBIDDEN,
    FORBIDDEN_TRANSACTIONS,
    LEADS,
    TOO_OLD_WELCOME,
    WELCOME,
    Reply,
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
from support.web.script_results import result_of
from web.node import needs_node
from web.virtual_clock import VirtualClock

from lanyinglog.errors import Outcome
from lanyinglog.format.batch import parse_published
from lanyinglog.format.groups import GroupSettings
from lanyinglog.format.lineage import Era
from lanyinglog.net.tls.context import server_context
from lanyinglog.wire.base import WireMessage
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.groups import AckKind, Deliver, DeliveredRun, Settle, Settled, Transact, Work, Working
from lanyinglog.wire.replies import Acked, Error, NewestReply, OperationReply, StatusReply, Subscribed
from lanyinglog.wire.requests import Delay, Hello, Newest, OperationRequest, Publish, Status, Subscribe

pytestmark = needs_node


@pytest.fixture
def clock() -> Iterator[VirtualClock]:
    with loopback() as cluster:
        yield VirtualClock(cluster.serve)


def test_a_subscription_that_is_closed_before_it_was_connected_leaves_no_connection() -> None:
    with loopback() as cluster:
        assert result_of(None, "closed", *cluster.servers)


def test_a_damaged_copy_is_read_from_another_node(clock: VirtualClock) -> None:
    damaged = encode_columns("t", [b"1", b"2"])[:-1] + b"X"
    bad = clock.serve(subscription(push(0, 3, item(1, 2, damaged), item(3, 1))))
    good = clock.serve(subscription(push(0, 3, item(1, 2), item(3, 1))))
    assert result_of(clock, "damaged", bad, good) == [[1, 2, 3]] * 2


def test_messages_that_came_are_given_out_before_the_news_that_the_next_ones_are_gone(clock: VirtualClock) -> None:
    def answer(request: int, message: WireMessage) -> list[bytes]:
        assert isinstance(message, Subscribe)
        if message.start.value > 1:
            return [to_frame(Subscribed(9, 9), request), push(8, 9, item(9, 1))(request)]
        gone = Error("trimmed", Outcome.DEFINITE, "gone", "9")
        return [to_frame(Subscribed(1, 9), request), push(0, 3, item(1, 3))(request), to_frame(gone, request)]

    assert result_of(clock, "trimmed", clock.serve(node({Subscribe: answer}))) == [1, 2, 3, "trimmed", 9]


def test_a_subscription_ends_if_no_node_can_read_the_log(clock: VirtualClock) -> None:
    error = Error("corrupt_entry", Outcome.DEFINITE, "an entry fails its CRC32C")
    bad = clock.serve(subscription(lambda request: to_frame(error, request)))
    assert result_of(clock, "useless", bad) == "unavailable"


def test_a_node_that_refuses_is_asked_ever_more_rarely_though_nobody_reads_yet(clock: VirtualClock) -> None:
    asked: list[int] = []

    def refuse(request: int, message: WireMessage) -> list[bytes]:
        asked.append(request)
        return [to_frame(Error("busy", Outcome.DEFINITE, "no room"), request)]

    assert result_of(clock, "refused", clock.serve(node({Subscribe: refuse}))) == "unavailable"
    assert 2 < len(asked) < 12


def leads_after(clock: VirtualClock, seconds: float) -> dict[type[WireMessage], Reply]:
    """A node that begins to lead ``seconds`` after the first question."""
    asked: list[float] = []

    def tell(request: int, message: WireMessage) -> list[bytes]:
        asked.append(clock.now)
        return [to_frame(StatusReply(LEADS if asked[-1] > asked[0] + seconds else {"role": "follower"}), request)]

    return {Status: tell}


def test_a_subscription_begins_and_ends_where_a_restored_log_is(clock: VirtualClock) -> None:
    """The client went by a message that it had published before, and that was gone."""
    answers: dict[type[WireMessage], Reply] = {
        Publish: lambda request, message: [to_frame(Acked(9, 1, 0), request)],
        Newest: lambda request, message: [to_frame(NewestReply(3), request)],
        Subscribe: lambda request, message: [to_frame(Subscribed(cast(Subscribe, message).start.value, 3), request)],
    }
    assert result_of(clock, "restored", clock.serve(node(answers))) == [4, True]


def test_a_page_without_capacity_for_its_position_is_told_and_keeps_no_connection() -> None:
    """Each new try left another one, and messages came over all of them."""
    with loopback() as cluster:
        assert result_of(None, "full storage", *cluster.servers) == "no room"


def test_whoever_reads_late_is_not_told_of_an_outage_that_is_over(clock: VirtualClock) -> None:
    asked: list[float] = []

    def answer(request: int, message: WireMessage) -> list[bytes]:
        asked.append(clock.now)
        if asked[-1] < asked[0] + 1:
            raise trio.BrokenResourceError
        return [to_frame(StatusReply(LEADS), request)]

    def begin(request: int, message: WireMessage) -> list[bytes]:
        return [to_frame(Subscribed(1, 3), request), push(0, 3, item(1, 3))(request)]

    assert result_of(clock, "late reader", clock.serve(node({Status: answer, Subscribe: begin}))) == "done"


def test_an_encrypted_node_that_is_far_away_is_reached(clock: VirtualClock, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    ours, context = authority.issue("program"), server_context(authority.issue("node", "127.0.0.1"))

    async def serve(stream: trio.SocketStream) -> None:
        await clock.sleep(0.8)
        encrypted = trio.SSLStream(stream, context, server_side=True)
        await encrypted.do_handshake()
        await clock.sleep(0.8)
        await subscription(push(0, 3, item(1, 3)))(cast(trio.SocketStream, encrypted))

    assert result_of(clock, "far away", clock.serve(serve), *map(str, (ours.ca, ours.cert, ours.key))) == "done"


def test_a_transfer_without_an_answer_is_not_repeated(clock: VirtualClock) -> None:
    answer = lost_then(OperationReply({"leader": "n2"}))
    assert result_of(clock, "transferred", clock.serve(node({OperationRequest: answer}))) == "unavailable unknown"


def test_a_delayed_message_that_is_forbidden_after_a_lost_reply_may_be_stored(clock: VirtualClock) -> None:
    assert result_of(clock, "later", clock.serve(node({Delay: lost_then(FORBIDDEN)}))) == ["outcome_unknown unknown"]


def test_an_operation_that_is_forbidden_after_a_lost_reply_may_have_happened(clock: VirtualClock) -> None:
    server = clock.serve(node({OperationRequest: lost_then(FORBIDDEN)}))
    assert result_of(clock, "key removed", server) == ["forbidden unknown", "forbidden definite"]


def test_a_server_that_is_too_old_is_refused_with_advice(clock: VirtualClock) -> None:
    old = clock.serve(says(to_frame(TOO_OLD_WELCOME, 0)))
    advice = f"{old}: the server is too old for this client: upgrade the nodes and edges first"
    assert result_of(clock, "too old", old) == [["unsupported_version", "definite", advice]] * 3


def test_a_server_that_is_too_old_costs_nothing_but_itself() -> None:
    with loopback() as cluster:
        old = cluster.serve(says(to_frame(TOO_OLD_WELCOME, 0)))
        assert result_of(None, "published", old, *cluster.servers) == "done"


def test_whoever_publishes_later_is_told_whether_that_may_be_stored(clock: VirtualClock) -> None:
    full = Error("storage_full", Outcome.DEFINITE, "no room")
    answers: list[dict[type[WireMessage], Reply]] = [
        leads_after(clock, 60),
        {},
        {Delay: lambda request, message: [to_frame(full, request)]},
    ]
    assert result_of(clock, "later", *(clock.serve(node(answer)) for answer in answers)) == [
        "unavailable definite",
        "unavailable unknown",
        "storage_full definite",
    ]


def test_a_forbidden_message_fails_alone(clock: VirtualClock) -> None:
    """It took others of the same moment along."""

    def take(request: int, message: WireMessage) -> list[bytes]:
        assert isinstance(message, Publish)
        parsed = parse_published(message.batch)
        if any(run.topic == "yours" for run in parsed.runs):
            return [to_frame(Error("forbidden", Outcome.DEFINITE, "that is not yours"), request)]
        return [to_frame(Acked(parsed.number, parsed.count, 0), request)]

    assert result_of(clock, "one is forbidden", clock.serve(node({Publish: take}))) == [
        "done",
        "forbidden definite",
        "done",
    ]


def test_a_message_after_a_long_silence_is_not_of_unknown_outcome_because_the_log_forgot_its_producer(
    clock: VirtualClock,
) -> None:
    """It was told so to somebody whose page had lost its node without noticing."""
    tries: list[int] = []

    def take(request: int, message: WireMessage) -> list[bytes]:
        assert isinstance(message, Publish)
        tries.append(parse_published(message.batch).number)
        if len(tries) == 2:
            raise trio.BrokenResourceError
        if tries[-1] > 1:
            return [to_frame(Error("producer_unknown", Outcome.DEFINITE, "who is that?"), request)]
        return [to_frame(Acked(1, 1, 0), request)]

    assert result_of(clock, "idle", clock.serve(node({Publish: take}))) == "done"


def test_a_list_that_is_given_up_does_not_lose_its_beginning(clock: VirtualClock) -> None:
    published: list[int] = []

    def take(request: int, message: WireMessage) -> list[bytes]:
        published.append(request)
        return [to_frame(Acked(1, 1, 0), request)]

    assert result_of(clock, "list", clock.serve(node({**leads_after(clock, 2), Publish: take}))) == "not_sent definite"
    assert not published


def test_nothing_of_a_list_is_stored_behind_a_part_that_was_refused(clock: VirtualClock) -> None:
    """A full disk may have room again for the next part."""
    stored: list[int] = []
    refusals = [Error("storage_full", Outcome.DEFINITE, "no room")]

    def take(request: int, message: WireMessage) -> list[bytes]:
        assert isinstance(message, Publish)
        if refusals:
            return [to_frame(refusals.pop(), request)]
        if parse_published(message.batch).number > 1:
            return [to_frame(Error("batch_out_of_order", Outcome.DEFINITE, "one before it is missing"), request)]
        stored.append(request)
        return [to_frame(Acked(1, 1, 0), request)]

    assert result_of(clock, "refused list", clock.serve(node({**LEADS, Publish: take}))) == "storage_full definite"
    assert not stored


def test_a_list_with_a_message_that_is_too_large_does_not_lose_its_middle() -> None:
    with loopback() as cluster:
        assert result_of(None, "too large", *cluster.servers) == ["bad_batch definite", []]


def test_the_console_says_why_a_token_is_refused_or_does_not_come(clock: VirtualClock) -> None:
    """A page waited for ever, and nothing said why."""
    refuses = says(error("bad_token"), then_close=True)
    assert result_of(clock, "bad token", clock.serve(refuses)) == [
        "lanyinglog: because I say so",
        "lanyinglog: log in first",
    ]


def test_many_connections_are_opened_a_few_at_a_time(clock: VirtualClock) -> None:
    """Side by side they all took too long, were given up, and began again."""
    opening, most = 0, 0

    async def serve(stream: trio.SocketStream) -> None:
        nonlocal opening, most
        opening += 1
        most = max(most, opening)
        await clock.sleep(0.05)
        opening -= 1
        await subscription()(stream)

    result_of(clock, "many", clock.serve(serve))
    assert most <= 64


def test_subscriptions_are_spread_over_the_nodes() -> None:
    """All went to the leader, until it had no place left for publishers."""
    with loopback(3) as cluster:
        result_of(None, "spread", *cluster.servers)
        assert min(proxy.connections for proxy in cluster.proxies) > 8


def test_a_token_is_asked_for_once_although_a_subscription_is_closed() -> None:
    with loopback() as cluster:
        assert result_of(None, "token", *cluster.servers) == 1


def hands_out(clock: VirtualClock, **options: Any) -> dict[type[WireMessage], Reply]:
    """A leader with one message for a worker."""

    def now_ms() -> int:
        return int(clock.now * 1_000)

    def let_in(request: int, message: WireMessage) -> list[bytes]:
        run = DeliveredRun([(1, 2)], 1, 0, 1, encode_columns("t", [b"x"]))
        working = Working(GroupSettings(("t",), **options).as_dict(), "an era", 1_000, now_ms())
        return [to_frame(working, request), to_frame(Deliver(now_ms(), (run,)), request)]

    return {
        Work: let_in,
        Settle: lambda request, message: [to_frame(Settled(cast(Settle, message).number, now_ms()), request)],
    }


def test_a_worker_fails_if_the_leader_lets_nobody_in(clock: VirtualClock) -> None:
    refuse = node({Work: lambda request, message: [to_frame(Error("busy", Outcome.DEFINITE, "no room"), request)]})
    assert result_of(clock, "refused worker", clock.serve(refuse)) == "unavailable unknown"


def test_a_worker_that_can_not_confirm_its_last_job_leaves_all_the_same(clock: VirtualClock) -> None:
    """Otherwise it would be back with the next leader, and hold messages that nobody asks for."""
    leads = [LEADS]

    def break_off(request: int, message: WireMessage) -> list[bytes]:
        leads[:] = [{"role": "follower"}]
        raise trio.BrokenResourceError

    answers: dict[type[WireMessage], Reply] = {
        **hands_out(clock),
        Settle: break_off,
        Status: lambda request, message: [to_frame(StatusReply(leads[0]), request)],
    }
    assert result_of(clock, "left", clock.serve(node(answers))) == "unavailable unknown"


def test_a_worker_takes_no_job_after_a_failure_until_it_is_asked_again(clock: VirtualClock) -> None:
    """Most programs make another one then, and what this one took was stuck."""
    let_in_at: list[float] = []
    answers = hands_out(clock)

    def note(request: int, message: WireMessage) -> list[bytes]:
        let_in_at.append(clock.now)
        return answers[Work](request, message)

    server = clock.serve(node({**leads_after(clock, 1), **answers, Work: note}))
    began = clock.now
    assert result_of(clock, "forgotten worker", server) == ["unavailable unknown", "done"]
    assert let_in_at[0] > began + 2.5


def test_what_comes_after_its_transaction_is_refused(clock: VirtualClock) -> None:
    """It was dropped in silence, for example if a program had forgotten an `await`."""
    assert result_of(clock, "late result", clock.serve(node(hands_out(clock)))) == "refused"


@pytest.mark.parametrize(("how", "outcome"), FORBIDDEN_TRANSACTIONS.values(), ids=FORBIDDEN_TRANSACTIONS)
def test_a_forbidden_transaction_may_be_stored_only_after_a_lost_reply(clock, how, outcome):
    assert result_of(clock, "transaction", clock.serve(forbids_transaction(**how))) == f"forbidden {outcome}"


def test_the_refused_parts_of_a_joint_transaction_keep_its_unknown_outcome(clock):
    joined = set()

    def let_in(request, message):
        working = Working(GroupSettings(("t",)).as_dict(), "an era", 30_000, 0)
        jobs = DeliveredRun([(1, 13)], 1, 0, 1, encode_columns("t", [b"x"] * 12))
        return [to_frame(working, request), to_frame(Deliver(0, (jobs,)), request)]

    def refuse(request, message):
        if len(message.seqs) == 1:
            return [to_frame(Error("unknown_group", Outcome.DEFINITE, "it was removed"), request)]
        joined.update(message.seqs)
        return [to_frame(Error("outcome_unknown", Outcome.UNKNOWN, "time ran out"), request)]

    answers = {Hello: lambda request, message: [to_frame(structs.replace(WELCOME, joint=True), 0)]}
    server = clock.serve(node({**hands_out(clock), **answers, Work: let_in, Transact: refuse}))
    endings = result_of(clock, "joint transaction", server)
    assert joined
    assert endings == [f"unknown_group {'unknown' if seq in joined else 'definite'}" for seq in range(1, 13)]


def test_a_job_is_lost_when_its_worker_is_closed(clock: VirtualClock) -> None:
    assert result_of(clock, "closed worker", clock.serve(node(hands_out(clock))))


def test_a_worker_is_not_told_of_an_outage_that_is_over(clock: VirtualClock) -> None:
    assert result_of(clock, "busy worker", clock.serve(node({**leads_after(clock, 0.7), **hands_out(clock)}))) == "done"


def test_a_worker_in_a_hidden_page_asks_for_more_time(clock: VirtualClock) -> None:
    extended: list[float] = []
    answers = hands_out(clock, ack_timeout_s=1)
    settle = answers[Settle]

    def note(request: int, message: WireMessage) -> list[bytes]:
        if any(ending.kind is AckKind.EXTEND for ending in cast(Settle, message).acks):
            extended.append(clock.now)
        return settle(request, message)

    result_of(clock, "hidden", clock.serve(node({**answers, Settle: note})))
    assert len(extended) > 4


def test_a_client_keeps_no_subscription_that_has_failed() -> None:
    assert result_of(None, "forgotten", "127.0.0.1:1")


def test_headers_that_announce_more_than_they_have_take_no_memory() -> None:
    assert result_of(None, "announced") == [["x", {}]]


@pytest.mark.parametrize(
    ("later", "name", "result"),
    [((), "n1", "unavailable"), ((Era(3, 9),), "n4", "unavailable"), ((Era(3, 9),), "n1", "done")],
    ids=["ended era", "second takeover", "second restore"],
)
def test_a_client_leaves_a_new_era_only_if_its_node_is_restored_again(clock: VirtualClock, later, name, result) -> None:
    """The first connection is to the new era, and breaks at the second request."""
    ended, requests = (Era(1, 1),), count()
    lineages = chain([(*ended, Era(2, 9))], repeat(ended + later))
    names = chain(["n1"], repeat(name))

    def answer(request: int, message: WireMessage) -> list[bytes]:
        return [b"\xff" * 16 if next(requests) == 1 else to_frame(Acked(9, 0, 9, False), request)]

    async def serve(stream: trio.SocketStream) -> None:
        welcome = structs.replace(WELCOME, lineage=next(lineages), node=next(names))
        await node({Hello: lambda *_: [to_frame(welcome, 0)], Delay: answer})(stream)

    first, second = result_of(clock, "takeover", clock.serve(serve))
    assert (first, second.split()[0]) == ("done", result)
