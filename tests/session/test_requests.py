"""Each request is answered with its own id, and a wrong one does no harm to others."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing
from session.harness import FIRST, Client, batch, fill, open_sessions
from support.memory_service import MemoryLogService
from support.tight_budget import allow_one_step_a_pass

from lanyinglog.errors import Busy, NotLeader, Outcome, OutcomeUnknown
from lanyinglog.format.batch import RUNS_MAX
from lanyinglog.limits import Limits
from lanyinglog.machine.producers import WINDOW
from lanyinglog.session import receiver
from lanyinglog.wire.codec import to_frame
from lanyinglog.wire.concurrency import SLOW_REQUESTS_MAX
from lanyinglog.wire.connection import ConnectionState
from lanyinglog.wire.groups import Transact, Work
from lanyinglog.wire.replies import (
    Acked,
    ConnectionLimits,
    Error,
    NewestReply,
    Pong,
    StatusReply,
    Unsubscribed,
    Welcome,
)
from lanyinglog.wire.requests import (
    Credit,
    Hello,
    Newest,
    OperationRequest,
    Ping,
    Publish,
    Status,
    Subscribe,
    Unsubscribe,
)

pytestmark = [pytest.mark.trio, pytest.mark.usefixtures("streams")]


# ----------------------------------------------------------------------------------------------------------- greeting
async def test_a_welcome_has_names_and_limits() -> None:
    limits = Limits(connection_subscriptions_max=3)
    async with open_sessions(limits=limits) as at:
        welcome = await at.connect().hello()
        announced = ConnectionLimits(producer_window=WINDOW, subscriptions_max=3)
        assert welcome == Welcome(1, "n1", "test", None, announced, joint=True)


async def test_a_client_of_another_version_gets_an_error() -> None:
    async with open_sessions() as at:
        client = at.connect()
        await client.stream.send_all(to_frame(Hello(2, 9), 0))
        # A welcome would be refused by this side too, so read the error as a client in the state greeted would.
        client._wire.send(Hello(), 0)
        await client.expect_error("unsupported_version", 0)
        await client.expect_end()


# ----------------------------------------------------------------------------------------------------------- publishes
async def test_a_publish_is_acknowledged_with_its_seq() -> None:
    async with open_sessions() as at:
        client = await at.client()
        first = await client.publish(batch(1, ["a", "b"], count=2), 5, Acked)
        second = await client.publish(batch(2), 6, Acked)
        assert (first.first_seq, first.count, first.duplicate) == (1, 4, False)
        assert (second.first_seq, second.count) == (5, 1)
        assert second.timestamp >= first.timestamp + 4


async def test_a_retried_batch_is_acknowledged_as_a_duplicate() -> None:
    async with open_sessions() as at:
        client = await at.client()
        first = await client.publish(batch(1), 5, Acked)
        again = await client.publish(batch(1), 6, Acked)
        assert again == Acked(first.first_seq, first.count, first.timestamp, duplicate=True)


async def test_publishes_are_answered_in_order_with_their_own_ids() -> None:
    service = MemoryLogService()
    service.held = True
    async with open_sessions(service) as at:
        client = await at.client()
        requests = [9, 2, 0xFFFF_FFFF, 1]
        for number, request in enumerate(requests, start=1):
            await client.send(Publish(batch(number)), request)
        await trio.testing.wait_all_tasks_blocked()
        service.release(3)
        for seq, request in enumerate(requests[:3], start=1):
            assert (await client.expect(Acked, request)).first_seq == seq
        service.release()
        await client.expect(Acked, 1)


async def test_other_requests_do_not_wait_for_publishes() -> None:
    service = MemoryLogService()
    service.held = True
    async with open_sessions(service) as at:
        client = await at.client()
        await client.send(Publish(batch(1)), 1)
        assert await client.is_served()


async def test_a_follower_names_the_leader() -> None:
    service = MemoryLogService()
    service.refusal = NotLeader("n1 follows n2", hint="127.0.0.1:7421")
    async with open_sessions(service) as at:
        client = await at.client()
        error = await client.publish(batch(1), 5, Error)
        assert (error.code, error.outcome, error.hint) == ("not_leader", Outcome.DEFINITE, "127.0.0.1:7421")
        assert await client.is_served()


async def test_losing_leadership_makes_the_outcome_of_each_waiting_publish_unknown() -> None:
    service = MemoryLogService()
    service.held = True
    async with open_sessions(service) as at:
        client = await at.client()
        for number in (1, 2, 3):
            await client.send(Publish(batch(number)), number)
        await trio.testing.wait_all_tasks_blocked()
        service.fail_pending(OutcomeUnknown("leadership was lost"))
        for number in (1, 2, 3):
            assert (await client.expect_error("outcome_unknown", number)).outcome is Outcome.UNKNOWN


REFUSED = {
    "a damaged batch": (Publish(batch(1)[:-1] + b"\0"), "bad_batch"),
    "no batch": (Publish(b""), "bad_batch"),
    "a batch for another log": (Publish(batch(1), log="other"), "unknown_log"),
    "a batch that skips one": (Publish(batch(7)), "producer_unknown"),
    "a status of another log": (Status(log="other"), "unknown_log"),
    "topics of another log": (OperationRequest("topics", log="other"), "unknown_log"),
    "a verb that there is not": (OperationRequest("sing"), "bad_request"),
    "the name of something else": (OperationRequest("submit"), "bad_request"),
    "an argument that there is not": (OperationRequest("log_set", {"age": 5}), "bad_request"),
    "an argument that is missing": (OperationRequest("topic_purge", {"number": 5}), "bad_request"),
    "an argument out of bounds": (OperationRequest("log_set", {"age_s": 0}), "bad_request"),
    "an argument of another type": (OperationRequest("transfer", {"node": 5}), "bad_request"),
}


@pytest.mark.parametrize("case", REFUSED.values(), ids=REFUSED)
async def test_an_invalid_request_fails_alone(case: tuple[Publish, str]) -> None:
    request, code = case
    async with open_sessions() as at:
        client = await at.client()
        await client.send(request, 5)
        error = await client.expect_error(code, 5)
        assert error.outcome is Outcome.DEFINITE
        assert await client.is_served()
        await client.publish(batch(1), 6, Acked)


async def test_the_largest_batch_is_taken() -> None:
    async with open_sessions() as at:
        client = await at.client()
        await client.publish(batch(1, size=(1 << 20) - 200), 5, Acked)
        await client.publish(batch(2, [f"t{n}" for n in range(RUNS_MAX)]), 6, Acked)


# -------------------------------------------------------------------------------------------------------------- bounds
async def drain(client: Client, requests: range) -> None:
    for request in requests:
        await client.expect(Acked, request)


async def test_a_connection_is_not_read_while_too_many_batches_wait() -> None:
    service = MemoryLogService()
    service.held = True
    async with open_sessions(service, limits=Limits(connection_inflight_batches_max=4)) as at:
        client = await at.client()
        for number in range(1, 8):
            await client.send(Publish(batch(number)), number)
        await trio.testing.wait_all_tasks_blocked()
        assert service.pending == 4
        service.release(1)
        await trio.testing.wait_all_tasks_blocked()
        assert service.pending == 4
        service.release()
        await drain(client, range(1, 8))


async def test_backpressure_from_the_log_stops_reading_a_producer_and_no_other_client() -> None:
    service = MemoryLogService(pending_max=2)
    service.held = True
    async with open_sessions(service) as at:
        greedy, other = await at.client(), await at.client()
        for number in range(1, 6):
            await greedy.send(Publish(batch(number)), number)
        await trio.testing.wait_all_tasks_blocked()
        assert service.pending == 2
        assert await other.is_served()
        service.release()
        await drain(greedy, range(1, 6))


async def test_backpressure_applies_to_single_publishes_too() -> None:
    service = MemoryLogService(pending_max=4)
    service.held = True
    async with open_sessions(service, limits=Limits(connection_inflight_batches_max=2)) as at:
        clients = [await at.client() for _ in range(3)]
        for number in range(1, 4):
            for producer, client in enumerate(clients):
                await client.send(Publish(batch(number, producer=producer)), number)
                await trio.testing.wait_all_tasks_blocked()
        assert service.pending == 4
        service.release()
        for client in clients:
            await drain(client, range(1, 4))
        assert service.last_seq == 9


async def test_an_invalid_publish_on_the_fast_path_fails_alone() -> None:
    async with open_sessions() as at:
        client = await at.client()
        for request, number in enumerate((1, 2, 7, 3), start=1):
            await client.send(Publish(batch(number)), request)
            if number == 7:
                await client.expect_error("batch_out_of_order", request)
                await client.send(Publish(batch(3)[:-1] + b"\0"), 9)
                await client.expect_error("bad_batch", 9)
            else:
                assert (await client.expect(Acked, request)).first_seq == number


async def test_a_log_that_is_busy_says_so() -> None:
    service = MemoryLogService()
    service.refusal = Busy("too many batches wait")
    async with open_sessions(service) as at:
        client = await at.client()
        error = await client.publish(batch(1), 5, Error)
        assert (error.code, error.outcome) == ("busy", Outcome.DEFINITE)


async def test_a_client_that_reads_no_replies_gets_backpressure() -> None:
    limits = Limits(connection_outbox_bytes_max=1_000)
    async with open_sessions(limits=limits) as at:
        client, other = await at.client(lockstep=True), await at.client()
        sent = 0

        async def flood() -> None:
            nonlocal sent
            for request in range(1, 100_000):
                await client.send(Ping(), request)
                sent += 1

        async with trio.open_nursery() as nursery:
            nursery.start_soon(flood)
            await trio.testing.wait_all_tasks_blocked()
            stuck = sent
            # 17 bytes a pong: the bound, what the writer holds, and one more of each.
            assert 0 < stuck < 4 * 1_000 // 17
            assert await other.is_served()
            for request in range(1, stuck):
                await client.expect(Pong, request)
            await trio.testing.wait_all_tasks_blocked()
            assert sent > stuck
            nursery.cancel_scope.cancel()


# ------------------------------------------------------------------------------------------------------ other requests
async def test_status_is_the_services_own() -> None:
    service = MemoryLogService()
    async with open_sessions(service) as at:
        client = await at.client()
        reply = await client.ask(Status(), 5, StatusReply)
        assert reply.status == service.status().as_dict() | {"damaged": []}


async def test_only_the_leader_reports_the_newest_seq() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, ["a", "b"])])
    async with open_sessions(service) as at:
        client = await at.client()
        assert await client.ask(Newest(), 5, NewestReply) == NewestReply(2)
        service.refusal = NotLeader("n1 follows n2", hint="127.0.0.1:7421")
        await client.send(Newest(), 6)
        assert (await client.expect_error("not_leader", 6)).hint == "127.0.0.1:7421"


async def test_topics_come_in_pages_by_name() -> None:
    service = MemoryLogService()
    names = sorted(f"topic.{number}" for number in range(2_500))
    fill(service, [batch(1 + at // 500, names[at : at + 500]) for at in range(0, 2_500, 500)])
    async with open_sessions(service) as at:
        client = await at.client()
        pages: list[list[str]] = []
        more = True
        while more:
            page = await client.do("topics", after=pages[-1][-1] if pages else None)
            pages.append([row["topic"] for row in page["rows"]])
            more = page["more"]
        assert [name for page in pages for name in page] == names
        assert [len(page) for page in pages] == [1_000, 1_000, 500]


async def test_topics_report_what_was_published() -> None:
    service = MemoryLogService()
    fill(service, [batch(1, ["a", "b"], count=2), batch(2, "a")])
    async with open_sessions(service) as at:
        answer = await (await at.client()).do("topics")
        found = [(row["topic"], row["messages"], row["last_seq"]) for row in answer["rows"]]
        assert found == [("a", 3, 5), ("b", 2, 4)]
        assert not answer["more"]


async def test_a_pong_follows_the_replies_to_earlier_requests() -> None:
    async with open_sessions() as at:
        client = await at.client()
        for request in (3, 1, 2):
            await client.send(Ping(), request)
        for request in (3, 1, 2):
            await client.expect(Pong, request)


@pytest.mark.parametrize("message", [Unsubscribe(), Credit(1, 1)], ids=lambda message: message.NAME)
async def test_a_frame_for_an_unknown_subscription_is_harmless(message: Unsubscribe | Credit) -> None:
    async with open_sessions() as at:
        client = await at.client()
        await client.send(message, 5)
        if isinstance(message, Unsubscribe):
            await client.expect(Unsubscribed, 5)
        assert await client.is_served()


async def test_leadership_is_transferred_to_the_named_node() -> None:
    async with open_sessions() as at:
        client = await at.client()
        assert await client.do("transfer", node="n2") == {"leader": "n2"}
        assert await client.do("transfer") == {"leader": "n1"}


async def test_a_follower_can_not_transfer_leadership() -> None:
    service = MemoryLogService()
    service.refusal = NotLeader("n1 follows n2", hint="127.0.0.1:7421")
    async with open_sessions(service) as at:
        client = await at.client()
        await client.send(OperationRequest("transfer", {"node": "n3"}), 5)
        assert (await client.expect_error("not_leader", 5)).hint == "127.0.0.1:7421"
        assert await client.is_served()


class Undecided(MemoryLogService):
    """Its transfers never end."""

    async def transfer(self, node: str | None = None) -> dict[str, Any]:
        await trio.sleep_forever()
        raise AssertionError


async def test_a_connection_has_few_requests_in_flight_and_is_served_meanwhile() -> None:
    async with open_sessions(Undecided()) as at:
        client = await at.client()
        for request in range(SLOW_REQUESTS_MAX + 1):
            await client.send(OperationRequest("transfer"), 5 + request)
        await client.expect_error("busy", 5 + SLOW_REQUESTS_MAX)
        assert await client.is_served()


async def test_a_request_before_the_welcome_is_a_fault_of_the_client() -> None:
    async with open_sessions() as at:
        client = at.connect()
        await client.stream.send_all(to_frame(Subscribe((">",), FIRST, 1, 1), 5))
        client._wire.state = ConnectionState.OPEN
        await client.expect_error("protocol", 0)
        await client.expect_end()


async def test_a_transaction_that_races_the_end_of_its_membership_can_be_retried() -> None:
    """Found by the fault suite: the worker was told that its request was wrong, and never sent it again."""
    service = MemoryLogService()
    service.lease = lambda: None  # type: ignore[attr-defined]  # this node does not lead
    async with open_sessions(service) as node:
        client = await node.client()
        await client.send(Work("g", "w", {"filters": ["t"]}, FIRST, 1, 1), 5)
        await client.expect_error("not_leader", 5)
        await client.send(Transact(5, (1,), batch(1)), 6)
        await client.expect_error("not_leader", 6)
        await client.send(Transact(4, (1,), batch(1)), 7)
        await client.expect_error("bad_request", 7)


async def test_many_requests_at_once_are_answered_in_order_with_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Others have their turn in between."""
    monkeypatch.setattr(receiver, "MESSAGES_AT_ONCE", 3)
    async with open_sessions() as at:
        client = await at.client()
        await client.stream.send_all(b"".join(to_frame(Ping(), request) for request in range(1, 11)))
        for request in range(1, 11):
            await client.expect(Pong, request)
        assert await client.is_served()


async def test_clients_that_send_a_lot_are_answered_one_after_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """Twenty that sent pings without end held up a leader until it was replaced."""
    allow_one_step_a_pass()
    monkeypatch.setattr(receiver, "MESSAGES_AT_ONCE", 2)
    async with open_sessions() as at, trio.open_nursery() as nursery:
        clients, turns = [await at.client() for _ in range(10)], 0
        for client in clients:
            await client.stream.send_all(b"".join(to_frame(Ping(), request) for request in range(1, 41)))

        async def count_turns() -> None:
            nonlocal turns
            while True:
                await trio.lowlevel.checkpoint()
                turns += 1

        nursery.start_soon(count_turns)
        for client in clients:
            while (await client.receive()).request < 40:
                pass
        nursery.cancel_scope.cancel()
    assert turns >= 10 * 40 // 2 - 20
